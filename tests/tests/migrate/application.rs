//! A client that writes wherever it can, and overrides a read-only default.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::PASSWORD;
use howdah_tests::{Cluster, wait_for};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio_postgres::{NoTls, SimpleQueryMessage};

use super::here;
use super::source::Source;

const WRITE: &str = "BEGIN READ WRITE; INSERT INTO orders (n) VALUES (1) RETURNING id; COMMIT";

#[derive(Clone)]
struct Ack {
    id: String,
    is_at_source: bool,
    began: Instant,
    ended: Instant,
}

pub struct Application {
    database: String,
    acks: Arc<Mutex<Vec<Ack>>>,
    _writers: JoinSet<()>,
}

async fn write(dsn: &str, is_at_source: bool, acks: &Mutex<Vec<Ack>>) -> Result<()> {
    let (client, connection) = tokio_postgres::connect(dsn, NoTls).await?;
    tokio::spawn(connection);
    loop {
        let began = Instant::now();
        for message in client.simple_query(WRITE).await? {
            if let SimpleQueryMessage::Row(row) = message {
                let id = row.get(0).context("no id")?.to_owned();
                acks.lock().await.push(Ack { id, is_at_source, began, ended: Instant::now() });
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

impl Application {
    /// One session tries the source all the time, and one each member.
    pub async fn start(cluster: &Cluster, source: &Source<'_>, database: &str) -> Result<Self> {
        let (acks, mut writers) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        let ports = cluster.members.iter().map(|member| (member.pg_port, false));
        for (port, is_at_source) in ports.chain([(source.server.port, true)]) {
            let dsn = format!(
                "host=127.0.0.1 port={port} user=tester password={PASSWORD} dbname={database}"
            );
            let acks = Arc::clone(&acks);
            writers.spawn(async move {
                while write(&dsn, is_at_source, &acks).await.is_err() {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            });
        }
        let application = Self { database: database.to_owned(), acks, _writers: writers };
        application.wait_for_writes(true).await.map(|()| application)
    }

    pub async fn wait_for_writes(&self, is_at_source: bool) -> Result<()> {
        let since = Instant::now();
        wait_for("writes of the application", || async {
            let acks = self.acks.lock().await;
            let count = acks
                .iter()
                .filter(|ack| ack.is_at_source == is_at_source && ack.began > since)
                .count();
            ensure!(count >= 10, "it has {count}");
            Ok(())
        })
        .await
    }

    /// No row is lost, no id is used twice, and the two sides have not written at the same time. Returns the pause.
    pub async fn check_moved(self, cluster: &Cluster) -> Result<Duration> {
        self.wait_for_writes(false).await?;
        let acks = self.acks.lock().await.clone();
        let rows = here(cluster, &self.database, "SELECT id FROM orders").await?;
        let (rows, mut seen) = (BTreeSet::from_iter(rows.lines()), BTreeSet::new());
        for Ack { id, .. } in &acks {
            ensure!(rows.contains(id.as_str()), "row {id} is lost");
            ensure!(seen.insert(id), "id {id} was used twice");
        }
        let last = acks.iter().rfind(|ack| ack.is_at_source).context("no write at the source")?;
        let first = acks.iter().find(|ack| !ack.is_at_source).context("no write here")?;
        ensure!(last.began < first.ended, "the source has accepted a write after the cluster");
        Ok(first.ended - last.ended)
    }
}
