//! Finds free ports for the members of the demo.
//!
//! A member does not listen before it has started, or while it is down, so another demo would find its ports free. Each demo
//! therefore reserves its ports with sockets in Linux's abstract namespace, which the kernel removes when the demo ends.

use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::failure::Failure;

/// How many ports of each range are tried.
const RANGE: u16 = 400;

/// The ports of one demo. They stay reserved until this value is dropped.
#[derive(Default)]
pub(super) struct Ports {
    taken: Vec<u16>,
    reservations: Vec<UnixDatagram>,
}

impl Ports {
    /// Returns the next free port of the range that begins with `first`.
    pub(super) fn next(&mut self, first: u16) -> Result<u16, Failure> {
        for port in first..first.saturating_add(RANGE) {
            if self.taken.contains(&port) || TcpListener::bind(("127.0.0.1", port)).is_err() {
                continue;
            }
            match reserve(port) {
                Ok(socket) => self.reservations.push(socket),
                Err(why) if why.kind() == ErrorKind::AddrInUse => continue,
                // A sandbox can forbid such sockets, and a single demo does not need them.
                Err(_) => {}
            }
            self.taken.push(port);
            return Ok(port);
        }
        Err(Failure::Error(format!(
            "no free port from {first} on; stop the programs that use these ports"
        )))
    }
}

fn reserve(port: u16) -> io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("howdah-demo-port-{port}"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_in_use_and_those_of_another_demo_are_skipped() {
        let in_use = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = in_use.local_addr().unwrap().port();
        let mut ports = Ports::default();
        let first = ports.next(port).unwrap();
        assert!(first > port);
        assert!(ports.next(first).unwrap() > first, "one port was handed out twice");
        let of_other_demo = Ports::default().next(first).unwrap();
        assert!(!ports.taken.contains(&of_other_demo), "two demos have port {of_other_demo}");
    }
}
