//! Finds problems in the state that the members report, and suggests remedies.

use howdah_rpc::control::{ClusterStatus, LogResponse, Member};
use serde::Serialize;

use super::{postgresql_version, push_line};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// A failure, or any problem of the leader.
    Error,
    /// A condition that can lead to an error, or that needs attention.
    Warning,
}

/// A problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// The member's name; empty for the whole cluster and for this machine.
    pub member: String,
    /// The problem is in the configuration on this machine.
    pub local: bool,
    pub what: String,
    pub remedy: String,
}

const CHECK_LOG: &str = "check its log: journalctl -u howdah";
const RETRYING: &str =
    "Howdah is retrying. If this takes longer than a minute, check its log: journalctl -u howdah";

fn finding(severity: Severity, member: &str, what: String, remedy: &str) -> Finding {
    let (member, remedy) = (member.to_owned(), remedy.to_owned());
    Finding { severity, member, local: false, what, remedy }
}

/// Returns the problems, errors first.
pub fn findings(status: &ClusterStatus) -> Vec<Finding> {
    let mut found = cluster_findings(status);
    for member in &status.members {
        found.extend(member_findings(status, member));
    }
    different_versions(status, &mut found);
    found.sort_by_key(|finding| finding.severity);
    found
}

fn cluster_findings(status: &ClusterStatus) -> Vec<Finding> {
    use Severity::{Error, Warning};
    let mut found = Vec::new();
    let mut add = |severity, what: String, remedy: &str| {
        found.push(finding(severity, "", what, remedy));
    };
    if status.lacks_only_a_raft_leader() {
        let what = format!(
            "{} has no contact with a Raft leader: one is being elected, or voters have just been lost",
            status.answered_by
        );
        add(Error, what, "run `howdah doctor` again in a few seconds");
    } else if !status.quorum {
        let what = format!(
            "{} can reach only {} of {} voters, which is not a majority; until a majority is \
             reachable, the cluster has no primary",
            status.answered_by, status.quorum_reached, status.quorum_size
        );
        add(Error, what, "start the missing members, or repair the network between them");
    } else if status.quorum_reached < status.quorum_size {
        let what = format!(
            "only {} of {} voters can be reached",
            status.quorum_reached, status.quorum_size
        );
        add(
            Warning,
            what,
            "start the missing members; the loss of another one can stop the cluster",
        );
    }
    if !status.not_writable_because.is_empty() {
        let what = format!("writes are not possible: {}", status.not_writable_because);
        add(Error, what, "`howdah explain` and `howdah events` show the reason");
    }
    if status.paused {
        let what = "maintenance mode is on: there is no automatic failover".to_owned();
        add(Warning, what, "run `howdah resume` after the maintenance");
    } else if status.pause_wanted {
        let what = "maintenance mode was requested, but has not begun yet".to_owned();
        add(Warning, what, "it begins when the leader accepts clients; `howdah resume` cancels it");
    }
    let may_take_over = |member: &Member| {
        let nofailover = member.tags.get("nofailover").is_some_and(|value| value == "true");
        member.name != status.leader && member.state == "streaming" && !nofailover
    };
    if status.members.len() > 1
        && status.not_writable_because.is_empty()
        && !status.members.iter().any(may_take_over)
    {
        let what = "no standby is ready to take over".to_owned();
        add(Warning, what, "a standby must be streaming, and must not have the tag nofailover");
    }
    if status.quorum_size == 2 {
        let what = "the cluster has only two voters; the loss of either one stops it".to_owned();
        add(Warning, what, "add a third member");
    }
    found
}

fn member_findings(status: &ClusterStatus, member: &Member) -> Vec<Finding> {
    use Severity::{Error, Warning};
    let mut found = Vec::new();
    let mut add = |severity, what: String, remedy: &str| {
        found.push(finding(severity, &member.name, what, remedy));
    };
    let leads = member.name == status.leader;
    if member.state == "unreachable" {
        let what = format!("unreachable: {}", member.reason);
        add(
            Error,
            what,
            "check that its machine and howdah are running, and that its gRPC port is open",
        );
        return found;
    }
    for trouble in &member.troubles {
        let severity = if leads { Error } else { Warning };
        // The text of a problem ends with its remedy.
        let (what, remedy) = trouble.split_once(": ").unwrap_or((trouble, CHECK_LOG));
        add(severity, what.to_owned(), remedy);
    }
    if member.fenced {
        add(
            Warning,
            "fenced: PostgreSQL is kept stopped".into(),
            &format!("run `howdah unfence {}` to start it", member.name),
        );
    } else if !leads && !super::status::gets_wal(member) && status.not_writable_because.is_empty() {
        // Only while writes are possible: otherwise, the leader is usually the cause.
        if member.state == "creating replica" {
            let what = format!("being copied from the leader ({}%)", member.progress_percent);
            add(Warning, what, "wait until the copy is complete");
        } else {
            let what = format!("not replicating ({}): {}", member.state, member.reason);
            add(Warning, what, RETRYING);
        }
    }
    if !member.pending_restart.is_empty() {
        let mut names: Vec<String> = member
            .pending_restart
            .iter()
            .map(|(name, change)| format!("{name} {change}"))
            .collect();
        names.sort();
        let what = format!("parameters need a restart of PostgreSQL: {}", names.join(", "));
        add(Warning, what, "run `howdah restart --pending`");
    }
    if member.lag_known && !leads && member.replay_lag_bytes > 256 << 20 {
        let what = format!("its replay is {} MB behind the leader", member.replay_lag_bytes >> 20);
        add(Warning, what, "check for long queries in its pg_stat_activity, and for a slow disk");
    }
    found
}

fn different_versions(status: &ClusterStatus, found: &mut Vec<Finding>) {
    let mut seen: Vec<(u32, &str)> = status
        .members
        .iter()
        .filter(|member| member.server_version > 0)
        .map(|member| (member.server_version, member.name.as_str()))
        .collect();
    seen.sort_unstable();
    if let (Some(first), Some(last)) = (seen.first(), seen.last())
        && first.0 != last.0
    {
        let what = format!(
            "different versions of PostgreSQL: {} on {}, {} on {}",
            postgresql_version(first.0),
            first.1,
            postgresql_version(last.0),
            last.1
        );
        found.push(finding(Severity::Warning, "", what, "install the same version on all members"));
    }
}

/// Finds members that have applied the same entries of the replicated log, but have different states. The cause is a
/// bug or defective memory. The members answer at different moments, so only states with the same index can be
/// compared.
pub fn different_states(logs: &[LogResponse]) -> Vec<Finding> {
    let mut found = Vec::new();
    for (nth, one) in logs.iter().enumerate() {
        let same = |other: &&LogResponse| other.applied_index == one.applied_index;
        for other in logs[nth + 1..].iter().filter(same) {
            if other.state_checksum != one.state_checksum {
                let what = format!(
                    "{} and {} have different states after entry {} of the replicated log",
                    one.member, other.member, one.applied_index
                );
                let remedy = "run `howdah pause`, save the Raft directories of both members, and report a bug";
                found.push(finding(Severity::Error, "", what, remedy));
            }
        }
    }
    found
}

/// The findings as text.
pub fn for_people(found: &[Finding]) -> String {
    if found.is_empty() {
        return "No problems found.\n".to_owned();
    }
    let mut text = String::new();
    for finding in found {
        let severity = match finding.severity {
            Severity::Error => "ERROR",
            Severity::Warning => "warning",
        };
        let subject = match finding.member.as_str() {
            _ if finding.local => "this machine",
            "" => "cluster",
            name => name,
        };
        push_line(&mut text, format_args!("{severity:>7}  {subject}: {}", finding.what));
        push_line(&mut text, format_args!("         -> {}", finding.remedy));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status() -> ClusterStatus {
        let member = |name: &str, state: &str| Member {
            name: name.into(),
            state: state.into(),
            server_version: 150_018,
            ..Member::default()
        };
        ClusterStatus {
            leader: "n1".into(),
            quorum: true,
            quorum_reached: 3,
            quorum_size: 3,
            members: vec![
                member("n1", "running"),
                member("n2", "streaming"),
                member("n3", "streaming"),
            ],
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn healthy_cluster_has_no_findings() {
        assert_eq!(findings(&status()), []);
        assert_eq!(for_people(&[]), "No problems found.\n");
    }

    #[test]
    fn majority_is_called_lost_only_if_too_few_voters_are_reachable() {
        for (quorum_reached, quorum_size, expected) in [
            (5, 5, "no contact with a Raft leader"),
            (3, 5, "no contact with a Raft leader"),
            (2, 5, "only 2 of 5 voters, which is not a majority"),
            (2, 4, "only 2 of 4 voters, which is not a majority"),
        ] {
            let status = ClusterStatus { quorum: false, quorum_reached, quorum_size, ..status() };
            let found = findings(&status);
            assert!(found[0].what.contains(expected), "{found:?}");
        }
    }

    #[test]
    fn text_names_what_a_finding_is_about() {
        let mut local = finding(Severity::Error, "", "a".into(), "b");
        local.local = true;
        let member = finding(Severity::Warning, "n1", "c".into(), "d");
        let cluster = finding(Severity::Warning, "", "e".into(), "f");
        let text = for_people(&[local, member, cluster]);
        for expected in ["this machine: a", "n1: c", "cluster: e"] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }

    #[test]
    fn different_states_are_reported_only_for_the_same_index() {
        let log = |member: &str, applied_index, state_checksum| LogResponse {
            member: member.into(),
            applied_index,
            state_checksum,
            timelines: Vec::new(),
        };
        assert_eq!(different_states(&[log("n1", 7, 1), log("n2", 7, 1), log("n3", 8, 2)]), []);
        let found = different_states(&[log("n1", 7, 1), log("n2", 8, 3), log("n3", 7, 2)]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].what.starts_with("n1 and n3"), "{found:?}");
    }

    #[test]
    fn every_problem_is_reported_with_a_remedy() {
        let mut unhealthy = status();
        unhealthy.quorum_reached = 2;
        unhealthy.paused = true;
        unhealthy.members[0].troubles.push("the volume has only 1 MB free: free some space".into());
        unhealthy.members[1].state = "unreachable".into();
        unhealthy.members[2].fenced = true;
        unhealthy.members[2].server_version = 150_017;
        unhealthy.members[0].pending_restart.insert("max_connections".into(), "40->50".into());
        let found = findings(&unhealthy);
        for expected in [
            "volume",
            "unreachable",
            "fenced",
            "max_connections",
            "2 of 3",
            "maintenance",
            "versions",
        ] {
            assert!(found.iter().any(|f| f.what.contains(expected)), "{expected}: {found:#?}");
        }
        assert!(found.iter().all(|finding| !finding.remedy.is_empty()));
        assert_eq!(found[0].severity, Severity::Error);
        let text = for_people(&found);
        assert!(text.contains("-> free some space"), "{text}");
    }
}
