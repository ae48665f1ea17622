//! Counts the errors that clients behind PgBouncer get in a switchover and a rolling restart.

use std::any::Any;
use std::time::Instant;

use anyhow::{Result, ensure};
use howdah_tests::net::Net;
use howdah_tests::{Pgbouncer, wait_up_to};

use crate::client::{Client, Work};
use crate::system::{LIMIT, System};

const CLIENTS: usize = 10;

pub trait Maintained: System {
    /// Starts PgBouncer on the application's machine, and the proxy behind it.
    async fn start_pgbouncer(&self) -> Result<(Pgbouncer, Box<dyn Any>)>;

    /// Restarts the standbys, and then switches over.
    async fn restart_all(&self, primary: usize) -> Result<()>;
}

/// Needs a thread of its own, which enters the network of the clients.
#[tokio::main(flavor = "current_thread")]
pub async fn errors<S: Maintained>() -> Result<i64> {
    let net = Net::new(3)?;
    let system = Box::pin(S::start(&net)).await?;
    let (pgbouncer, _proxy) = system.start_pgbouncer().await?;
    let start = |_| {
        Client::start(net.name(Net::CLIENTS), ("127.0.0.1".to_owned(), pgbouncer.port), Work::Write)
    };
    let clients: Vec<Client> = (0..CLIENTS).map(start).collect();
    let errors = || clients.iter().map(Client::errors).sum::<i64>();
    let primary = until_all_write(&system, &clients).await?;
    let before = errors();
    system.switch_over(primary, (primary + 1) % 3).await?;
    system.restart_all(until_all_write(&system, &clients).await?).await?;
    until_all_write(&system, &clients).await?;
    system.cluster().passed();
    Ok(errors() - before)
}

/// Returns the primary.
async fn until_all_write(system: &impl System, clients: &[Client]) -> Result<usize> {
    let (primary, since) = (system.wait_until_healthy().await?, Instant::now());
    wait_up_to("all clients write", LIMIT, || async {
        ensure!(clients.iter().all(|client| {
            client.answers().iter().nth_back(100).is_some_and(|it| it.received > since)
        }));
        Ok(primary)
    })
    .await
}
