//! `howdah restart --agents`: replaces the agents by the installed program, one after the other.

use howdah_core::message::list;
use howdah_core::report::{ClusterReport, MemberReport, MemberState};
use howdah_rpc::control::MemberRequest;

use super::{RestartArgs, stopped, wait_until};
use crate::args::Global;
use crate::client::{self, Endpoints};
use crate::commands::act::{Confirm, confirm, follow, unknown_member};
use crate::failure::{DONE, Failure};

pub(super) async fn run(
    global: &Global,
    args: &RestartArgs,
    endpoints: &Endpoints,
    status: &ClusterReport,
) -> Result<u8, Failure> {
    if let Some(name) = args.members.iter().find(|name| status.any_member(name).is_none()) {
        return Err(unknown_member(name));
    }
    let is_named =
        |it: &&MemberReport| args.members.is_empty() || args.members.contains(&it.name.0);
    let mut members: Vec<&MemberReport> = status.all_members().filter(is_named).collect();
    if let Some(member) = members.iter().find(|it| it.state == MemberState::Unreachable) {
        let text = format!("{} is unreachable; start it, or name the other members", member.name);
        return Err(Failure::Refused(text));
    }
    // If the new program fails, it does so on a standby.
    members.sort_by_key(|member| member.leads());
    let question = format!(
        "Sessions through the proxy of a member end when its agent restarts. Are you sure you want to restart the \
         agents of {}?",
        list(members.iter().map(|member| &member.name))
    );
    confirm(&question, &Confirm::Yes, args.yes)?;
    for member in members {
        restart(global, endpoints, status, member).await?;
    }
    Ok(DONE)
}

async fn restart(
    global: &Global,
    endpoints: &Endpoints,
    status: &ClusterReport,
    member: &MemberReport,
) -> Result<(), Failure> {
    let name = member.name.as_str();
    let mut reached = client::reach_other(endpoints, status, name).await?;
    let request = MemberRequest { member: name.to_owned(), dry_run: false };
    let stream = reached.client.restart_agent(request).await?.into_inner();
    match follow(global.output, false, stream).await {
        Ok(DONE) => {}
        // The connection has ended with the agent.
        Err(Failure::Error(_)) if reached.status.answered_by == member.name => {}
        Ok(_) => return Err(stopped(&format!("the agent of {name} was not restarted"))),
        Err(other) => return Err(other),
    }
    let is_back =
        |it: &MemberReport| it.is_ready || !member.is_ready && it.state != MemberState::Unreachable;
    wait_until(&format!("{name} is not ready"), async || {
        let reached = client::reach(endpoints).await;
        Ok(reached.is_ok_and(|reached| reached.status.any_member(name).is_some_and(is_back)))
    })
    .await
}
