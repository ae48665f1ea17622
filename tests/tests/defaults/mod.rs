//! A cluster whose files have no optional key loses and opens nothing that a user has not given up in writing.

mod access;
mod commits;
mod logical;
mod planned_work;
mod through_proxy;

use anyhow::Result;
use howdah_tests::Cluster;
use nix::sys::signal::Signal;

/// Sends the signal to the WAL receivers of all standbys. While they are stopped, no commit is confirmed.
fn signal_receivers(cluster: &Cluster, leader: usize, signal: Signal) -> Result<()> {
    let standbys = cluster.members.iter().enumerate().filter(|(index, _)| *index != leader);
    standbys.into_iter().try_for_each(|(_, member)| member.signal(member.walreceiver()?, signal))
}
