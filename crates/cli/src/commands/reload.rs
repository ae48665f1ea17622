//! `howdah reload`: members reload their configurations.

use std::fmt::Write as _;

use howdah_core::cluster::operation::Reloaded;
use howdah_core::message::restart_advice;
use howdah_rpc::control::ReloadRequest;
use serde::Serialize;

use super::act::members_exist;
use crate::args::{Global, Role};
use crate::client;
use crate::failure::{DONE, Failure, REFUSED};
use crate::output;

#[derive(Debug, clap::Args)]
pub struct ReloadArgs {
    /// Names of the members (default: all)
    #[arg(value_name = "MEMBER")]
    pub members: Vec<String>,
    /// Only members with this role
    #[arg(short, long, value_enum, default_value_t)]
    pub role: Role,
    /// Accepted for compatibility with patronictl: the command never asks
    #[arg(long, hide = true)]
    pub force: bool,
}

/// The result for one member, for programs.
#[derive(Debug, Default, Serialize)]
pub struct ReloadView {
    pub member: String,
    /// Whether the member has reloaded its configuration.
    pub done: bool,
    /// Why the member has not reloaded its configuration.
    pub error: Option<String>,
    /// Changed keys that need no restart of howdah. They include parameters that need a restart of PostgreSQL.
    pub applied: Vec<String>,
    /// Parameters that take effect after `howdah restart`.
    pub needs_restart: Vec<String>,
    /// Keys that take effect after a restart of howdah.
    pub needs_howdah_restart: Vec<String>,
    /// Keys in `bootstrap` that have no effect, because the cluster was created with other values.
    pub ignored: Vec<String>,
}

pub(super) async fn run(global: &Global, args: &ReloadArgs) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    let known = &reached.status.members;
    members_exist(&reached.status, &args.members)?;
    let names: Vec<String> = known
        .iter()
        .filter(|member| args.members.is_empty() || args.members.contains(&member.name.0))
        .filter(|member| args.role.matches(member))
        .map(|member| member.name.0.clone())
        .collect();
    let mut views = Vec::new();
    for member in names {
        let request = ReloadRequest { member: member.clone() };
        views.push(match reached.client.reload(request).await {
            Ok(answer) => {
                let answer = answer.into_inner();
                ReloadView {
                    member,
                    done: true,
                    error: None,
                    applied: answer.applied,
                    needs_restart: answer.needs_restart,
                    needs_howdah_restart: answer.needs_howdah_restart,
                    ignored: answer.ignored,
                }
            }
            Err(why) => {
                let error = Some(why.message().to_owned());
                ReloadView { member, error, ..ReloadView::default() }
            }
        });
    }
    output::print(&output::render(global.output, &views, || for_people(&views))?)?;
    Ok(if views.iter().all(|view| view.done) { DONE } else { REFUSED })
}

fn for_people(views: &[ReloadView]) -> String {
    let mut text = String::new();
    for view in views {
        let name = &view.member;
        if let Some(why) = &view.error {
            let _ = writeln!(text, "Failed to reload {name}: {why}");
            continue;
        }
        let reloaded = Reloaded {
            applied: view.applied.clone(),
            needs_restart: view.needs_restart.clone(),
            needs_howdah_restart: view.needs_howdah_restart.clone(),
            ignored: view.ignored.clone(),
        };
        let lists = reloaded.lists();
        for (what, keys) in &lists {
            let _ = writeln!(text, "{name}: {what}: {}", keys.join(", "));
        }
        if lists.is_empty() {
            let _ = writeln!(text, "{name}: reloaded; no setting has changed");
        }
    }
    let keys: Vec<String> =
        views.iter().flat_map(|view| view.needs_howdah_restart.iter().cloned()).collect();
    let restarts_postgres = views.iter().any(|view| !view.needs_restart.is_empty());
    if let Some(advice) = restart_advice(&keys, restarts_postgres) {
        let _ = writeln!(text, "Next, {advice}.");
    }
    text
}
