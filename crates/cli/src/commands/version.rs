//! `howdah version`: the version of this program, and of PostgreSQL on the members.

use std::fmt::Write as _;

use howdah_core::message::postgres_version;
use serde::Serialize;

use crate::args::Global;
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output;

/// The output for programs.
#[derive(Debug, Serialize)]
pub struct VersionView {
    pub howdah: &'static str,
    /// Versions of the gRPC APIs.
    pub protocols: [&'static str; 3],
    /// `None` if no member answers.
    pub members: Option<Vec<MemberVersion>>,
}

#[derive(Debug, Serialize)]
pub struct MemberVersion {
    pub name: String,
    /// For example 15.18; `None` if PostgreSQL is not running, or if its version is unknown.
    pub postgresql: Option<String>,
}

pub(super) async fn run(global: &Global) -> Result<u8, Failure> {
    let members = match client::endpoints(global) {
        Ok(endpoints) => client::reach(&endpoints).await.ok().map(|reached| {
            let members = reached.status.members.into_iter();
            members
                .map(|m| MemberVersion {
                    name: m.name.0,
                    postgresql: m.server_version.map(postgres_version),
                })
                .collect()
        }),
        Err(_) => None,
    };
    let view = VersionView {
        howdah: env!("CARGO_PKG_VERSION"),
        protocols: ["howdah.control.v1", "howdah.peer.v1", "howdah.raft.v1"],
        members,
    };
    output::print(&output::render(global.output, &view, || for_people(&view))?)?;
    Ok(DONE)
}

fn for_people(view: &VersionView) -> String {
    let mut text = format!("howdah {}\nprotocols {}\n", view.howdah, view.protocols.join(", "));
    for member in view.members.iter().flatten() {
        let version = member.postgresql.as_deref().unwrap_or("unknown");
        let _ = writeln!(text, "{}: PostgreSQL {version}", member.name);
    }
    text
}
