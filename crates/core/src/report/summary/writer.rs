//! The sentences of the summary.

mod takeover;

use std::time::Duration;

use crate::cluster::history::journal::{Severity, WriteRefusal};
use crate::cluster::{Bootstrap, Event, EventDetail, Operation, Rejection};
use crate::ids::{MemberName, WallTime};
use crate::member::reason::Reason;
use crate::message::{ProblemCode, duration, joined, sentence};
use crate::report::{ClusterReport, ProblemReport, Situation, Summary};
use crate::status::{ClusterView, FailbackStage, MemberReport, MemberState, NotWritable};
use crate::text::plain;

/// The summary tells of a failover for this long.
const RECENT: Duration = Duration::from_secs(3600);
const NO_WRITES: &str = "Not accepting writes";
const NO_FAILOVER: &str = "A failover may not help, so Howdah does not start one.";
const ALL_FULL: &str = "The volumes of all servers are full, so writes resume only when you free space; follow \"All disks \
                        are full\" in docs/troubleshooting.md.";

struct Writer<'a> {
    view: &'a ClusterView<'a>,
    report: &'a ClusterReport,
    now: WallTime,
}

/// Headline, details, outlook and command.
type Parts = (String, Vec<String>, String, String);

fn parts(
    headline: impl Into<String>,
    details: Vec<String>,
    outlook: impl Into<String>,
    command: impl Into<String>,
) -> Parts {
    (headline.into(), details, outlook.into(), command.into())
}

pub(crate) fn summary(
    view: &ClusterView<'_>,
    report: &ClusterReport,
    situation: &Situation,
    now: WallTime,
) -> Summary {
    let writer = Writer { view, report, now };
    let (headline, mut details, outlook, command) = writer.parts(situation);
    if matches!(situation, Situation::Paused | Situation::NoCandidate | Situation::MembersDown(_)) {
        details.extend(writer.further_errors(*situation == Situation::Paused));
    }
    if matches!(situation, Situation::CommitsWait(_) | Situation::NotWritable(_))
        && report.are_all_servers_full()
    {
        details.push(ALL_FULL.to_owned());
    }
    details.extend(writer.recent_failover());
    details.extend(writer.read_only_databases());
    details.extend(writer.failback());
    details.extend(writer.migrations());
    details.extend(crate::message::sites::lags(view));
    Summary {
        state: situation.name().to_owned(),
        level: situation.level(report),
        headline: plain(&headline),
        details: details.iter().map(|detail| plain(detail)).collect(),
        outlook: plain(&outlook),
        command: plain(&command),
    }
}

/// `n2 is`, `n2 and n3 are`
fn are(members: &[MemberName]) -> String {
    format!("{} {}", joined(members, "and"), if members.len() == 1 { "is" } else { "are" })
}

impl Writer<'_> {
    fn parts(&self, situation: &Situation) -> Parts {
        match situation {
            Situation::TwoPrimaries(names) => self.two_primaries(names),
            Situation::Initializing => self.initializing(),
            Situation::StandbyCluster => self.standby_cluster(),
            Situation::NoMajority => match self.report.why_apart() {
                Some(problem) => {
                    let what = ProblemReport::new(problem, None).what;
                    let headline = format!("{NO_WRITES}, according to {}", self.report.answered_by);
                    parts(headline, vec![self.sentence(what)], "", "howdah doctor")
                }
                None => self.no_majority(),
            },
            Situation::Restoring(runner) => parts(
                "Restoring a backup",
                vec![format!(
                    "{runner} restores the data; the cluster accepts no writes until then."
                )],
                "The other members follow when the restore is complete.",
                "howdah backup list",
            ),
            Situation::Upgrading(step) => parts(
                "Changing the version of PostgreSQL",
                vec![format!("In progress: {step}.")],
                "New connections wait in the proxies. If a step fails, the present version continues.",
                "howdah events",
            ),
            Situation::Switchover { from, to } => parts(
                format!("Switching over from {from} to {to}"),
                vec!["Writes pause briefly; new connections through the proxy wait.".to_owned()],
                format!("{to} takes over when it has all WAL of {from}; no write is lost."),
                "",
            ),
            Situation::CommitsWait(standbys) => self.commits_wait(standbys),
            Situation::Election => self.election(),
            Situation::NotWritable(why) => self.not_writable(why),
            Situation::LeaderLate { leader, age } => self.leader_late(leader, *age),
            Situation::ClientsRefused => {
                use ProblemCode::{FewConnectionsLeft, NoConnectionLeft, SessionsBlocked};
                let details =
                    self.of_leader(&[FewConnectionsLeft, NoConnectionLeft, SessionsBlocked]);
                parts("New clients cannot connect", details, NO_FAILOVER, "howdah doctor")
            }
            Situation::ClientsBlocked => {
                let details = self.of_leader(&[ProblemCode::ClientsBlocked]);
                parts("Clients are waiting for a lock", details, NO_FAILOVER, "howdah doctor")
            }
            Situation::Paused => self.paused(),
            Situation::NoCandidate => self.no_candidate(),
            Situation::MembersDown(names) => {
                let details = names.iter().filter_map(|name| self.report.any_member(name.as_str()));
                let details = details.map(|member| self.obstacle(member)).collect();
                parts(
                    format!("Accepting writes; {} down", are(names)),
                    details,
                    self.takeover(),
                    "howdah doctor",
                )
            }
            Situation::BackupOverdue => self.backup_overdue(),
            Situation::Problems => self.problems(),
            Situation::Healthy => {
                parts("Accepting writes", vec![self.tenure()], self.takeover(), "")
            }
        }
    }

    fn backup_overdue(&self) -> Parts {
        let details = self.worst_problems(1);
        parts(
            "Accepting writes; the last backup is too old",
            details,
            self.takeover(),
            "howdah backup run",
        )
    }

    fn problems(&self) -> Parts {
        let count = match self.report.problems_without_advice().count() {
            1 => "1 problem needs".to_owned(),
            count => format!("{count} problems need"),
        };
        parts(
            format!("Accepting writes; {count} attention"),
            self.worst_problems(2),
            self.takeover(),
            "howdah doctor",
        )
    }

    fn sentence(&self, text: impl ToString) -> String {
        sentence(&text.to_string(), self.report.all_members().map(|member| &member.name))
    }

    fn problem_sentence(&self, problem: &ProblemReport) -> String {
        match &problem.member {
            Some(name) => format!("{name}: {}.", problem.what),
            None => self.sentence(&problem.what),
        }
    }

    fn worst_problems(&self, count: usize) -> Vec<String> {
        self.report
            .problems_without_advice()
            .take(count)
            .map(|problem| self.problem_sentence(problem))
            .collect()
    }

    /// The leader's problems with these codes.
    fn of_leader(&self, codes: &[ProblemCode]) -> Vec<String> {
        let is_meant = |problem: &&ProblemReport| {
            problem.member == self.report.leader && codes.contains(&problem.code)
        };
        self.report
            .problems
            .iter()
            .filter(is_meant)
            .map(|problem| self.problem_sentence(problem))
            .collect()
    }

    /// The first errors, for a situation that would hide them. Most situations name the unreachable members themselves.
    fn further_errors(&self, with_unreachable: bool) -> Vec<String> {
        let is_hidden = |problem: &&ProblemReport| {
            problem.severity == Severity::Error
                && (with_unreachable || problem.code != ProblemCode::Unreachable)
        };
        self.report
            .problems
            .iter()
            .filter(is_hidden)
            .take(2)
            .map(|problem| self.problem_sentence(problem))
            .collect()
    }

    fn recent_failover(&self) -> Option<String> {
        let outage = self.view.state.journal.outages.back()?;
        let is_failover = outage.from.leader != outage.to.leader && !outage.was_planned();
        if !is_failover || self.now.since(outage.ended()) > RECENT {
            return None;
        }
        let ago = self.since(outage.ended());
        Some(self.sentence(format!("{}, {ago} ago: {}", outage.title(), outage.account())))
    }

    /// This can be intended, so it is not a problem.
    fn read_only_databases(&self) -> Option<String> {
        let names = &self.view.recent_status(self.view.leader()?)?.facts.read_only_databases;
        let names = (!names.is_empty()).then(|| names.join(", "))?;
        Some(format!(
            "These databases refuse writes, because they have default_transaction_read_only: {names}."
        ))
    }

    fn migrations(&self) -> Vec<String> {
        let status = self.view.leader().and_then(|leader| self.view.recent_status(leader));
        let all = status.into_iter().flat_map(|status| &status.facts.migrations);
        let long = all.filter(|(_, progress)| !progress.text.is_empty());
        long.map(|(database, progress)| match progress.failure {
            Some(_) => format!("Migration of {database}: stopped; `howdah doctor` says why."),
            None => format!("Migration of {database}: {}.", progress.text),
        })
        .collect()
    }

    fn failback(&self) -> Option<String> {
        let failback = self.view.recent_status(self.view.leader()?)?.facts.failback.as_ref()?;
        let outlook = match &failback.stage {
            FailbackStage::LeftToOperator => return None,
            FailbackStage::Blocked(why) => format!("but cannot take over yet: {why}"),
            FailbackStage::Until(at) => {
                format!("and takes over in {}", duration(at.since(self.now)))
            }
            FailbackStage::Due => "and takes over now".to_owned(),
        };
        Some(format!("{} has a higher priority, {outlook}.", failback.member))
    }

    fn leader(&self) -> MemberName {
        self.view.state.leader.as_ref().map(|record| record.holder.clone()).unwrap_or_default()
    }

    fn since(&self, at: WallTime) -> String {
        duration(self.now.since(at))
    }

    /// The duration of the present outage, such as ` for 3 s`; empty if this member does not know when it began.
    fn outage(&self) -> String {
        let open = self.view.own.outage.as_ref().filter(|open| !open.is_estimate);
        open.map(|open| format!(" for {}", self.since(open.began))).unwrap_or_default()
    }

    fn tenure(&self) -> String {
        let leader = self.leader();
        let changes = &self.view.state.changes;
        match changes.iter().rev().take_while(|change| change.to == leader).last() {
            Some(first) => {
                // After a power failure, the same member continues.
                let started =
                    self.view.last_status_of_leader().and_then(|status| status.started_at);
                let restarted = started.filter(|at| at.since(first.at) > Duration::from_secs(60));
                let restart = restarted
                    .map(|at| format!("; its PostgreSQL was started {} ago", self.since(at)));
                format!(
                    "{leader} has been the leader for {}{}.",
                    self.since(first.at),
                    restart.unwrap_or_default()
                )
            }
            None => format!("{leader} is the leader."),
        }
    }

    fn two_primaries(&self, names: &[MemberName]) -> Parts {
        let routed = match self.view.leader() {
            Some(leader) => format!("Howdah's proxies route clients only to {leader}."),
            None => "Howdah's proxies route clients to neither.".to_owned(),
        };
        let outlook = "Writes on a primary that does not lead will be lost. Stop its clients now.";
        parts(
            format!("Two primaries: {}", joined(names, "and")),
            vec![routed],
            outlook,
            "howdah explain",
        )
    }

    fn initializing(&self) -> Parts {
        let detail = match &self.view.state.bootstrap {
            Bootstrap::Granted { member, .. } => {
                format!("{member} is creating the database cluster.")
            }
            _ => format!("{}: {}.", self.report.answered_by, self.report.reason),
        };
        parts("Initializing the cluster", vec![detail], "Members without data then get a copy.", "")
    }

    fn standby_cluster(&self) -> Parts {
        let (headline, detail) = crate::message::standby_cluster::headline(self.view);
        let details = detail.into_iter().chain(self.worst_problems(2)).collect();
        let command = self.report.problems_without_advice().next().map_or("", |_| "howdah doctor");
        parts(
            headline,
            details,
            "To accept writes, stop the source, and run `howdah promote`.",
            command,
        )
    }

    fn no_majority(&self) -> Parts {
        let me = &self.report.answered_by;
        let voters = self.report.voters;
        let silent =
            self.report.all_members().filter(|member| member.state == MemberState::Unreachable);
        let silent: Vec<_> = silent.map(|member| member.name.clone()).collect();
        let reached = voters.reachable;
        let total = voters.total;
        let needed = voters.total / 2 + 1;
        parts(
            format!("{NO_WRITES}{}, according to {me}", self.outage()),
            vec![format!("{me} can reach {reached} of {total} voters; a leader needs {needed}.")],
            format!(
                "Start {}, or repair the network. If the majority is lost for good, continue without it.",
                if silent.is_empty() {
                    "the other members".to_owned()
                } else {
                    joined(&silent, "or")
                }
            ),
            if self.view.state.is_standby_cluster() {
                "howdah adopt --help"
            } else {
                "howdah recover --dry-run"
            },
        )
    }

    fn commits_wait(&self, standbys: &[MemberName]) -> Parts {
        let detail = match standbys {
            [] => "No standby can be synchronous.".to_owned(),
            _ => format!("{} not confirming WAL.", are(standbys)),
        };
        let missing =
            if standbys.is_empty() { "a standby".to_owned() } else { joined(standbys, "or") };
        let outlook = match self.view.state.is_strict() {
            true => format!(
                "The commits are acknowledged when {missing} is back, or another standby can be synchronous; {}.",
                crate::message::WITHOUT_STANDBY
            ),
            false => "In a few seconds, Howdah chooses another standby, or continues without one."
                .to_owned(),
        };
        parts(
            format!("Commits have been waiting{}", self.outage()),
            vec![detail],
            outlook,
            "howdah doctor",
        )
    }

    fn election(&self) -> Parts {
        let state = self.view.state;
        let headline = format!("{NO_WRITES}{}", self.outage());
        let Some(open) = &state.election else { return parts(headline, Vec::new(), "", "") };
        let mut details = vec![format!("An election is open: {}.", open.reason)];
        let (voted, missing): (Vec<_>, Vec<_>) =
            state.members.keys().cloned().partition(|name| open.ballots.contains_key(name));
        let have = |names: &[MemberName]| {
            format!("{} {}", joined(names, "and"), if names.len() == 1 { "has" } else { "have" })
        };
        if !voted.is_empty() && !missing.is_empty() {
            details.push(format!("{} voted; {} not.", have(&voted), have(&missing)));
        }
        for name in state.members.keys() {
            match self.view.recent_status(name).and_then(|status| status.reason.known()) {
                Some(Reason::AwaitsWal { fetch, .. }) => {
                    return parts(headline, details, format!("{fetch}, and then takes over."), "");
                }
                Some(Reason::Retrying {
                    job: crate::cluster::activity::job::Job::AddWal,
                    cause,
                }) => {
                    details
                        .push(format!("{name} cannot fetch the WAL that it lacks: {}.", cause.0));
                }
                _ => {}
            }
        }
        match crate::cluster::rules::election::count(state, open).winner {
            Ok(_) if matches!(self.report.reason.known(), Some(Reason::AwaitsPartner(_))) => {
                let outlook = format!("{} is {}.", self.report.answered_by, self.report.reason);
                parts(headline, details, outlook, "howdah failover")
            }
            Ok(winner) => parts(
                headline,
                details,
                format!("If the election closed now, {winner} would win."),
                "",
            ),
            Err(_) if voted.is_empty() => {
                parts(headline, details, "No member has voted yet.", "howdah explain")
            }
            Err(why) => {
                // The member's decision also takes the status of the others into account.
                let why = match self.report.reason.known() {
                    Some(Reason::ElectionBlocked(exact @ Rejection::SurvivorsWithoutData(_))) => {
                        exact
                    }
                    _ => &why,
                };
                parts(
                    headline,
                    details,
                    format!("It cannot be closed yet: {why}."),
                    "howdah explain",
                )
            }
        }
    }

    fn not_writable(&self, why: &NotWritable) -> Parts {
        let delay = self.view.state.settings.failover_delay.duration();
        let (outlook, command) = match why {
            NotWritable::Refused {
                why: WriteRefusal::Wraparound | WriteRefusal::ReadOnlyDefault,
                ..
            } => (NO_FAILOVER.to_owned(), "howdah doctor"),
            NotWritable::LeaderSuspended(_) => (
                "It continues when they answer, unless they have elected another leader."
                    .to_owned(),
                "howdah explain",
            ),
            _ if self.report.paused => {
                ("Maintenance mode prevents a failover.".to_owned(), "howdah resume")
            }
            NotWritable::Refused { .. } | NotWritable::ChecksFail(..) => {
                ("If this lasts, a standby takes over, provided that it works and has enough of the WAL.".to_owned(), "howdah doctor")
            }
            NotWritable::LeaderUnreachable(_) | NotWritable::NoLeader { .. }
                if !delay.is_zero() =>
            {
                (
                    format!("An election begins after failover_delay, {}.", duration(delay)),
                    "howdah failover",
                )
            }
            NotWritable::LeaderUnreachable(_) | NotWritable::NoLeader { .. } => {
                ("An election begins when the lease has ended.".to_owned(), "howdah explain")
            }
            _ => (String::new(), "howdah explain"),
        };
        let detail = match why {
            NotWritable::LeaderNotReady { leader, reason } => {
                format!("{leader}, the leader, is not ready: {reason}.")
            }
            _ => self.sentence(why),
        };
        parts(format!("{NO_WRITES}{}", self.outage()), vec![detail], outlook, command)
    }

    fn leader_late(&self, leader: &MemberName, age: Duration) -> Parts {
        let left = self.takeover_time().saturating_sub(age);
        let outlook = match self.report.paused {
            true => "Maintenance mode prevents a failover.".to_owned(),
            false if self.report.candidates.as_ref().is_some_and(Vec::is_empty) => {
                "If it does not recover, no member can take over.".to_owned()
            }
            false => format!(
                "If it does not recover, a new leader is elected in about {}.",
                duration(left)
            ),
        };
        let detail =
            format!("Its last status is {:.1} s old; writes may have stopped.", age.as_secs_f64());
        parts(format!("{leader} is not responding"), vec![detail], outlook, "")
    }

    fn paused(&self) -> Parts {
        let state = self.view.state;
        let began = |event: &&Event| event.detail == EventDetail::MaintenanceMode { on: true };
        let since =
            state.events.iter().rfind(began).map(|event| format!(" for {}", self.since(event.at)));
        let by = state.audits.iter().rfind(|audit| audit.operation == Operation::Pause);
        let by = by
            .map(|audit| format!(", at the request of {}", crate::message::user_name(&audit.who)));
        parts(
            "Accepting writes; maintenance mode is on",
            vec![format!(
                "Automatic failover has been off{}{}.",
                since.unwrap_or_default(),
                by.unwrap_or_default()
            )],
            format!("If {} fails now, no standby takes over.", self.leader()),
            "howdah resume",
        )
    }

    fn no_candidate(&self) -> Parts {
        let others = self.report.all_members().filter(|member| !member.leads());
        let relevant = |member: &&MemberReport| {
            !member.is_witness() || member.state == MemberState::Unreachable
        };
        let mut members: Vec<_> = others.clone().filter(relevant).collect();
        // Members that are down come first, because they are usually the reason why the others cannot take over.
        members.sort_by_key(|member| member.state.is_up());
        let down = members.iter().filter(|member| member.state == MemberState::Unreachable);
        let down: Vec<_> = down.map(|member| member.name.clone()).collect();
        let headline = match down.is_empty() {
            true => "Accepting writes; no failover is possible now".to_owned(),
            false => {
                format!("Accepting writes; {} down, and no failover is possible now", are(&down))
            }
        };
        let details = members.into_iter().take(3).map(|member| self.obstacle(member)).collect();
        let fenced = others.clone().find(|member| member.fenced);
        let command = fenced
            .map_or("howdah doctor".to_owned(), |member| format!("howdah unfence {}", member.name));
        parts(&headline, details, self.takeover(), command)
    }
}
