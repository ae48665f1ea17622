//! Invalid requests, slow clients, cancel requests and PROXY headers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_proxy::Limits;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::mock::*;

#[tokio::test]
async fn invalid_packets_get_an_error_and_reach_no_server() {
    let a = server("n1", Behavior::Echo).await;
    let (proxy, write, _) = proxy(limits());
    proxy.update(&topology(1, &[("n1", a.address)]));
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"SSH-2.0-x\r\n", &[0, 0, 0, 1, 0, 0, 0, 0]] {
        let mut stream = TcpStream::connect(write).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        assert_eq!(read_error(&mut stream).await.0, "08P01");
    }
    // A mere check of the port reaches no server.
    drop(TcpStream::connect(write).await.unwrap());
    until("the end of all connections", || proxy.status()[0].connections == 0).await;
    assert_eq!(a.connections.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn slow_client_slows_down_only_its_own_session() {
    let a = server("n1", Behavior::Stream).await;
    let (proxy, write, _) = proxy(limits());
    proxy.update(&topology(1, &[("n1", a.address)]));
    let _slow = client(write).await;
    // The server can write until the kernel's buffers and one chunk in the proxy are full.
    let mut before = usize::MAX;
    let mut same = 0;
    until("the server to be blocked", || {
        let now = a.written.load(Ordering::SeqCst);
        same = if now == before { same + 1 } else { 0 };
        before = now;
        now > 0 && same > 40
    })
    .await;
    // Each of the two connections has a buffer at both ends, whose largest size depends on the kernel.
    let largest = |name: &str| -> usize {
        let sizes = std::fs::read_to_string(format!("/proc/sys/net/ipv4/{name}")).unwrap();
        sizes.split_whitespace().next_back().unwrap().parse().unwrap()
    };
    let limit = 2 * (largest("tcp_rmem") + largest("tcp_wmem")) + (1 << 20);
    assert!(before < limit, "{before} bytes are buffered");
    let mut quick = client(write).await;
    assert!(read_bytes(&mut quick, 1_000_000).await.len() >= 1_000_000);
}

#[tokio::test]
async fn cancel_requests_are_forwarded_unchanged() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, write, _) = proxy(limits());
    let mut present = topology(1, &[("n1", listener.local_addr().unwrap())]);
    // The length of the secret key depends on the version of the protocol.
    for (key_length, handing_over) in [(4, false), (32, true)] {
        present.leader.as_mut().unwrap().handing_over = handing_over;
        proxy.update(&present);
        let mut request = (12 + key_length as u32).to_be_bytes().to_vec();
        request.extend(80_877_102u32.to_be_bytes());
        request.extend(vec![9; 4 + key_length]);
        let mut client = TcpStream::connect(write).await.unwrap();
        client.write_all(&request).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        assert_eq!(read_bytes(&mut server, request.len()).await, request);
        drop(server);
        assert_eq!(read_bytes(&mut client, 1).await, b"");
    }
    assert_eq!(proxy.status()[0].counts.cancels, 2);
}

#[tokio::test]
async fn proxy_headers_are_required_and_sent_if_configured() {
    let limits = Limits { accept_proxy_protocol: true, send_proxy_protocol: true, ..limits() };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, write, _) = proxy(limits);
    proxy.update(&topology(1, &[("n1", listener.local_addr().unwrap())]));
    proxy.set_rules("n1".into(), howdah_proxy::ServerRules::default());
    let mut without = client(write).await;
    assert_eq!(read_bytes(&mut without, 1).await, b"");
    let mut with = TcpStream::connect(write).await.unwrap();
    with.write_all(b"PROXY TCP4 10.0.0.7 10.0.0.1 40000 5000\r\n").await.unwrap();
    with.write_all(&startup()).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    // A PROXY header of version 2 has 28 bytes for IPv4.
    let received = read_bytes(&mut server, 28 + startup().len()).await;
    assert_eq!(&received[..12], b"\r\n\r\n\0\r\nQUIT\n");
    assert_eq!(&received[16..20], [10, 0, 0, 7]);
    assert_eq!(&received[28..], startup());
}

#[tokio::test]
async fn closed_connections_free_all_descriptors() {
    let a = server("n1", Behavior::Echo).await;
    let (proxy, write, _) = proxy(limits());
    proxy.update(&topology(1, &[("n1", a.address)]));
    let open_files = || std::fs::read_dir("/proc/self/fd").unwrap().count();
    let before = open_files();
    let count: usize = std::env::var("SOAK").map_or(3000, |count| count.parse().unwrap());
    for number in 0..count {
        let mut stream = client(write).await;
        // The client disconnects at the end of each iteration.
        match number % 4 {
            // It has logged in.
            1 => assert_eq!(server_name(&mut stream).await, "n1"),
            // It resets the connection.
            2 => {
                let socket = socket2::SockRef::from(&stream);
                socket.set_linger(Some(Duration::ZERO)).unwrap();
            }
            // The new epoch resets all sessions.
            3 if number % 100 == 3 => {
                proxy.update(&topology(number as u64, &[("n1", a.address)]));
            }
            _ => {}
        }
    }
    // The last clients have waited for no answer, so their connections can still be in the kernel's queue.
    until("all connections to be accepted", || proxy.status()[0].counts.accepted == count as u64)
        .await;
    until("the end of all connections", || proxy.status()[0].connections == 0).await;
    until("all descriptors to be closed", || open_files() <= before + 5).await;
    assert_eq!((proxy.status()[0].sessions, proxy.has_old_sessions()), (0, false));
}
