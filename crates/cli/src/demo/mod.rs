//! `howdah demo`: a cluster of real servers on this machine, to explore and to break.
//!
//! The demo is the service manager of its members. At its end, it stops them and deletes the directory, except with
//! `--dir` or `--keep`. If the demo is killed, the members stop, too, and the directory remains.

mod layout;
mod members;
mod ports;
mod process;
mod report;
mod roles;
mod tour;
mod writer;

use std::time::{Duration, Instant};

use howdah_core::Timings;
use howdah_core::report::ClusterReport;
use howdah_core::status::{MemberRole, MemberState};
use serde::Serialize;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::args::{DemoArgs, Format, SyncArg};
use crate::client;
use crate::failure::{DONE, Failure, REFUSED};
use crate::output::{self, status};
use layout::Layout;
use members::Members;

/// Time limit for the first start. On a slow disk, initdb and the copies take long.
const START_LIMIT: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(100);

/// Prints progress to stdout or, if stdout is for JSON or YAML, to stderr.
#[derive(Clone, Copy)]
pub(crate) struct Console {
    format: Format,
}

impl Console {
    pub(crate) fn say(self, text: &str) -> Result<(), Failure> {
        if self.format == Format::Table {
            return output::print(&format!("{text}\n"));
        }
        use std::io::Write;
        // An error while printing progress is ignored.
        let _ = writeln!(std::io::stderr(), "{text}");
        Ok(())
    }
}

/// How programs can connect to the demo.
#[derive(Serialize)]
struct ConnectionInfo {
    directory: String,
    endpoint: String,
    /// The directory of the administrator's certificate.
    keys: String,
    rest: Vec<String>,
    dsn: String,
    write_dsn: String,
    read_dsn: String,
    /// The address of the web page.
    page: String,
    members: Vec<MemberFiles>,
}

#[derive(Serialize)]
struct MemberFiles {
    name: String,
    config: String,
    log: String,
}

/// Runs the demo until Ctrl-C, or until the tour ends.
///
/// # Errors
/// `Failure` if the cluster cannot be started. All members are stopped before it returns.
pub async fn run(args: &DemoArgs, format: Format) -> Result<u8, Failure> {
    let console = Console { format };
    let profile = match args.profile {
        crate::args::ProfileArg::Default => howdah_core::Profile::Default,
        crate::args::ProfileArg::Fast => howdah_core::Profile::Fast,
    };
    let ttl = args.ttl.unwrap_or(profile.ttl());
    Timings::for_profile(profile, ttl)
        .map_err(|error| Failure::Usage(format!("--ttl: {error}")))?;
    if args.tour && args.members < 3 {
        let text = "--tour needs --members 3 or more, so that another member can take over";
        return Err(Failure::Usage(text.to_owned()));
    }
    let mut stop = Stop::new()?;
    let layout = Layout::create(args, profile, ttl)?;
    console.say(&format!("Demo in {}", layout.dir.display()))?;
    let mut members = Members::new(&layout)?;
    let result = tokio::select! {
        result = run_cluster(args, console, &layout, &mut members) => Some(result),
        () = stop.requested() => None,
    };
    if result.is_none() {
        // If the terminal has been closed, printing fails, but the members must still be stopped.
        let _ = console.say("Stopping; press Ctrl-C again to kill everything");
    }
    members.stop(&mut stop).await;
    let removed = if args.keep || args.dir.is_some() {
        let _ = console.say(&format!("Kept: {}", layout.dir.display()));
        Ok(())
    } else {
        layout.remove()
    };
    match result {
        Some(result) => result.and_then(|code| removed.map(|()| code)),
        None => removed.map(|()| DONE),
    }
}

/// Starts the cluster and keeps it running. Returns only after a tour, or with an error.
async fn run_cluster(
    args: &DemoArgs,
    console: Console,
    layout: &Layout,
    members: &mut Members,
) -> Result<u8, Failure> {
    members.start_all()?;
    let status = first_start(console, layout, members).await?;
    roles::create(layout, &status, members).await?;
    // With JSON or YAML output, a tour prints only its report.
    if !args.tour || console.format == Format::Table {
        print_connection_info(console, layout, &status)?;
    }
    if args.tour {
        let report = tour::run(console, layout, members).await?;
        let text = output::render(console.format, &report, || report.table())?;
        output::print(&text)?;
        return Ok(if report.passed() { DONE } else { REFUSED });
    }
    loop {
        for message in members.restart_exited()? {
            console.say(&message)?;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Whether the cluster has one writable leader, all other members stream from it, and the expected number of them are
/// synchronous standbys.
pub(crate) fn healthy(status: &ClusterReport, size: usize, mode: SyncArg) -> bool {
    let leaders = status.members.iter().filter(|m| m.leads() && m.state == MemberState::Running);
    let streaming =
        status.members.iter().filter(|m| !m.leads() && m.state == MemberState::Streaming);
    let synchronous_roles = [MemberRole::SyncStandby, MemberRole::QuorumStandby];
    let synchronous = status.members.iter().filter(|m| synchronous_roles.contains(&m.role)).count();
    status.voters.has_quorum
        && synchronous == mode.synchronous_standbys(size - 1)
        && status.not_writable.is_none()
        && leaders.count() == 1
        && streaming.count() + 1 == size
}

async fn first_start(
    console: Console,
    layout: &Layout,
    members: &mut Members,
) -> Result<ClusterReport, Failure> {
    let endpoints = layout.endpoints();
    let size = layout.members.len();
    let began = Instant::now();
    let mut shown = String::new();
    while began.elapsed() < START_LIMIT {
        for message in members.restart_exited()? {
            console.say(&message)?;
        }
        if let Ok(reached) = client::reach(&endpoints).await {
            let states: Vec<String> = reached
                .status
                .members
                .iter()
                .map(|member| format!("{}: {} {}", member.name, member.role, member.state))
                .collect();
            let states = states.join(", ");
            if !states.is_empty() && states != shown {
                console.say(&format!("{:5.1} s  {states}", began.elapsed().as_secs_f64()))?;
                shown = states;
            }
            if healthy(&reached.status, size, layout.mode) {
                return Ok(reached.status);
            }
        }
        tokio::time::sleep(POLL).await;
    }
    Err(Failure::Error(format!(
        "the cluster is not healthy after {} s ({shown}); to keep the logs, use --keep; their last lines: {}",
        START_LIMIT.as_secs(),
        members.log_tails()
    )))
}

fn print_connection_info(
    console: Console,
    layout: &Layout,
    status: &ClusterReport,
) -> Result<(), Failure> {
    let endpoint = layout.endpoints().addresses.join(",");
    let keys = layout.keys();
    let keys = keys.display();
    let page = layout
        .members
        .last()
        .map(|member| format!("http://127.0.0.1:{}/ui/", member.rest_port))
        .unwrap_or_default();
    if console.format == Format::Table {
        output::print(&status::list(status, false))?;
        return console.say(&format!(
            "\nexport HOWDAH_ENDPOINT={endpoint} HOWDAH_KEYS={keys}\npsql '{}'    # the primary\n\
             psql '{}'    # a standby\nWeb page: {page}\nLogs: {}/n*/howdah.log   Ctrl-C stops the demo",
            layout.write_dsn(),
            layout.read_dsn(),
            layout.dir.display()
        ));
    }
    let info = ConnectionInfo {
        directory: layout.dir.display().to_string(),
        endpoint,
        keys: keys.to_string(),
        rest: layout.members.iter().map(|m| format!("http://127.0.0.1:{}", m.rest_port)).collect(),
        page,
        dsn: layout.dsn(),
        write_dsn: layout.write_dsn(),
        read_dsn: layout.read_dsn(),
        members: layout
            .members
            .iter()
            .map(|member| MemberFiles {
                name: member.name.clone(),
                config: member.config.display().to_string(),
                log: member.log.display().to_string(),
            })
            .collect(),
    };
    output::print(&output::render(console.format, &info, String::new)?)
}

/// Waits for SIGINT, SIGTERM or SIGHUP.
pub(crate) struct Stop {
    signals: [Signal; 3],
}

impl Stop {
    fn new() -> Result<Self, Failure> {
        let receive = |kind| signal(kind).map_err(Failure::io("cannot handle signals"));
        Ok(Stop {
            signals: [
                receive(SignalKind::interrupt())?,
                receive(SignalKind::terminate())?,
                receive(SignalKind::hangup())?,
            ],
        })
    }

    /// Returns at the next signal.
    pub(crate) async fn requested(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.signals;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use howdah_core::status::{MemberReport, NotWritable, Reported, Voters};

    use super::*;

    fn member(role: &str, state: &str) -> MemberReport {
        MemberReport { role: role.into(), state: state.into(), ..MemberReport::default() }
    }

    #[test]
    fn healthy_cluster_has_one_writable_leader_and_streaming_standbys() {
        let members = vec![
            member("Leader", "running"),
            member("Replica", "streaming"),
            member("Replica", "streaming"),
        ];
        let voters = Voters { has_quorum: true, ..Voters::default() };
        let good = ClusterReport { voters, members, ..ClusterReport::default() };
        assert!(healthy(&good, 3, SyncArg::Off));
        assert!(!healthy(&good, 4, SyncArg::Off), "a member is missing");
        let mut bad = good.clone();
        bad.not_writable = Some(Reported::Known(NotWritable::NoData));
        assert!(!healthy(&bad, 3, SyncArg::Off));
        let mut bad = good.clone();
        bad.members[2].state = MemberState::Starting;
        assert!(!healthy(&bad, 3, SyncArg::Off));
        let mut bad = good;
        bad.members[1].role = MemberRole::Leader;
        assert!(!healthy(&bad, 3, SyncArg::Off));
    }
}
