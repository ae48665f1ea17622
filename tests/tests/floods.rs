//! Many connections of unauthenticated clients must not delay the renewals of the lease.

// tier: deploy

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{LeadershipSnapshot, start_writer};
use howdah_tests::clients::rest::{self, Request, get};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options, check_speed, wait_for};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

/// Each kind of flood lasts for at least this number of renewals.
const RENEWALS: u64 = 3;
/// Number of threads that connect repeatedly.
const THREADS: usize = 4;

/// Threads that repeat one action until they are stopped.
struct Flood {
    stop: Arc<AtomicBool>,
    times: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Flood {
    fn start(action: impl Fn() -> Result<()> + Clone + Send + 'static) -> Self {
        let (stop, times) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let thread = |_| {
            let (stop, times, action) = (stop.clone(), times.clone(), action.clone());
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    // It does not matter whether the member accepts the connection.
                    let _ = action();
                    times.fetch_add(1, Ordering::Relaxed);
                }
            })
        };
        let threads = (0..THREADS).map(thread).collect();
        Self { stop, times, threads }
    }

    /// Ends the threads, and returns how often they have repeated the action.
    fn end(self) -> Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().map_err(|_| anyhow::anyhow!("a thread of the flood panicked"))?;
        }
        Ok(self.times.load(Ordering::Relaxed))
    }
}

fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, Duration::from_secs(2))?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.set_write_timeout(Some(Duration::from_secs(2)))?;
    Ok(stream)
}

/// Sends `text` and reads until the connection ends.
fn send_text(address: SocketAddr, text: &[u8]) -> Result<()> {
    let mut stream = connect(address)?;
    stream.write_all(text)?;
    stream.read_to_end(&mut Vec::new())?;
    Ok(())
}

/// Attempts a TLS handshake without a client certificate.
fn handshake(address: SocketAddr, config: &Arc<ClientConfig>) -> Result<()> {
    let name = address.ip().to_string().try_into()?;
    let session = ClientConnection::new(config.clone(), name)?;
    let mut stream = StreamOwned::new(session, connect(address)?);
    stream.write_all(b"x")?;
    stream.flush()?;
    stream.read_to_end(&mut Vec::new())?;
    Ok(())
}

/// The histogram of renewal times in `/metrics`: upper bounds with the cumulative number of renewals.
async fn renewals(cluster: &Cluster, leader: usize) -> Result<Vec<(f64, u64)>> {
    let (_, page) = rest::send(&cluster.members[leader], None, get("/metrics")).await?;
    let mut buckets = Vec::new();
    for line in page.lines().filter(|line| line.starts_with("howdah_lease_renew_seconds_bucket")) {
        let bound = line.split("le=\"").nth(1).and_then(|rest| rest.split('"').next());
        let bound = bound.context("a bucket has no upper bound")?.replace("+Inf", "inf").parse()?;
        buckets.push((bound, line.rsplit(' ').next().context("a bucket has no count")?.parse()?));
    }
    ensure!(!buckets.is_empty(), "/metrics has no histogram of renewal times");
    Ok(buckets)
}

/// The 99th percentile of the renewal times between two histograms, and the number of these renewals.
fn p99(before: &[(f64, u64)], after: &[(f64, u64)]) -> (f64, u64) {
    let count = |nth: usize| after[nth].1 - before[nth].1;
    let all = count(after.len() - 1);
    let nth = (0..after.len()).find(|nth| count(*nth) * 100 >= all * 99).unwrap_or(after.len() - 1);
    (after[nth].0, all)
}

/// The name of a flood, and the function that starts it.
type Kind = (&'static str, Box<dyn Fn() -> Flood>);

/// Clients that repeatedly send this text to a port.
fn flood_of_text(at: SocketAddr, text: impl Into<Vec<u8>>) -> Box<dyn Fn() -> Flood> {
    let text = text.into();
    Box::new(move || {
        let text = text.clone();
        Flood::start(move || send_text(at, &text))
    })
}

fn kinds(grpc: SocketAddr, rest_at: SocketAddr, config: Arc<ClientConfig>) -> Vec<Kind> {
    let head = "HTTP/1.1\r\nHost: x\r\n";
    let query = format!("GET /cluster {head}Connection: close\r\n\r\n");
    let operation = format!("POST /switchover {head}Content-Length: 99999999\r\n\r\n{{");
    let long_header = format!("GET / {head}X: {}\r\n", "y".repeat(1 << 20));
    let wrong_password =
        format!("POST /restart {head}Authorization: Basic eDp5\r\nConnection: close\r\n\r\n");
    let idle = move || Flood::start(move || connect(grpc).map(drop));
    let handshakes = move || {
        let config = config.clone();
        Flood::start(move || handshake(grpc, &config))
    };
    vec![
        ("connections to the gRPC port without data", Box::new(idle)),
        ("invalid data for the gRPC port", flood_of_text(grpc, [0x16; 4096])),
        ("TLS handshakes without a certificate", Box::new(handshakes)),
        ("REST queries without credentials", flood_of_text(rest_at, query)),
        ("incomplete REST operations without credentials", flood_of_text(rest_at, operation)),
        ("REST requests with a long header", flood_of_text(rest_at, long_header)),
        ("REST operations with a wrong password", flood_of_text(rest_at, wrong_password)),
    ]
}

#[tokio::test]
async fn lease_renewals_stay_on_time_during_connection_floods() -> Result<()> {
    let options = Options::default();
    let ttl = Duration::from_secs(options.ttl);
    let cluster = Cluster::healthy("floods", options).await?;
    let leader = cluster.leader().await?;
    let leadership = LeadershipSnapshot::take(&cluster).await?;
    let member = &cluster.members[leader];
    let grpc: SocketAddr = member.control().parse()?;
    let rest_at: SocketAddr = format!("{}:{}", member.host, member.rest_port).parse()?;
    let ca = howdah_tests::keys::authority(&cluster.test_env.dir)?;
    let config = rest::client(ca.cert(), None)?;
    let writer = start_writer(&cluster, 50).await?;
    let kinds = kinds(grpc, rest_at, config);
    for (name, start) in kinds {
        let first = renewals(&cluster, leader).await?;
        let (flood, began) = (start(), Instant::now());
        // REST must report the metrics during the flood.
        let last = wait_for("the leader renews", || async {
            let now = renewals(&cluster, leader).await?;
            let (_, count) = p99(&first, &now);
            ensure!(count >= RENEWALS, "only {count} of {RENEWALS} renewals");
            Ok(now)
        })
        .await?;
        let (times, took) = (flood.end()?, began.elapsed());
        let (slow, count) = p99(&first, &last);
        eprintln!("{name}: {times} attempts, {count} renewals");
        // The leader renews after each fifth of the ttl.
        let late = took.saturating_sub(ttl / 5 * u32::try_from(count + 1)?);
        check_speed(&format!("{name}: the delay of the renewals"), late, ttl / 4)?;
        let slow = Duration::try_from_secs_f64(slow).unwrap_or(Duration::MAX);
        check_speed(&format!("{name}: 99 % of the renewals"), slow, ttl / 4)?;
        ensure!(times > 10, "{name}: only {times} attempts");
    }
    // Keep as many connections open as the member accepts. Members and operators must still be able to connect.
    let to_rest: Vec<TcpStream> = (0..400).filter_map(|_| connect(rest_at).ok()).collect();
    let to_grpc: Vec<TcpStream> = (0..400).filter_map(|_| connect(grpc).ok()).collect();
    let quorum = cluster
        .status_of((leader + 1) % 3)
        .await
        .context("another member does not respond")?
        .quorum;
    ensure!(quorum, "a member has lost the quorum");
    // Clients from the same address may have to wait. The local socket still accepts connections.
    let file = member.dir.join("howdah.yml");
    printed(cluster.command().env_remove("HOWDAH_KEYS").arg("-c").arg(file).arg("list"))?;
    drop((to_rest, to_grpc));
    wait_for("REST responds again", || async {
        let request = Request { method: "GET", path: "/health", body: "", authorization: None };
        let (code, _) = rest::send(&cluster.members[leader], None, request).await?;
        ensure!(code == 200, "{code}");
        Ok(())
    })
    .await?;
    leadership.check_unchanged(&cluster, &cluster.status().await?)?;
    writer.finish().await;
    cluster.check_logs()
}
