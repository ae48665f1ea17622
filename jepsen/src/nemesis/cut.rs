//! Network faults: packets are dropped without an error.

use std::time::{Duration, Instant};

use anyhow::Result;
use howdah_tests::net::{Blackhole, Net};

use super::Nemesis;

/// How long a flapping link is down, and then up.
const FLAP_INTERVAL: Duration = Duration::from_millis(250);

/// First and last port of each kind. Members either use the same ports or consecutive ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    /// Traffic between agents.
    pub peers: (u16, u16),
    pub postgres: (u16, u16),
    /// Number of members.
    pub members: u16,
}

/// Cuts connections for `length`, and restores them.
///
/// # Errors
/// If the network cannot be changed.
pub(crate) async fn cut(
    fault: Nemesis,
    net: &Net,
    ports: &Ports,
    index: usize,
    length: Duration,
) -> Result<()> {
    let blocked = blocked_packets(fault, net, ports, index)?;
    if fault == Nemesis::Flapping {
        return flap(net, &blocked, length).await;
    }
    net.cut(&blocked)?;
    tokio::time::sleep(length).await;
    net.restore(&blocked)
}

pub(super) fn blocked_packets(
    fault: Nemesis,
    net: &Net,
    ports: &Ports,
    index: usize,
) -> Result<Blackhole> {
    let node = u16::try_from(index + 1)?;
    Ok(match fault {
        Nemesis::InboundCut => Blackhole::towards(net, node),
        Nemesis::OutboundCut => Blackhole::away_from(net, node),
        Nemesis::LinkCut => Blackhole::between(net, node, node % ports.members + 1),
        Nemesis::PeersCut => Blackhole::on_ports(net, node, ports.peers),
        Nemesis::BeatsCut => Blackhole::of_beats(net, node),
        Nemesis::PostgresCut => Blackhole::on_ports(net, node, ports.postgres),
        _ => Blackhole::of(net, node),
    })
}

async fn flap(net: &Net, blocked: &Blackhole, length: Duration) -> Result<()> {
    let end = Instant::now() + length;
    while Instant::now() < end {
        net.cut(blocked)?;
        tokio::time::sleep(FLAP_INTERVAL).await;
        net.restore(blocked)?;
        tokio::time::sleep(FLAP_INTERVAL).await;
    }
    Ok(())
}
