//! To which server each port routes, and when sessions end.

use std::time::Duration;

use howdah_core::BootInstant;
use howdah_proxy::PortKind;
use tokio::io::AsyncWriteExt;

use crate::mock::*;

#[tokio::test]
async fn writes_go_to_the_primary_and_reads_to_the_least_busy_standby() {
    let (a, b, c) = (
        server("n1", Behavior::Echo).await,
        server("n2", Behavior::Echo).await,
        server("n3", Behavior::Echo).await,
    );
    let (proxy, write, read) = proxy(without_affinity());
    proxy.update(&topology(1, &[("n1", a.address), ("n2", b.address), ("n3", c.address)]));
    let writer = accepted_client(write, "n1").await;
    let mut readers = Vec::new();
    let mut names = Vec::new();
    for _ in 0..4 {
        let mut reader = client(read).await;
        names.push(server_name(&mut reader).await);
        readers.push(reader);
    }
    names.sort();
    assert_eq!(names, ["n2", "n2", "n3", "n3"]);
    // Data of any number of chunks is forwarded unchanged.
    let data: Vec<u8> = (0..=255).cycle().take(300_000).collect();
    let text = message(b'd', &data);
    let (mut from, mut to) = writer.into_split();
    let sent = text.clone();
    let sending = tokio::spawn(async move {
        to.write_all(&sent).await.unwrap();
        to
    });
    let mut received = vec![0; text.len()];
    tokio::io::AsyncReadExt::read_exact(&mut from, &mut received).await.unwrap();
    assert_eq!(received, text);
    drop(sending.await.unwrap());
}

#[tokio::test]
async fn change_of_leader_resets_old_sessions() {
    let (a, b) = (server("n1", Behavior::Echo).await, server("n2", Behavior::Echo).await);
    let (proxy, write, _) = proxy(limits());
    proxy.update(&topology(1, &[("n1", a.address), ("n2", b.address)]));
    let mut old = accepted_client(write, "n1").await;
    assert!(!proxy.has_old_sessions());
    proxy.update(&topology(2, &[("n2", b.address), ("n1", a.address)]));
    let mut new = accepted_client(write, "n2").await;
    // The connection is reset, and not just closed, so that answers of the old primary that the proxy
    // has not sent yet are discarded: they may be invalid.
    let mut byte = [0];
    let ended = tokio::io::AsyncReadExt::read(&mut old, &mut byte).await;
    assert_eq!(ended.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    until("the end of old sessions", || !proxy.has_old_sessions()).await;
    // The same leader with a later epoch is treated as a new primary.
    proxy.update(&topology(3, &[("n2", b.address), ("n1", a.address)]));
    assert!(tokio::io::AsyncReadExt::read(&mut new, &mut byte).await.is_err());
    assert_eq!(proxy.status()[0].counts.reset, 2);
}

#[tokio::test]
async fn data_of_the_primary_is_not_forwarded_after_the_deadline() {
    let a = server("n1", Behavior::Echo).await;
    let (proxy, write, _) = proxy(limits());
    let mut present = topology(1, &[("n1", a.address)]);
    proxy.update(&present);
    let mut writer = accepted_client(write, "n1").await;
    // The lease is valid, so the session continues.
    writer.write_all(b"d\0\0\0\x04").await.unwrap();
    assert_eq!(read_bytes(&mut writer, 5).await, b"d\0\0\0\x04");
    present.leader.as_mut().unwrap().until = Some(BootInstant(howdah_os::clock::boot_now().0));
    proxy.update(&present);
    writer.write_all(b"d\0\0\0\x04").await.unwrap();
    assert_eq!(read_bytes(&mut writer, 5).await, b"");
    until("the counter", || proxy.status()[0].counts.reset == 1).await;
}

#[tokio::test]
async fn sessions_end_when_their_standby_becomes_the_primary_but_not_when_it_lags() {
    let (a, b) = (server("n1", Behavior::Echo).await, server("n2", Behavior::Echo).await);
    let (proxy, _, read) = proxy(limits());
    let mut present = topology(1, &[("n1", a.address), ("n2", b.address)]);
    proxy.update(&present);
    let mut reader = accepted_client(read, "n2").await;
    present.members[1].read_exclusion = Some(howdah_proxy::route::ReadExclusion::Behind);
    proxy.update(&present);
    reader.write_all(b"d\0\0\0\x04").await.unwrap();
    assert_eq!(read_bytes(&mut reader, 5).await, b"d\0\0\0\x04");
    proxy.update(&topology(2, &[("n2", b.address), ("n1", a.address)]));
    assert_eq!(read_bytes(&mut reader, 1).await, b"");
    accepted_client(read, "n1").await;
}

#[tokio::test]
async fn encrypted_sessions_are_forwarded_unchanged() {
    let a = server("n1", Behavior::Encrypt).await;
    let (proxy, write, _) = proxy(limits());
    proxy.update(&topology(1, &[("n1", a.address)]));
    let mut after_request = tokio::net::TcpStream::connect(write).await.unwrap();
    after_request.write_all(&SSL_REQUEST).await.unwrap();
    assert_eq!(read_bytes(&mut after_request, 1).await, b"S");
    // With PostgreSQL 17, a client can begin with a TLS record.
    let mut direct = tokio::net::TcpStream::connect(write).await.unwrap();
    direct.write_all(&[0x16, 3, 1, 0, 5]).await.unwrap();
    assert_eq!(read_bytes(&mut direct, 5).await, [0x16, 3, 1, 0, 5]);
    let data = message(b'Q', b"any bytes\0");
    for session in [&mut after_request, &mut direct] {
        session.write_all(&data).await.unwrap();
        assert_eq!(read_bytes(session, data.len()).await, data);
    }
}

#[tokio::test]
async fn a_session_continues_after_declined_encryption() {
    let a = server("n1", Behavior::Decline).await;
    let (proxy, write, _) = proxy(limits());
    proxy.update(&topology(1, &[("n1", a.address)]));
    let mut plain = tokio::net::TcpStream::connect(write).await.unwrap();
    plain.write_all(&SSL_REQUEST).await.unwrap();
    assert_eq!(read_bytes(&mut plain, 1).await, b"N");
    plain.write_all(&startup()).await.unwrap();
    assert_eq!(server_name(&mut plain).await, "n1");
}

#[tokio::test]
async fn sessions_end_after_idle_timeout_and_with_the_proxy() {
    let a = server("n1", Behavior::Echo).await;
    let limits =
        howdah_proxy::Limits { idle_timeout: Some(Duration::from_millis(200)), ..limits() };
    let (proxy, write, _) = proxy(limits);
    proxy.update(&topology(1, &[("n1", a.address)]));
    let mut idle = accepted_client(write, "n1").await;
    assert_eq!(read_bytes(&mut idle, 1).await, b"");
    let mut busy = accepted_client(write, "n1").await;
    proxy.drain(Duration::ZERO).await;
    assert_eq!(read_bytes(&mut busy, 1).await, b"");
    until("the port to be closed", || std::net::TcpStream::connect(write).is_err()).await;
}

#[tokio::test]
async fn renewed_lease_admits_new_sessions() {
    let a = server("n1", Behavior::Echo).await;
    let (proxy, write, _) = proxy(limits());
    let present = topology(1, &[("n1", a.address)]);
    proxy.update(&present);
    let mut first = accepted_client(write, "n1").await;
    proxy.update(&howdah_proxy::route::Topology { leader: None, ..present.clone() });
    assert_eq!(read_bytes(&mut first, 1).await, b"");
    proxy.update(&present);
    accepted_client(write, "n1").await;
}

#[tokio::test]
async fn any_port_prefers_members_of_the_same_zone() {
    let (a, b, c) = (
        server("n1", Behavior::Echo).await,
        server("n2", Behavior::Echo).await,
        server("n3", Behavior::Echo).await,
    );
    let free_port = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    let listen = [(PortKind::Any, free_port), (PortKind::Read, free_port)].into();
    let options = howdah_proxy::Options {
        listen,
        limits: without_affinity(),
        allowlist: Vec::new(),
        threads: 1,
    };
    let proxy = howdah_proxy::Proxy::open(&options).unwrap();
    let at =
        |kind| proxy.status().into_iter().find(|listener| listener.kind == kind).unwrap().address;
    let mut present = topology(1, &[("n1", a.address), ("n2", b.address), ("n3", c.address)]);
    present.zone = "b".into();
    present.members[2].zone = "b".into();
    proxy.update(&present);
    let mut clients = Vec::new();
    for kind in [PortKind::Any, PortKind::Read, PortKind::Read] {
        let mut client = client(at(kind)).await;
        assert_eq!(server_name(&mut client).await, "n3", "{kind:?}");
        clients.push(client);
    }
    present.members[2].serves = false;
    present.members[2].read_exclusion = Some(howdah_proxy::route::ReadExclusion::Down);
    proxy.update(&present);
    let mut names = Vec::new();
    for _ in 0..2 {
        let mut client = client(at(PortKind::Any)).await;
        names.push(server_name(&mut client).await);
        clients.push(client);
    }
    names.sort();
    assert_eq!(names, ["n1", "n2"]);
}
