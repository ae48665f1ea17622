//! Mock servers and clients, which implement as much of PostgreSQL's protocol as the proxy needs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use howdah_core::{BootInstant, Epoch};
use howdah_proxy::route::{Backend, Leader, ReadExclusion, Topology};
use howdah_proxy::{Limits, Options, PortKind, Proxy};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Longer than any step of these tests takes.
pub const LONG: Duration = Duration::from_secs(20);

/// How a server treats a client.
#[derive(Clone, Debug)]
pub enum Behavior {
    /// Accepts the client, sends the server's name, and returns all data.
    Echo,
    /// Sends this data and closes the connection. Accepts clients after `times` rejections.
    Refuse { data: Vec<u8>, times: usize },
    /// Accepts the client, and sends data continuously.
    Stream,
    /// Declines encryption, and then behaves like `Echo`.
    Decline,
    /// Accepts encryption if it is requested, and then returns all data.
    Encrypt,
}

/// A mock server, which accepts connections until dropped.
pub struct Server {
    pub address: SocketAddr,
    /// Number of accepted connections.
    pub connections: Arc<AtomicUsize>,
    /// Bytes that `Stream` has written.
    pub written: Arc<AtomicUsize>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut message = vec![kind];
    message.extend(u32::try_from(body.len() + 4).unwrap().to_be_bytes());
    message.extend(body);
    message
}

/// An ErrorResponse or NoticeResponse.
pub fn error_message(kind: u8, severity: &str, code: &str) -> Vec<u8> {
    message(kind, format!("S{severity}\0V{severity}\0C{code}\0Ma message\0\0").as_bytes())
}

/// A StartupMessage.
pub fn startup() -> Vec<u8> {
    let mut packet = 17u32.to_be_bytes().to_vec();
    packet.extend(0x0003_0000u32.to_be_bytes());
    packet.extend(b"user\0a\0\0\0");
    packet
}

pub const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// A server's answer to a successful login, with its name in a parameter.
pub fn greeting(name: &str) -> Vec<u8> {
    let parameter = message(b'S', format!("server\0{name}\0").as_bytes());
    [message(b'R', &[0; 4]), parameter, message(b'Z', b"I")].concat()
}

pub async fn server(name: &'static str, behavior: Behavior) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, connections) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let written = Arc::new(AtomicUsize::new(0));
    let (count, bytes) = (connections.clone(), written.clone());
    let task = tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let number = count.fetch_add(1, Ordering::SeqCst);
            tokio::spawn(serve(stream, name, behavior.clone(), number, bytes.clone()));
        }
    });
    Server { address, connections, written, task }
}

async fn serve(
    mut stream: TcpStream,
    name: &str,
    behavior: Behavior,
    number: usize,
    written: Arc<AtomicUsize>,
) -> std::io::Result<()> {
    if matches!(behavior, Behavior::Encrypt) {
        return encrypt(stream).await;
    }
    let mut packet = vec![0; 17];
    if matches!(behavior, Behavior::Decline) {
        stream.read_exact(&mut packet[..8]).await?;
        stream.write_all(b"N").await?;
    }
    stream.read_exact(&mut packet).await?;
    match &behavior {
        Behavior::Refuse { data, times } if number < *times => {
            return stream.write_all(data).await;
        }
        _ => stream.write_all(&greeting(name)).await?,
    }
    let mut buffer = vec![0; 4096];
    loop {
        if matches!(behavior, Behavior::Stream) {
            written.fetch_add(stream.write(&message(b'D', &[7; 4000])).await?, Ordering::SeqCst);
            continue;
        }
        let read = stream.read(&mut buffer).await?;
        if read == 0 {
            return Ok(());
        }
        stream.write_all(&buffer[..read]).await?;
    }
}

async fn encrypt(mut stream: TcpStream) -> std::io::Result<()> {
    let mut buffer = vec![0; 4096];
    let read = stream.read(&mut buffer).await?;
    match buffer[..read] == SSL_REQUEST {
        true => stream.write_all(b"S").await?,
        false => stream.write_all(&buffer[..read]).await?,
    }
    loop {
        match stream.read(&mut buffer).await? {
            0 => return Ok(()),
            read => stream.write_all(&buffer[..read]).await?,
        }
    }
}

/// A client that has sent its startup packet.
pub async fn client(proxy: SocketAddr) -> TcpStream {
    client_from(1, proxy).await
}

/// Like [`client`], from the address 127.0.0.`host`.
pub async fn client_from(host: u8, proxy: SocketAddr) -> TcpStream {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    if host != 1 {
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    }
    let mut stream = socket.connect(proxy).await.unwrap();
    stream.write_all(&startup()).await.unwrap();
    stream
}

/// A client that this server has accepted.
pub async fn accepted_client(proxy: SocketAddr, server: &str) -> TcpStream {
    let mut stream = client(proxy).await;
    assert_eq!(server_name(&mut stream).await, server);
    stream
}

/// Reads until there are at least `bytes` bytes, or the connection ends.
pub async fn read_bytes(stream: &mut TcpStream, bytes: usize) -> Vec<u8> {
    let mut received = Vec::new();
    while received.len() < bytes {
        match tokio::time::timeout(LONG, stream.read_buf(&mut received)).await {
            Ok(Ok(0) | Err(_)) => break,
            Ok(Ok(_)) => {}
            Err(_) => panic!("timed out after {received:?}"),
        }
    }
    received
}

/// The name of the server that has accepted the client.
pub async fn server_name(stream: &mut TcpStream) -> String {
    let received = read_bytes(stream, greeting("n1").len()).await;
    let text = String::from_utf8_lossy(&received).into_owned();
    let name = text.split('\0').skip_while(|part| !part.ends_with("server")).nth(1);
    name.unwrap_or_else(|| panic!("no greeting: {text:?}")).to_owned()
}

/// A cluster in which the first member is the leader, and the others are standbys.
pub fn topology(epoch: u64, members: &[(&str, SocketAddr)]) -> Topology {
    let leader = members.first().map(|(name, address)| Leader {
        name: (*name).into(),
        address: address.to_string(),
        epoch: Epoch(epoch),
        until: Some(BootInstant(howdah_os::clock::boot_now().0 + 60_000_000_000)),
        open: true,
        ..Leader::default()
    });
    let backends = members.iter().enumerate().map(|(index, (name, address))| Backend {
        name: (*name).into(),
        address: address.to_string(),
        serves: true,
        read_exclusion: (index == 0).then_some(ReadExclusion::Leads),
        ..Backend::default()
    });
    Topology {
        leader,
        why_none: "an election is open for epoch 9".into(),
        members: backends.collect(),
        ..Topology::default()
    }
}

pub fn limits() -> Limits {
    Limits {
        hold_timeout: LONG,
        hold_limit: 1000,
        max_connections: 1000,
        idle_timeout: None,
        accept_proxy_protocol: false,
        send_proxy_protocol: false,
        read_affinity: true,
    }
}

pub fn without_affinity() -> Limits {
    Limits { read_affinity: false, ..limits() }
}

/// A proxy with a read-write port and a read-only port. Returns their addresses.
pub fn proxy(limits: Limits) -> (Proxy, SocketAddr, SocketAddr) {
    let free_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let listen = BTreeMap::from([(PortKind::Write, free_port), (PortKind::Read, free_port)]);
    let proxy =
        Proxy::open(&Options { listen, limits, allowlist: Vec::new(), threads: 2 }).unwrap();
    let at =
        |kind| proxy.status().into_iter().find(|listener| listener.kind == kind).unwrap().address;
    let (write, read) = (at(PortKind::Write), at(PortKind::Read));
    (proxy, write, read)
}

/// Waits until `condition` is true.
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + LONG;
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Reads until the connection ends. The data must begin with an ErrorResponse. Returns its SQLSTATE
/// and detail.
pub async fn read_error(stream: &mut TcpStream) -> (String, String) {
    let received = read_bytes(stream, usize::MAX).await;
    assert_eq!(received.first(), Some(&b'E'), "{}", String::from_utf8_lossy(&received));
    let field = |kind| {
        let field = howdah_proxy::error_response::field(&received[5..], kind).unwrap_or_default();
        String::from_utf8_lossy(field).into_owned()
    };
    (field(b'C'), field(b'D'))
}
