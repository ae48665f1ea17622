//! Measures a major upgrade of three members, beside `pg_upgrade --link` and `pg_basebackup` by hand.
//!
//! Each figure is the median of `RUNS` (3) runs. The exit code is 1 if a limit is missed.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use howdah_benches::limit::at_most;
use howdah_benches::number_from_env;
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options, versions};

const MAX_PAUSE_SECONDS: f64 = 8.0;
/// Compared with `pg_upgrade --link` by hand.
const MAX_PAUSE_RATIO: f64 = 1.5;
/// What the data may add to the pause, whether its files are sparse or not.
const MAX_SECONDS_FOR_DATA: f64 = 1.0;
/// Of the agent's highest memory use with data, compared with that without.
const MAX_MEMORY_RATIO: f64 = 1.2;

#[derive(Clone, Copy)]
enum Data {
    None,
    /// pgbench's tables, with this scale.
    Pgbench(u32),
    /// A table with this number of segments of 1 GB, which are sparse files.
    Sparse(u32),
}

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    versions: (u32, u32),
    tables: u64,
    data: Data,
}

/// The pause, the time until all standbys stream, the same two by hand, and the agent's memory in MB.
type Figures = [f64; 5];

async fn start(case: Case) -> Result<Cluster> {
    let mut cluster =
        versions::cluster("bench-upgrade", case.versions.0, Options::of_new_cluster())?;
    cluster.start_all().await?;
    let leader = &cluster.members[cluster.leader().await?];
    leader.psql(&versions::tables(case.tables))?;
    if let Data::Pgbench(scale) = case.data {
        let mut pgbench = cluster.test_env.postgres_command("pgbench");
        pgbench.arg("-h").arg(leader.data.with_extension("sock")).args([
            "-U",
            "postgres",
            "-p",
            &leader.pg_port.to_string(),
        ]);
        printed(pgbench.args(["-i", "-q", "-I", "dtGvp", "-s", &scale.to_string(), "postgres"]))?;
    }
    let file = leader.psql(
        "CREATE TABLE huge () WITH (autovacuum_enabled = off); SELECT pg_relation_filepath('huge')",
    )?;
    leader.psql("CHECKPOINT")?;
    let end = leader.psql("SELECT pg_current_wal_lsn()")?;
    for member in &cluster.members {
        howdah_tests::wait_for("the standby has the data", || async {
            let sql =
                format!("SELECT NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= '{end}'");
            anyhow::ensure!(member.psql(&sql)? == "t");
            Ok(())
        })
        .await?;
        let Data::Sparse(segments) = case.data else { continue };
        for suffix in (1..segments).map(|nth| format!(".{nth}")).chain([String::new()]) {
            let path = member.data.join(format!("{file}{suffix}"));
            std::fs::File::create(&path)?.set_len(1 << 30)?;
            let (uid, gid) = cluster.test_env.user.unzip();
            std::os::unix::fs::chown(&path, uid, gid)?;
        }
    }
    versions::install(&cluster, case.versions.1)?;
    printed(&mut std::process::Command::new("sync"))?;
    Ok(cluster)
}

fn highest_memory_mb(pid: i32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kb = status.lines().find_map(|line| {
        line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse::<f64>().ok()
    });
    Ok(kb.unwrap_or(f64::NAN) / 1024.0)
}

/// Upgrades a copy of the leader's data as PostgreSQL's manual describes it, and copies two standbys. Returns the time without
/// a primary, and the time until the standbys run.
fn by_hand(
    cluster: &Cluster,
    leader: usize,
    (from, to): (u32, u32),
) -> Result<(Duration, Duration)> {
    let (member, dir) = (&cluster.members[leader], cluster.test_env.dir.join("by-hand"));
    let (old, new) = (versions::programs(from)?, versions::programs(to)?);
    let run = |line: &str| {
        let mut shell = cluster.test_env.postgres_command("/bin/sh");
        shell
            .current_dir(&cluster.test_env.dir)
            .envs([("OLD", &old), ("NEW", &new), ("PGHOST", &dir)])
            .env("PGUSER", "postgres");
        printed(shell.args(["-ec", &format!("mkdir -p by-hand; cd by-hand; start() {{ $1/pg_ctl -D $2 -l $2.log -o \"-p $3 -k $PGHOST -h ''\" start; }}; {line}")]))
    };
    let (socket, port) = (member.data.with_extension("sock"), member.pg_port);
    let locale = member.psql("SELECT format('--encoding=%s --locale=%s', pg_encoding_to_char(encoding), datcollate) FROM pg_database WHERE datname = 'template1'")?;
    run(&format!(
        "$OLD/initdb -k -U postgres {locale} old; $NEW/initdb -k -U postgres {locale} new; start $OLD old 5432
        $OLD/pg_dump -h {} -p {port} --no-acl postgres | $OLD/psql -Xq; $OLD/psql -Xc CHECKPOINT; sync",
        socket.display()
    ))?;
    let began = Instant::now();
    run(
        "$OLD/pg_ctl -D old stop; $NEW/pg_upgrade -b $OLD -B $NEW -d old -D new --link --jobs $(nproc); start $NEW new 5432",
    )?;
    let pause = began.elapsed();
    run(
        "for n in 1 2; do ($NEW/pg_basebackup -c fast -R -D standby$n && start $NEW standby$n 543$((n + 2))) & done; wait",
    )?;
    let until_streaming = began.elapsed();
    run(
        "for data in standby1 standby2 new; do $NEW/pg_ctl -D $data -m immediate stop; done; rm -r ../by-hand",
    )?;
    Ok((pause, until_streaming))
}

async fn measure(case: Case) -> Result<Figures> {
    let cluster = start(case).await?;
    let leader = cluster.leader().await?;
    let by_hand = match case.data {
        Data::Sparse(_) => [f64::NAN; 2],
        _ => <[Duration; 2]>::from(by_hand(&cluster, leader, case.versions)?)
            .map(|it| it.as_secs_f64()),
    };
    // The upgrade must not wait for the writes of the copies by hand.
    printed(&mut std::process::Command::new("sync"))?;
    let mut options = vec!["--max-pause", "5min"];
    if matches!(case.data, Data::Sparse(_)) {
        // No standby has room for a copy.
        options.extend(["--keep-old", "none"]);
    }
    let upgraded = versions::upgrade(&cluster, case.versions.1, &options).await?;
    let memory = highest_memory_mb(cluster.members[leader].agent()?)?;
    cluster.check_logs()?;
    Ok([
        upgraded.pause.as_secs_f64(),
        (upgraded.pause + upgraded.until_streaming).as_secs_f64(),
        by_hand[0],
        by_hand[1],
        memory,
    ])
}

async fn median(case: Case, runs: u64) -> Result<Figures> {
    let mut all = Vec::new();
    for _ in 0..runs.max(1) {
        all.push(Box::pin(measure(case)).await?);
    }
    let figures: Figures = std::array::from_fn(|column| {
        all.sort_by(|a, b| a[column].total_cmp(&b[column]));
        all[all.len() / 2][column]
    });
    let [pause, streams, pause_by_hand, streams_by_hand, memory] = figures;
    println!(
        "{:<32}{pause:>8.1}{streams:>11.1}{pause_by_hand:>15.1}{streams_by_hand:>11.1}{memory:>11.1}",
        case.name
    );
    Ok(figures)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    let runs = number_from_env("RUNS", 3)?;
    println!(
        "{:<32}{:>8}{:>11}{:>15}{:>11}{:>11}",
        "seconds", "pause", "streaming", "by hand: pause", "streaming", "agent, MB"
    );
    let usual =
        Case { name: "16 to 18, 100 tables", versions: (16, 18), tables: 100, data: Data::None };
    let small = median(usual, runs).await?;
    let older =
        median(Case { name: "14 to 17, 100 tables", versions: (14, 17), ..usual }, runs).await?;
    let huge =
        median(Case { name: "100 tables, sparse 500 GB", data: Data::Sparse(500), ..usual }, runs)
            .await?;
    let filled =
        median(Case { name: "100 tables, 2 GB", data: Data::Pgbench(135), ..usual }, runs).await?;
    let many = median(Case { name: "2,000 tables", tables: 2000, ..usual }, 1).await?;
    let mut holds = true;
    for (name, [pause, ..]) in [("16 to 18", small), ("14 to 17", older)] {
        holds &= at_most(&format!("pause, {name}, in seconds"), pause, MAX_PAUSE_SECONDS);
    }
    for (name, [pause, _, by_hand, ..]) in
        [("16 to 18", small), ("14 to 17", older), ("2 GB", filled), ("2,000 tables", many)]
    {
        holds &= at_most(
            &format!("pause, {name}, relative to that by hand"),
            pause / by_hand,
            MAX_PAUSE_RATIO,
        );
    }
    let [small_pause, .., small_memory] = small;
    for (name, [pause, .., memory]) in [("500 GB", huge), ("2 GB", filled)] {
        holds &= at_most(
            &format!("seconds that {name} add to the pause"),
            pause - small_pause,
            MAX_SECONDS_FOR_DATA,
        );
        holds &= at_most(
            &format!("growth of the agent's memory with {name}"),
            memory / small_memory,
            MAX_MEMORY_RATIO,
        );
    }
    Ok(if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
