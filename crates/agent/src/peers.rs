//! Receives the status of the other members.
//!
//! There is one stream to each other member in the replicated state. A stream that breaks is opened
//! again; until then, the last status of that member remains stored and becomes older.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_consensus::{Applied, Node};
use howdah_core::{MemberName, Timings};
use howdah_rpc::peer::WatchRequest;
use howdah_rpc::peer::peer_client::PeerClient;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::clock;
use crate::peer_status::PeerStatusStore;

#[derive(Clone)]
pub struct PeerWatcher {
    /// The name of the cluster.
    pub scope: String,
    pub me: MemberName,
    pub timings: Timings,
    /// Provides the connections to the other members.
    pub node: Arc<Node>,
    pub peers: Arc<PeerStatusStore>,
}

impl PeerWatcher {
    /// Runs until the sender of `applied` is dropped.
    pub async fn run(self, mut applied: watch::Receiver<Applied>) {
        let mut streams: BTreeMap<MemberName, (String, JoinHandle<()>)> = BTreeMap::new();
        loop {
            let state = applied.borrow_and_update().state.clone();
            streams.retain(|name, (address, task)| {
                let member = state.members.get(name);
                let same = member.is_some_and(|member| member.control_address == *address);
                if !same {
                    task.abort();
                }
                same
            });
            for (name, member) in state.members.iter().filter(|(name, _)| **name != self.me) {
                if !streams.contains_key(name) {
                    let address = member.control_address.clone();
                    let task = tokio::spawn(self.clone().watch(name.clone(), address.clone()));
                    streams.insert(name.clone(), (address, task));
                }
            }
            if applied.changed().await.is_err() {
                break;
            }
        }
        for (_, task) in streams.into_values() {
            task.abort();
        }
    }

    async fn watch(self, name: MemberName, address: String) {
        let Ok(channel) = self.node.channel(&address) else {
            tracing::warn!(member = %name, address, "cannot connect: invalid gRPC address");
            return;
        };
        let mut client = PeerClient::new(channel);
        loop {
            // A member sends each change immediately, and an unchanged status at this interval to show
            // that it is alive. Decisions use a status for twice as long (`PeerView::is_recent`). A new
            // member learns the cluster's ttl only when it has joined.
            let timings = self.node.applied().borrow().state.timings().unwrap_or(self.timings);
            let every = timings.ttl / 5;
            let request = WatchRequest {
                scope: self.scope.clone(),
                member: self.me.0.clone(),
                every_ms: u32::try_from(every.as_millis()).unwrap_or(u32::MAX),
            };
            let opened = tokio::time::timeout(every, client.watch(request)).await;
            if let Ok(Ok(answer)) = opened {
                let (mut stream, mut applied) = (answer.into_inner(), self.node.applied());
                let receiving = async {
                    // If no message arrives for this long, the stream is broken, even if TCP has not
                    // detected this.
                    while let Ok(Ok(Some(status))) =
                        tokio::time::timeout(every * 5, stream.message()).await
                    {
                        if status.member == name.0 {
                            self.peers.record(name.clone(), status, clock::boot());
                        }
                    }
                };
                tokio::select! {
                    () = receiving => {}
                    Ok(_) = applied.wait_for(|it| it.state.timings().is_some_and(|now| now.ttl != timings.ttl)) => {}
                }
            }
            tokio::time::sleep(Duration::from_millis(50).max(self.timings.heartbeat)).await;
        }
    }
}
