//! Measures how the traffic, memory and CPU time of the leader and of the Raft leader grow with the cluster:
//! `make long RUN=large`.
//!
//! A cluster grows to a fifth of `MEMBERS` (50), and then to all of them. At each size, it commits a row a second for
//! `SECONDS_EACH` (60). All servers share this machine, so they join one after the other, `ttl` is 30 s, their files are in
//! memory, and one standby is synchronous. The exit code is 1 if a figure grows faster than the number of standbys.

use std::fs;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_benches::limit::at_most;
use howdah_benches::usage::{self, Groups};
use howdah_benches::{is_started_by_cargo_bench, number_from_env};
use howdah_tests::net::Net;
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Member, Options, wait_up_to};

const JOIN_LIMIT: Duration = Duration::from_secs(60);
const SETTLE: Duration = Duration::from_secs(15);
/// Allows for the noise of the measurement.
const TOLERANCE: f64 = 1.2;
const ROLES: [&str; 2] = ["leader", "Raft leader"];
const FIGURES: [&str; 3] = ["traffic without WAL, kB/s", "memory (RSS), MiB", "CPU, % of a core"];

/// All bytes that the member's machine has sent and received, including WAL.
fn traffic_bytes(member: &Member) -> Result<f64> {
    let table = fs::read_to_string(format!("/proc/{}/net/dev", member.guard()?))?;
    let line =
        table.lines().find(|line| line.trim_start().starts_with("hw")).context("no interface")?;
    let fields: Vec<&str> = line.split([':', ' ']).filter(|it| !it.is_empty()).collect();
    Ok(fields[1].parse::<f64>()? + fields[9].parse::<f64>()?)
}

/// Starts members until `size` of them run. The first three found the cluster.
async fn grow(cluster: &mut Cluster, size: usize) -> Result<()> {
    let founders: Vec<String> = cluster.members[..3].iter().map(Member::control).collect();
    for index in 0..size {
        let member = &mut cluster.members[index];
        if member.is_running() {
            continue;
        }
        let partners: Vec<String> =
            founders.iter().filter(|it| **it != member.control()).cloned().collect();
        member.configure(&partners, &cluster.options)?;
        cluster.start(index)?;
        wait_up_to(&format!("{} members", index + 1), JOIN_LIMIT, || async {
            ensure!(
                index < 2
                    || cluster.members[index].walreceiver().is_ok()
                    || cluster.leader().await? == index
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The `FIGURES` for each of the `ROLES`.
async fn measure(cluster: &Cluster, size: usize, time: Duration) -> Result<[[f64; 3]; 2]> {
    let leader = &cluster.members[cluster.leader().await?];
    wait_up_to("all standbys stream", JOIN_LIMIT, || async {
        let count =
            leader.psql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")?;
        ensure!(count.parse::<usize>()? + 1 == size, "{count} stream");
        Ok(())
    })
    .await?;
    leader.psql("CREATE TABLE IF NOT EXISTS t (id bigint)")?;
    let rows = time.as_secs() + SETTLE.as_secs();
    let sql = format!(
        "DO $$ BEGIN FOR i IN 1..{rows} LOOP INSERT INTO t VALUES (i); COMMIT; PERFORM pg_sleep(1); END LOOP; END $$"
    );
    let _writer = KillOnDrop(leader.psql_command(&sql).spawn()?);
    tokio::time::sleep(SETTLE).await;
    let raft_leader = &cluster.members[cluster.index(&cluster.status().await?.raft_leader)?];
    let members = [leader, raft_leader];
    let mut groups = Groups::new();
    for (role, member) in members.iter().enumerate() {
        groups.insert(role, vec![member.agent()?, member.guard()?]);
    }
    // The leader sends its WAL to each standby. That would hide the growth of the remaining traffic.
    let without_wal = || -> Result<[f64; 2]> {
        let wal: f64 = leader.psql("SELECT pg_current_wal_lsn() - '0/0'")?.parse()?;
        let copies = |it: &Member| if it.name == leader.name { (size - 1) as f64 } else { 1.0 };
        let of = |it: &Member| traffic_bytes(it).map(|bytes| bytes - wal * copies(it));
        Ok([of(leader)?, of(raft_leader)?])
    };
    let (before, used, after) = (without_wal()?, usage::measure(&groups, time)?, without_wal()?);
    let figures = |role: usize| -> Result<[f64; 3]> {
        // The proportional size would shrink as more members share the program.
        let resident = howdah_tests::process::status_line(members[role].agent()?, "VmRSS")?;
        let resident_kib: f64 = resident.trim_end_matches(" kB").parse()?;
        let traffic = (after[role] - before[role]) / 1000.0 / time.as_secs_f64();
        Ok([traffic, resident_kib / 1024.0, used[&role].cpu_percent])
    };
    Ok([figures(0)?, figures(1)?])
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    if !is_started_by_cargo_bench() {
        return Ok(ExitCode::SUCCESS);
    }
    let members = u16::try_from(number_from_env("MEMBERS", 50)?.max(4))?;
    let (many, time) =
        (usize::from(members), Duration::from_secs(number_from_env("SECONDS_EACH", 60)?));
    let (few, net) = ((many / 5).max(3), Net::new(members)?);
    let limits = format!(
        ", postgresql: {{ parameters: {{ max_wal_senders: {0}, max_replication_slots: {0} }} }}",
        many + 10
    );

    // Each copy of the data ends a segment of WAL, which all standbys then receive and keep.
    let extra = "  initdb: [data-checksums, { wal-segsize: 1 }]\n".to_owned();
    let options = Options {
        members,
        ttl: 30,
        has_small_servers: true,
        synchronous_mode: Some("on".to_owned()),
        dcs: limits,
        extra,
        ..Options::of_new_cluster()
    };
    let mut cluster = Cluster::in_network("large", options, &net)?;
    grow(&mut cluster, few).await?;
    let small = measure(&cluster, few, time).await?;
    grow(&mut cluster, many).await?;
    let large = measure(&cluster, many, time).await?;
    cluster.check_logs()?;
    // Without their primary, the standbys would try to reconnect ten times a second, and overload the machine.
    cluster.members.iter_mut().rev().for_each(Member::kill_processes);
    let linear = (many - 1) as f64 / (few - 1) as f64;
    println!("{few} and {many} members; {linear:.1} times as many standbys");
    let mut is_linear = true;
    for ((role, small), large) in ROLES.into_iter().zip(small).zip(large) {
        for ((name, small), large) in FIGURES.into_iter().zip(small).zip(large) {
            let title = format!("  {role:<12} {name:<26} {small:>8.1} {large:>8.1}; growth");
            is_linear &= at_most(&title, large / small, linear * TOLERANCE);
        }
    }
    Ok(if is_linear { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
