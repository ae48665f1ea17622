//! A distance between two groups of nodes. Not every kernel has netem, so the router sends these packets through a TUN device,
//! and two threads return them late.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use crate::net::{self, Net, ip};

const DEVICE: &str = "slow";
const MAX_PACKET_BYTES: usize = 2048;

/// The round trip of a link.
#[derive(Clone)]
pub struct Distance(Arc<Mutex<Duration>>);

impl Distance {
    pub fn set(&self, round_trip: Duration) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = round_trip;
    }

    fn one_way(&self) -> Duration {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) / 2
    }
}

/// Delays all packets between the two groups, until the network is removed.
pub fn delay(net: &Net, groups: [&[u16]; 2], round_trip: Duration) -> Result<Distance> {
    let router = net.router();
    let open = || net::enter(&router).and_then(|()| open_device());
    let mut device = thread::scope(|scope| scope.spawn(open).join())
        .map_err(|_| anyhow!("the thread has panicked"))??;
    let unfiltered = format!("net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.{DEVICE}.rp_filter=0");
    ip(&format!("netns exec {router} sysctl -qw {unfiltered}"))?;
    ip(&format!("-n {router} link set {DEVICE} txqueuelen 10000 up"))?;
    ip(&format!("-n {router} route add default dev {DEVICE} table 77"))?;
    for (senders, receivers) in [(groups[0], groups[1]), (groups[1], groups[0])] {
        for (from, to) in
            senders.iter().flat_map(|from| receivers.iter().map(move |to| (*from, *to)))
        {
            ip(&format!(
                "-n {router} rule add iif {}o to {} table 77 pref 20",
                net.name(from),
                net.address(to)
            ))?;
        }
    }
    let (mut output, (queue, packets)) =
        (device.try_clone()?, mpsc::channel::<(Instant, Vec<u8>)>());
    let distance = Distance(Arc::new(Mutex::new(round_trip)));
    let link = distance.clone();
    thread::spawn(move || {
        let mut packet = [0; MAX_PACKET_BYTES];
        while let Ok(length) = device.read(&mut packet) {
            _ = queue.send((Instant::now() + link.one_way(), packet[..length].to_vec()));
        }
    });
    thread::spawn(move || {
        for (due, packet) in packets {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            _ = output.write(&packet);
        }
    });
    Ok(distance)
}

/// Creates the device in the namespace of the calling thread.
#[allow(unsafe_code)]
fn open_device() -> Result<File> {
    let file = OpenOptions::new().read(true).write(true).open("/dev/net/tun")?;
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    let flags = i16::try_from(libc::IFF_TUN | libc::IFF_NO_PI)?;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the buffer has the size of the structure that this request reads and writes.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    ensure!(result == 0, "cannot create a TUN device: {}", std::io::Error::last_os_error());
    Ok(file)
}
