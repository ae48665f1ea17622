//! Measures the memory of an idle session: `cargo run --release -p howdah-proxy --example idle`.
//!
//! This program is the proxy. The server and the clients are separate processes, so that their
//! memory is not included. The environment variable `IDLE` is the number of sessions, by default
//! 2000.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use howdah_core::{BootInstant, Epoch};
use howdah_proxy::route::{Leader, Topology};
use howdah_proxy::{Limits, Options, PortKind, Proxy};

type AnyError = Box<dyn std::error::Error>;

/// A server's answer to a successful login.
const GREETING: [u8; 15] = [b'R', 0, 0, 0, 8, 0, 0, 0, 0, b'Z', 0, 0, 0, 5, b'I'];
const STARTUP: [u8; 17] = [0, 0, 0, 17, 0, 3, 0, 0, b'u', b's', b'e', b'r', 0, b'a', 0, 0, 0];

fn main() -> Result<(), AnyError> {
    let args: Vec<String> = std::env::args().collect();
    match args.get(1).map(String::as_str) {
        Some("server") => server(),
        Some("clients") => clients(&args[2], args[3].parse()?),
        _ => run_proxy(),
    }
}

fn run_proxy() -> Result<(), AnyError> {
    let count: usize = std::env::var("IDLE").map_or(Ok(2000), |count| count.parse())?;
    let mut server = child(&["server"])?;
    let address = first_line(&mut server)?;
    let free_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let limits = Limits {
        hold_timeout: Duration::from_secs(30),
        hold_limit: count,
        max_connections: count + 100,
        idle_timeout: None,
        accept_proxy_protocol: false,
        send_proxy_protocol: false,
        read_affinity: true,
    };
    let listen = BTreeMap::from([(PortKind::Write, free_port)]);
    let proxy = Proxy::open(&Options { listen, limits, allowlist: Vec::new(), threads: 2 })?;
    let leader = Leader {
        name: "n1".into(),
        address: address.trim().to_owned(),
        epoch: Epoch(1),
        until: Some(BootInstant(howdah_os::clock::boot_now().0 + 3_600_000_000_000)),
        open: true,
        ..Leader::default()
    };
    proxy.update(&Topology { leader: Some(leader), ..Topology::default() });
    let proxy_address = proxy.status()[0].address.to_string();
    // The first sessions also allocate memory that all sessions share.
    let mut few = child(&["clients", &proxy_address, "20"])?;
    first_line(&mut few)?;
    let before = resident()?;
    let mut many = child(&["clients", &proxy_address, &count.to_string()])?;
    first_line(&mut many)?;
    let sessions = proxy.status()[0].sessions;
    let grown = resident()?.saturating_sub(before);
    println!(
        "{sessions} sessions, {count} of them new: {grown} kB more, {} bytes for each",
        grown * 1024 / count as u64
    );
    for mut one in [server, few, many] {
        one.kill()?;
        one.wait()?;
    }
    Ok(())
}

fn child(args: &[&str]) -> Result<Child, AnyError> {
    Ok(Command::new(std::env::current_exe()?).args(args).stdout(Stdio::piped()).spawn()?)
}

fn first_line(child: &mut Child) -> Result<String, AnyError> {
    let mut line = String::new();
    let out = child.stdout.as_mut().ok_or("no output")?;
    BufReader::new(out).read_line(&mut line)?;
    Ok(line)
}

/// The resident memory in kB.
fn resident() -> Result<u64, AnyError> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).ok_or("no VmRSS")?;
    Ok(line.split_whitespace().nth(1).ok_or("no number")?.parse()?)
}

/// Raises the limit of open files as far as permitted.
fn raise_open_files_limit() -> Result<(), AnyError> {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?)
}

fn server() -> Result<(), AnyError> {
    raise_open_files_limit()?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?);
    let mut kept = Vec::new();
    for stream in listener.incoming() {
        let mut stream = stream?;
        stream.read_exact(&mut [0; STARTUP.len()])?;
        stream.write_all(&GREETING)?;
        kept.push(stream);
    }
    Ok(())
}

fn clients(address: &str, count: usize) -> Result<(), AnyError> {
    raise_open_files_limit()?;
    let mut kept = Vec::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect(address)?;
        stream.write_all(&STARTUP)?;
        stream.read_exact(&mut [0; GREETING.len()])?;
        kept.push(stream);
    }
    println!("all clients are connected");
    loop {
        std::thread::park();
    }
}
