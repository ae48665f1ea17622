//! Measures what monitoring costs a member: an open web page, the checks of a server with many sessions, and a scrape of one
//! with many databases and slots.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_benches::limit::at_most;
use howdah_benches::usage::{self, Groups};
use howdah_benches::{is_started_by_cargo_bench, number_from_env};
use howdah_tests::process::KillOnDrop;
use howdah_tests::test_env::wait_up_to;
use howdah_tests::{Cluster, Member, Options};

const MAX_PAGE_PERCENT: f64 = 0.3;
const MAX_CHECKS_PERCENT: f64 = 1.0;
const SESSIONS: usize = 1000;
/// The number of those that wait for one lock.
const WAITERS: usize = 100;
const MAX_SCRAPE_RATIO: f64 = 10.0;
const SCRAPES: usize = 301;
/// The sizes of the databases are read every five minutes.
const SIZES_LIMIT: Duration = Duration::from_secs(400);

fn get(member: &Member, path: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect((member.host.as_str(), member.rest_port))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    Ok(stream)
}

fn scrape(member: &Member) -> Result<String> {
    let mut page = String::new();
    get(member, "/metrics")?.read_to_string(&mut page)?;
    Ok(page)
}

fn median_scrape(member: &Member) -> Result<Duration> {
    let time = |_| {
        let began = Instant::now();
        scrape(member).map(|_| began.elapsed())
    };
    let mut times = (0..SCRAPES).map(time).collect::<Result<Vec<_>>>()?;
    times.sort();
    Ok(times[SCRAPES / 2])
}

/// The additional share of a core, in percent.
async fn page_cost(time: Duration) -> Result<f64> {
    let cluster = Cluster::healthy("bench-page", Options::default()).await?;
    // The page has more to show after some changes of leader.
    for _ in 0..6 {
        cluster.howdah(&["switchover", "--yes"])?;
        cluster.settle_quietly().await?;
    }
    let member = &cluster.members[0];
    let groups = Groups::from([((), vec![member.agent()?])]);
    let measure = || {
        Ok::<_, anyhow::Error>(
            usage::measure(&groups, time)?.get(&()).context("no usage")?.cpu_percent,
        )
    };
    let before = measure()?;
    let stream = get(member, "/ui/live")?;
    let mut reader = stream.try_clone()?;
    let reading = std::thread::spawn(move || std::io::copy(&mut reader, &mut std::io::sink()));
    let with_page = measure()?;
    stream.shutdown(std::net::Shutdown::Both)?;
    let bytes = reading.join().ok().and_then(Result::ok).unwrap_or(0);
    ensure!(bytes > 5000, "the page has received only {bytes} bytes");
    let after = measure()?;
    println!(
        "agent without a page: {before:.2} % and {after:.2} % of a core; with one: {with_page:.2} %"
    );
    cluster.passed();
    Ok(with_page - f64::midpoint(before, after))
}

/// The share of a core, in percent, that all of Howdah's sessions use while a page is open, and one transaction blocks some
/// other clients.
async fn checks_cost(time: Duration) -> Result<f64> {
    let mut cluster = Cluster::new("bench-sessions", Options { members: 1, ..Options::default() })?;
    cluster.configure()?;
    let file = cluster.members[0].dir.join("howdah.yml");
    let enough = format!("max_connections: {}", SESSIONS * 11 / 10);
    std::fs::write(&file, std::fs::read_to_string(&file)?.replace("max_connections: 40", &enough))?;
    cluster.start_all().await?;
    let member = &cluster.members[0];
    let script = cluster.test_env.dir.join("lock.sql");
    let lock = format!("\\if :client_id <= {WAITERS}\nLOCK TABLE t;\n\\endif");
    std::fs::write(&script, format!("BEGIN;\n{lock}\n\\sleep 1800 s\nCOMMIT;\n"))?;
    let mut pgbench = cluster.test_env.postgres_command("pgbench");
    pgbench.args([
        "-n",
        "-U",
        "postgres",
        "-c",
        &SESSIONS.to_string(),
        "-p",
        &member.pg_port.to_string(),
        "-f",
    ]);
    let _clients =
        KillOnDrop(pgbench.arg(script).arg("-h").arg(member.data.with_extension("sock")).spawn()?);
    cluster.wait_for_problem(0, &format!("{WAITERS} sessions have been waiting")).await?;
    let own = member.psql("SELECT pid FROM pg_stat_activity WHERE application_name = 'howdah' AND backend_start < now() - interval '10 s'")?;
    let groups = Groups::from([((), own.lines().map(str::parse).collect::<Result<_, _>>()?)]);
    let mut page = get(member, "/ui/live")?;
    std::thread::spawn(move || std::io::copy(&mut page, &mut std::io::sink()));
    let percent = usage::measure(&groups, time)?.get(&()).context("no usage")?.cpu_percent;
    println!(
        "Howdah's {} sessions beside {SESSIONS} of clients: {percent:.2} % of a core",
        own.lines().count()
    );
    cluster.passed();
    Ok(percent)
}

async fn scrape_ratio() -> Result<f64> {
    let mut cluster = Cluster::new("bench-scrape", Options { members: 1, ..Options::default() })?;
    cluster.members[0].parameters = "    max_replication_slots: 120\n".to_owned();
    cluster.configure()?;
    cluster.start_all().await?;
    let member = &cluster.members[0];
    let shows = async |sample: &str| {
        let found =
            || async { scrape(member)?.contains(sample).then_some(()).context("no such sample") };
        wait_up_to(sample, SIZES_LIMIT, found).await
    };
    shows("howdah_database_size_bytes{").await?;
    let small = median_scrape(member)?;
    member.psql(
        "SELECT pg_create_physical_replication_slot('s' || n, true) FROM generate_series(1, 100) n",
    )?;
    for number in 1..1000 {
        member.psql(&format!("CREATE DATABASE d{number}"))?;
    }
    shows("database=\"\"").await?;
    let (large, samples) = (
        median_scrape(member)?,
        scrape(member)?
            .lines()
            .filter(|it| it.ends_with(char::is_numeric) && it.contains('{'))
            .count(),
    );
    println!(
        "scrape with one database: {small:.2?}; with 1000 databases and 100 slots: {large:.2?}, {samples} samples"
    );
    cluster.passed();
    Ok(large.as_secs_f64() / small.as_secs_f64())
}

#[tokio::main]
async fn main() -> Result<()> {
    if !is_started_by_cargo_bench() {
        return Ok(());
    }
    let time = Duration::from_secs(number_from_env("SECONDS_EACH", 60)?);
    let (checks, page) = (checks_cost(time).await?, page_cost(time).await?);
    let ratio = scrape_ratio().await?;
    let mut is_met = at_most("percent of a core for Howdah's queries", checks, MAX_CHECKS_PERCENT);
    is_met &= at_most("percent of a core for an open page", page, MAX_PAGE_PERCENT);
    is_met &=
        at_most("time of the larger scrape, relative to the smaller", ratio, MAX_SCRAPE_RATIO);
    ensure!(is_met, "a limit is missed");
    Ok(())
}
