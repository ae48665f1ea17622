//! Finds the servers that this proxy could not use. A port that is closed to it would otherwise show only after a failover.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use howdah_core::MemberName;
use howdah_core::status::ProxySelfReport;
use howdah_core::text::Diagnostic;
use howdah_node::clock;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::answers::Answers;

const TICK: Duration = Duration::from_secs(2);
/// PostgreSQL starts a process for each attempt of each proxy, so a port that was open is tried only this often.
const INTERVAL: Duration = Duration::from_secs(25);
/// Within this time, TCP sends its first packet twice.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// The members need a moment to notice that one of them has failed.
const PATIENCE: Duration = Duration::from_secs(6);

async fn try_port(address: &str) -> Result<(), String> {
    match timeout(CONNECT_LIMIT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(why)) => Err(format!("{address}: {why}")),
        Err(_) => Err(format!("{address}: no answer")),
    }
}

/// Never returns.
pub(super) async fn watch(
    answers: watch::Receiver<Answers>,
    report: &watch::Sender<ProxySelfReport>,
) {
    let (mut opened, mut failing) = (BTreeMap::<String, Instant>::new(), BTreeMap::new());
    loop {
        sleep(TICK).await;
        let servers = answers.borrow().serving(clock::boot());
        opened.retain(|_, at| at.elapsed() < INTERVAL);
        let due =
            Vec::from_iter(servers.iter().filter(|(_, address)| !opened.contains_key(address)));
        let results = join_all(due.iter().map(|(_, address)| try_port(address))).await;
        let mut causes = answers.borrow().silent_agents(clock::boot());
        for ((name, address), result) in due.into_iter().zip(results) {
            match result {
                Ok(()) => drop(opened.insert(address.clone(), Instant::now())),
                Err(why) => drop(causes.insert(name.clone(), why)),
            }
        }
        // The first cause stays, because two errors can alternate.
        failing.retain(|name: &MemberName, _| causes.contains_key(name));
        for (name, cause) in causes {
            failing.entry(name).or_insert((Instant::now(), Diagnostic(cause)));
        }
        let lasting = failing.iter().filter(|(_, (since, _))| since.elapsed() >= PATIENCE);
        let unreached =
            BTreeMap::from_iter(lasting.map(|(name, (_, cause))| (name.clone(), cause.clone())));
        report.send_if_modified(|report| {
            for (name, cause) in
                unreached.iter().filter(|(name, _)| !report.unreached.contains_key(name))
            {
                tracing::warn!(
                    "this proxy cannot reach {name} ({cause}), although that member serves clients"
                );
            }
            std::mem::replace(&mut report.unreached, unreached.clone()) != unreached
        });
    }
}
