//! Finds in the servers' logs when each step between the last commit and the next one has ended.

use std::fs;
use std::time::{Duration, Instant};

use howdah_tests::{Cluster, Member};
use jiff::Timestamp;

/// Each step, and a text that PostgreSQL or Howdah logs at its end.
pub const STEPS: [(&str, &str); 9] = [
    ("the old primary has stopped", "database system is shut down"),
    ("the others know of the new epoch", "promising not to"),
    ("a WAL receiver is proven to have ended", "job completed job=disconnecting"),
    ("the promotion is requested", "received promote request"),
    ("the promotion is complete", "database system is ready to accept connections"),
    ("a standby has the new address", "\"primary_conninfo\" changed to \"host"),
    ("it streams", "started streaming WAL"),
    ("the commit quorum is proven", "job completed job=changing the synchronous"),
    ("clients are admitted", "job completed job=admit"),
];

/// For each step, the time since the last commit.
pub type Steps = [Option<Duration>; STEPS.len()];

fn logs_of(member: &Member) -> String {
    let in_data = fs::read_dir(member.data.join("log"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let of_postgres = in_data
        .chain([member.dir.join("postgres.log")])
        .filter_map(|file| fs::read_to_string(file).ok());
    of_postgres.chain([member.log()]).collect()
}

/// Howdah logs in UTC, and PostgreSQL in the zone of the machine.
fn time_of(line: &str) -> Option<Timestamp> {
    let of_postgres = || {
        let time: jiff::civil::DateTime =
            line.get(.."2000-01-01 00:00:00.000".len())?.parse().ok()?;
        jiff::tz::TimeZone::system().to_timestamp(time).ok()
    };
    line.split(' ').next()?.parse().ok().or_else(of_postgres)
}

/// The steps of the outage that has this length and this end.
pub fn of_outage(cluster: &Cluster, (length, end): (Duration, Instant)) -> Steps {
    let began = Timestamp::now() - end.elapsed() - length;
    let logs: String = cluster.members.iter().map(logs_of).collect();
    STEPS.map(|(_, text)| {
        let times = logs.lines().filter(|line| line.contains(text)).filter_map(time_of);
        times
            .filter_map(|time| Duration::try_from(time.duration_since(began)).ok())
            .filter(|after| *after <= length)
            .min()
    })
}
