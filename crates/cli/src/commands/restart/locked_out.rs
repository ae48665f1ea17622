//! Refuses an upgrade from 0.6.0 after which a member's proxy would reject clients that it admits now.

use std::collections::BTreeMap;

use howdah_config::{client_rules, cluster};
use howdah_core::message::ProblemCode;
use howdah_core::options::client_rules::Method;
use howdah_core::options::proxy::Network;
use howdah_core::report::ClusterReport;
use howdah_core::status::MemberReport;
use howdah_core::text::list;
use howdah_pgdata::conf::hba::{HBA_FILE, HbaMode};
use howdah_rpc::control::{GetConfigRequest, GetConfigResponse};

use crate::args::Global;
use crate::client::Endpoints;
use crate::commands::config::{configurations, document};
use crate::failure::Failure;

pub(super) async fn check(
    global: &Global,
    status: &ClusterReport,
    endpoints: &Endpoints,
) -> Result<(), Failure> {
    let local = local_lines(global);
    let mut members = Vec::new();
    for (member, answer) in configurations(status, endpoints, GetConfigRequest::default()).await {
        let is_old =
            member.facts.agent.as_ref().is_some_and(|agent| agent.version.starts_with("0.6."));
        // Only an admin gets the member's own values.
        let own: BTreeMap<String, String> =
            serde_json::from_str(&answer.common_json).unwrap_or_default();
        let has_allowlist = own
            .get("proxy.allowlist")
            .is_some_and(|list| list.split(", ").all(|line| Network::parse(line).is_some()));
        if is_old
            && !has_allowlist
            && (is_reported(status, member)
                || has_weaker_method(member, &answer, local.as_deref())?)
        {
            members.push(&member.name);
        }
    }
    if members.is_empty() {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "nothing was restarted: the proxy of {} admits clients that pg_hba treats more strictly at their own addresses, and the new \
         version would reject them; in the file of each of these members, set proxy.allowlist to the networks of the applications, or \
         to [\"0.0.0.0/0\", \"::/0\"] for all, and run `howdah reload`",
        list(members)
    )))
}

/// The lines in force on this machine. Version 0.6.0 does not send those of adopted data, which are usually the same on all members.
fn local_lines(global: &Global) -> Option<String> {
    let config = crate::commands::doctor::local_problems(global).0?;
    let text = std::fs::read_to_string(config.postgresql.data_dir.join(HBA_FILE)).ok()?;
    (config.postgresql.pg_hba.is_empty() && HbaMode::of(&text).lets_clients_in()).then_some(text)
}

fn is_reported(status: &ClusterReport, member: &MemberReport) -> bool {
    status.problems.iter().any(|problem| {
        problem.code == ProblemCode::ProxyWidensAccess
            && problem.member.as_ref() == Some(&member.name)
    })
}

/// Version 0.6.0 takes all methods with a password for the same, and does not report `ident`.
fn has_weaker_method(
    member: &MemberReport,
    answer: &GetConfigResponse,
    local: Option<&str>,
) -> Result<bool, Failure> {
    let lines_in = |json: &str| -> Result<Option<String>, Failure> {
        Ok(cluster::values(&document(json)?)
            .remove("postgresql.pg_hba")
            .filter(|lines| !lines.is_empty()))
    };
    let lines = lines_in(&answer.overrides_json)?
        .or(local.map(str::to_owned))
        .or(lines_in(&answer.json)?)
        .unwrap_or_default();
    let rules =
        client_rules(lines.lines(), vec!["replicator".to_owned(), "rewinder".to_owned()], false);
    let sources = std::net::ToSocketAddrs::to_socket_addrs(&member.host).into_iter().flatten();
    let mut gains = sources.filter_map(|source| rules.any_gain(source.ip(), &[]));
    Ok(gains.any(|gain| match (&gain.by_proxy.method, gain.directly.map(|rule| &rule.method)) {
        (Method::Password(own), Some(Method::Password(direct))) => own < direct,
        (method, _) => *method == Method::Ident,
    }))
}
