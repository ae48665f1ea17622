//! Evidence that the guard and the PostgreSQL of another member have ended (rule F6): their machine refuses packets for
//! both ports. Silence proves nothing.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use howdah_core::Member;
use howdah_rpc::lookup::Lookup;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

/// The processes of a member do not end at the same moment, so the checks are repeated for this time.
const LIMIT: Duration = Duration::from_millis(300);
const PAUSE: Duration = Duration::from_millis(10);

pub(super) async fn has_ended(member: &Member) -> bool {
    let check = async {
        // The guard comes first, because each connection to a running PostgreSQL starts a process.
        for address in Lookup::new(&member.control_address).addresses(LIMIT).await? {
            until_udp_is_refused(address).await?;
        }
        for address in Lookup::new(&member.postgres_address).addresses(LIMIT).await? {
            until_tcp_is_refused(address).await?;
        }
        io::Result::Ok(())
    };
    matches!(timeout(LIMIT, check).await, Ok(Ok(())))
}

/// A guard ignores these datagrams. Without it, the kernel reports that the port is unreachable.
async fn until_udp_is_refused(address: SocketAddr) -> io::Result<()> {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(address).await?;
    let exchange = async || {
        socket.send(&[0]).await?;
        timeout(PAUSE, socket.recv(&mut [0])).await.unwrap_or(Ok(0))
    };
    loop {
        if let Err(error) = exchange().await {
            return expect_refusal(error);
        }
    }
}

async fn until_tcp_is_refused(address: SocketAddr) -> io::Result<()> {
    loop {
        match TcpStream::connect(address).await {
            // The socket was closed while this connection was waiting to be accepted.
            Err(error) if error.kind() != ErrorKind::ConnectionReset => {
                return expect_refusal(error);
            }
            _ => sleep(PAUSE).await,
        }
    }
}

fn expect_refusal(error: io::Error) -> io::Result<()> {
    if error.kind() == ErrorKind::ConnectionRefused { Ok(()) } else { Err(error) }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn both_ports_must_be_closed() -> io::Result<()> {
        for (guard_runs, postgres_runs) in
            [(true, true), (true, false), (false, true), (false, false)]
        {
            let guard = UdpSocket::bind("127.0.44.1:0").await?;
            let postgres = TcpListener::bind("127.0.44.1:0").await?;
            let member = Member {
                control_address: guard.local_addr()?.to_string(),
                postgres_address: postgres.local_addr()?.to_string(),
                ..Member::default()
            };
            let _open = (guard_runs.then_some(guard), postgres_runs.then_some(postgres));
            assert_eq!(has_ended(&member).await, !guard_runs && !postgres_runs);
        }
        Ok(())
    }
}
