//! `howdah member list`.

use howdah_core::cluster::tags::ZONE;
use howdah_core::report::ClusterReport;
use howdah_core::status::{MemberReport, MemberState, RaftRole};
use serde::Serialize;

use crate::args::Format;
use crate::failure::{DONE, Failure};
use crate::output;

/// A member, for programs. Fields may be added, but not renamed.
#[derive(Debug, Default, Serialize)]
pub struct MemberView {
    name: String,
    control_address: String,
    witness: bool,
    /// `voter`, `spare`, or `none` if it has no node in the Raft group.
    vote: &'static str,
    zone: Option<String>,
    site: String,
    leaving: bool,
    howdah_version: Option<String>,
    reachable: bool,
    /// Null if the member that has answered has had no status from it since its own start.
    last_contact_ms: Option<u64>,
}

impl MemberView {
    fn new(member: &MemberReport, status: &ClusterReport) -> Self {
        let reachable = member.state != MemberState::Unreachable;
        Self {
            name: member.name.to_string(),
            control_address: member.control_address.clone(),
            witness: member.is_witness(),
            vote: match member.raft_role {
                RaftRole::Voter => "voter",
                RaftRole::Learner => "spare",
                RaftRole::None | RaftRole::Other(_) => "none",
            },
            zone: member.tags.get(ZONE).cloned(),
            site: status.site_of(&member.tags).to_owned(),
            leaving: member.has_tag("leaving"),
            howdah_version: member.howdah_version().map(str::to_owned),
            reachable,
            last_contact_ms: u64::try_from(member.age.as_millis())
                .ok()
                .filter(|ms| reachable || *ms > 0),
        }
    }

    fn row(&self) -> Vec<String> {
        let kind = if self.witness { "witness" } else { "server" };
        vec![
            self.name.clone(),
            self.control_address.clone(),
            format!("{kind}{}", if self.leaving { " (leaving)" } else { "" }),
            self.vote.to_owned(),
            self.site.clone(),
            self.zone.clone().unwrap_or_default(),
            self.howdah_version.clone().unwrap_or("unknown".to_owned()),
            match self.last_contact_ms {
                _ if self.reachable => "now".to_owned(),
                Some(ms) => format!("{} s ago", ms / 1000),
                None => "unknown".to_owned(),
            },
        ]
    }
}

pub(super) fn print(format: Format, status: &ClusterReport) -> Result<u8, Failure> {
    const HEADER: &[&str] =
        &["Member", "Address", "Kind", "Vote", "Site", "Zone", "Howdah", "Last contact"];
    let members: Vec<MemberView> =
        status.all_members().map(|member| MemberView::new(member, status)).collect();
    let table =
        || output::table(HEADER, &members.iter().map(MemberView::row).collect::<Vec<_>>(), &[]);
    output::print(&output::render(format, &members, table)?)?;
    Ok(DONE)
}
