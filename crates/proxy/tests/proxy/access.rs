//! What depends on the client's address, and what lets a client continue with another member.

use howdah_proxy::route::{ReadExclusion, Topology};
use howdah_proxy::{Limits, Network};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::mock::*;

#[tokio::test]
async fn a_client_stays_on_its_standby_and_other_clients_are_spread() {
    let (b, c) = (server("n2", Behavior::Echo).await, server("n3", Behavior::Echo).await);
    let (proxy, _, read) = proxy(limits());
    let mut present = topology(1, &[("n1", b.address), ("n2", b.address), ("n3", c.address)]);
    proxy.update(&present);
    let mut first = client(read).await;
    let own = server_name(&mut first).await;
    let _worker = accepted_client(read, &own).await;
    let mut other = client_from(2, read).await;
    let other_standby = server_name(&mut other).await;
    assert_ne!(other_standby, own);
    // The dump itself can hold back the replay before its workers have connected.
    let index = present.members.iter().position(|it| it.name.0 == own).unwrap();
    present.members[index].read_exclusion = Some(ReadExclusion::Behind);
    proxy.update(&present);
    let _worker = accepted_client(read, &own).await;
    assert_eq!(server_name(&mut client_from(3, read).await).await, other_standby);
    present.members[index].read_exclusion = Some(ReadExclusion::Tagged);
    proxy.update(&present);
    accepted_client(read, &other_standby).await;
}

#[tokio::test]
async fn only_permitted_networks_reach_a_server() {
    let a = server("n1", Behavior::Echo).await;
    let (proxy, write, _) = proxy(Limits { max_connections: 1, ..limits() });
    proxy.update(&topology(1, &[("n1", a.address)]));
    proxy.set_allowlist(&[Network::parse("127.0.0.2/31").unwrap()]);
    assert_eq!(read_error(&mut client(write).await).await.0, "28000");
    // This one uses none of the connections.
    let _stranger = TcpStream::connect(write).await.unwrap();
    let mut permitted = client_from(3, write).await;
    assert_eq!(server_name(&mut permitted).await, "n1");
    assert_eq!(a.connections.load(std::sync::atomic::Ordering::SeqCst), 1);
    let [session] = &proxy.sessions()[..] else { panic!("{:?}", proxy.sessions()) };
    assert_eq!((session.client, session.server.as_str()), (permitted.local_addr().unwrap(), "n1"));
}

#[tokio::test]
async fn a_proxy_header_neither_hides_nor_forges_a_permitted_address() {
    let a = server("n1", Behavior::Echo).await;
    let (proxy, write, _) = proxy(Limits { accept_proxy_protocol: true, ..limits() });
    proxy.update(&topology(1, &[("n1", a.address)]));
    for (allowlist, is_served) in
        [("127.0.0.1", false), ("10.0.0.7", false), ("127.0.0.1 10.0.0.7", true)]
    {
        proxy.set_allowlist(&allowlist.split(' ').filter_map(Network::parse).collect::<Vec<_>>());
        let mut client = TcpStream::connect(write).await.unwrap();
        let header = b"PROXY TCP4 10.0.0.7 10.0.0.1 40000 5000\r\n";
        client.write_all(&[header, &startup()[..]].concat()).await.unwrap();
        assert_eq!(read_bytes(&mut client, 1).await[0] == b'R', is_served, "{allowlist}");
    }
}

#[tokio::test]
async fn a_member_that_is_cut_off_holds_only_clients_that_could_not_read_its_error() {
    let (proxy, write, _) = proxy(Limits { hold_timeout: LONG * 10, ..limits() });
    proxy.update(&topology(1, &[]));
    let (mut plain, mut encrypted) =
        (client(write).await, TcpStream::connect(write).await.unwrap());
    encrypted.write_all(&SSL_REQUEST).await.unwrap();
    until("two waiting connections", || proxy.status()[0].waiting == 2).await;
    proxy.update(&Topology { is_cut_off: true, ..topology(1, &[]) });
    assert_eq!(read_error(&mut plain).await.0, "57P03");
    let a = server("n1", Behavior::Encrypt).await;
    proxy.update(&topology(1, &[("n1", a.address)]));
    assert_eq!(read_bytes(&mut encrypted, 1).await, b"S");
}

#[tokio::test]
async fn a_login_does_not_wait_for_a_suspended_primary() {
    let (suspended, b) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), server("n2", Behavior::Echo).await);
    let (proxy, write, _) = proxy(Limits { hold_timeout: LONG / 2, ..limits() });
    proxy.update(&topology(1, &[("n1", suspended.local_addr().unwrap())]));
    let mut client = client(write).await;
    let (mut connection, _) = suspended.accept().await.unwrap();
    read_bytes(&mut connection, 1).await;
    proxy.update(&topology(2, &[("n2", b.address)]));
    assert_eq!(server_name(&mut client).await, "n2");
}

#[tokio::test]
async fn sessions_end_with_the_machine_of_a_standby_but_not_with_its_agent() {
    let (b, c) = (server("n2", Behavior::Echo).await, server("n3", Behavior::Echo).await);
    let (proxy, _, read) = proxy(without_affinity());
    let mut present = topology(1, &[("n1", b.address), ("n2", b.address), ("n3", c.address)]);
    proxy.update(&present);
    let mut sessions = std::collections::BTreeMap::new();
    for _ in 0..2 {
        let mut session = client(read).await;
        sessions.insert(server_name(&mut session).await, session);
    }
    // The kernel ignores further connections while the queue of a port is full.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let silent = socket.listen(0).unwrap();
    let _queued = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
    present.members[1].address = silent.local_addr().unwrap().to_string();
    for standby in &mut present.members[1..] {
        (standby.serves, standby.read_exclusion) = (false, Some(ReadExclusion::Down));
    }
    proxy.update(&present);
    assert_eq!(read_bytes(sessions.get_mut("n2").unwrap(), 1).await, b"");
    let running = sessions.get_mut("n3").unwrap();
    running.write_all(b"d\0\0\0\x04").await.unwrap();
    assert_eq!(read_bytes(running, 5).await, b"d\0\0\0\x04");
}
