//! Lets systemd keep the ports open while the proxy restarts, so that new clients wait instead of being refused.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd as _;

use howdah_proxy::{OpenError, Options, Proxy};
use listenfd::ListenFd;
use sd_notify::NotifyState;

/// A name cannot contain a colon.
fn name(address: SocketAddr) -> String {
    address.to_string().replace(':', "_")
}

/// Without systemd, or with another unit, the ports only close for the moment of a restart.
fn tell_systemd(told: io::Result<()>) {
    if let Err(why) = told {
        tracing::debug!(%why, "systemd does not keep the ports");
    }
}

/// The sockets of the previous process. Those that the configuration no longer has are closed.
fn inherited(options: &Options) -> Vec<(SocketAddr, TcpListener)> {
    let (mut passed, mut kept) = (ListenFd::from_env(), Vec::new());
    for index in 0..passed.len() {
        let Ok(Some(socket)) = passed.take_tcp_listener(index) else { continue };
        let Ok(address) = socket.local_addr() else { continue };
        if options.listen.iter().any(|(_, wanted)| *wanted == address) {
            kept.push((address, socket));
        } else {
            tell_systemd(sd_notify::notify(&[
                NotifyState::FdStoreRemove,
                NotifyState::FdName(&name(address)),
            ]));
        }
    }
    kept
}

pub(super) fn open(options: &Options) -> Result<Proxy, OpenError> {
    let mut inherited = inherited(options);
    Proxy::open_with(options, |address| {
        if let Some((_, socket)) = inherited.extract_if(.., |(kept, _)| *kept == address).next() {
            return Ok(socket);
        }
        let socket = howdah_proxy::bind(address)?;
        let store = [NotifyState::FdStore, NotifyState::FdName(&name(address))];
        tell_systemd(sd_notify::notify_with_fds(&store, &[socket.as_fd()]));
        Ok(socket)
    })
}
