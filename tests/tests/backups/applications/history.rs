//! A cluster, what its application does, and the states that it has had.

use anyhow::{Context, Result};
use howdah_core::Lsn;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, Disks, backups};

use super::interrupted;
use super::state::Server;
use crate::backups::random::options_for;
use crate::backups::{location, sql, start};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Rows,
    Ddl,
    Index,
    VacuumFull,
    Truncate,
    DropDatabase,
    /// With one member, a tablespace is created, used and dropped. Two members on one machine cannot have any, and switch over.
    TablespaceOrLeader,
    Prepare,
    ClockJump,
    Backup,
    InterruptedBackup,
}

const CHANGES: [Change; 11] = [
    Change::Rows,
    Change::Ddl,
    Change::Index,
    Change::VacuumFull,
    Change::Truncate,
    Change::DropDatabase,
    Change::TablespaceOrLeader,
    Change::Prepare,
    Change::ClockJump,
    Change::Backup,
    Change::InterruptedBackup,
];

#[derive(Clone)]
pub(super) struct Moment {
    pub time: String,
    /// Within the record of the restore point.
    pub lsn: Lsn,
    pub name: String,
    /// The newest backup, which a restore point needs.
    pub backup: String,
    pub state: String,
    /// No restore has removed it from the present history.
    pub is_present: bool,
}

pub(super) struct History {
    seed: u64,
    pub cluster: Cluster,
    disks: Disks,
    pub rng: SeededRng,
    pub moments: Vec<Moment>,
    /// The moments that a restore is most likely to get wrong.
    pub delicate: Vec<usize>,
    /// The moment whose state the cluster has now, and the one from before the last restore.
    pub present: usize,
    pub before_restore: Option<usize>,
}

/// The statement for a table of about `rows` kilobytes.
pub(super) fn create_table(name: &str, rows: usize) -> String {
    format!(
        "CREATE TABLE {name} AS SELECT id, repeat(md5(random()::text), 30) AS body FROM generate_series(1, {rows}) id"
    )
}

impl History {
    pub async fn start(seed: u64) -> Result<Self> {
        let mut options = options_for(if seed.is_multiple_of(3) { 1 } else { 2 });
        ", postgresql: { parameters: { max_prepared_transactions: 5 } }"
            .clone_into(&mut options.dcs);
        options.env.insert("TEST_CLOCK".to_owned(), "1".to_owned());
        let mut cluster = Cluster::new(&format!("applications{seed}"), options)?;
        let disks =
            Disks::prepare(&mut cluster)?.context("the library howdah-test-shim is not built")?;
        start(&mut cluster, &["archive_timeout: 1h", "use_for_copies: always"]).await?;
        let (moments, delicate) = Default::default();
        let history = Self {
            seed,
            cluster,
            disks,
            rng: SeededRng(seed),
            moments,
            delicate,
            present: 0,
            before_restore: None,
        };
        let leader = history.leader().await?;
        leader.run("template1", &["CREATE EXTENSION amcheck", &create_table("orders", 50)])?;
        leader.run(
            "postgres",
            &["CREATE EXTENSION amcheck", &create_table("orders", 50), "CREATE DATABASE shop"],
        )?;
        Ok(history)
    }

    pub fn say(&self, what: &str) {
        eprintln!("{} {}: {what}", jiff::Timestamp::now().strftime("%T"), self.seed);
    }

    pub async fn leader(&self) -> Result<Server<'_>> {
        Ok(Server::of(&self.cluster.test_env, &self.cluster.members[self.cluster.leader().await?]))
    }

    /// Makes each kind of change once, and some twice, in a random order.
    pub async fn draw_changes(&mut self) -> Result<()> {
        let mut left = [&CHANGES[..], &CHANGES[..3]].concat();
        while !left.is_empty() {
            let change = left.swap_remove(self.rng.below(left.len()));
            self.say(&format!("{change:?}"));
            self.make(change, left.len()).await?;
            self.note().await?;
        }
        Ok(())
    }

    /// `nth` makes names unique.
    async fn make(&mut self, change: Change, nth: usize) -> Result<()> {
        let database = ["postgres", "shop"][self.rng.below(2)];
        let rows = 1 + self.rng.below(200);
        let insert = format!(
            "INSERT INTO orders SELECT id, md5(random()::text) FROM generate_series(1, {rows}) id"
        );
        match change {
            Change::Rows => {
                let update =
                    format!("UPDATE orders SET body = md5(body) WHERE id % 3 = {}", rows % 3);
                self.run(database, &[&insert, &update, "DELETE FROM orders WHERE id % 17 = 0"])
                    .await
            }
            Change::Ddl => {
                let alter = format!("ALTER TABLE orders ADD c{nth} float8 DEFAULT random()");
                self.run(database, &[&create_table(&format!("new{nth}"), rows), &alter]).await?;
                self.note().await?;
                self.run(database, &[&format!("DROP TABLE new{nth}")]).await
            }
            Change::Index => {
                self.run(database, &["CREATE INDEX ON orders (id)", "REINDEX TABLE orders"]).await
            }
            Change::VacuumFull => self.run(database, &["VACUUM FULL orders"]).await,
            Change::Truncate => self.run(database, &["TRUNCATE orders", &insert]).await,
            Change::DropDatabase => {
                self.run("shop", &[&insert]).await?;
                self.note_delicate().await?;
                self.run("postgres", &["DROP DATABASE shop", "CREATE DATABASE shop"]).await
            }
            Change::TablespaceOrLeader if self.cluster.members.len() == 1 => {
                self.use_tablespace().await
            }
            Change::TablespaceOrLeader => self.switch_over().await,
            Change::Prepare => {
                let prepare =
                    format!("BEGIN; INSERT INTO t VALUES ({nth}); PREPARE TRANSACTION 'p{nth}'");
                self.run("postgres", &[&prepare]).await?;
                self.note_delicate().await?;
                if self.cluster.members.len() > 1 {
                    self.switch_over().await?;
                }
                self.run("postgres", &[&format!("COMMIT PREPARED 'p{nth}'")]).await
            }
            Change::ClockJump => {
                let jump = self.disks.clock_jump(self.cluster.leader().await?);
                let mut statements = vec![jump.as_str()];
                // A long jump fills many segments.
                for _ in 0..[1, 20][self.rng.below(2)] {
                    statements.extend([&insert, "SELECT pg_switch_wal()"]);
                }
                self.run(database, &statements).await?;
                self.run(database, &[&insert]).await?;
                self.note_delicate().await
            }
            Change::Backup => self.cluster.howdah(&["backup", "run"]).map(drop),
            Change::InterruptedBackup => {
                interrupted::back_up(self).await?;
                self.run(database, &[&insert]).await?;
                self.note_delicate().await
            }
        }
    }

    async fn run(&self, database: &str, statements: &[&str]) -> Result<()> {
        self.leader().await?.run(database, statements).map(drop)
    }

    async fn switch_over(&self) -> Result<()> {
        self.cluster.make_leader(1 - self.cluster.settle().await?).await?;
        self.cluster.settle().await.map(drop)
    }

    async fn use_tablespace(&mut self) -> Result<()> {
        let create = format!(
            "CREATE TABLESPACE other LOCATION '{}'",
            location(&self.cluster, "other")?.display()
        );
        self.run("postgres", &[&create, "ALTER TABLE orders SET TABLESPACE other"]).await?;
        self.note().await?;
        self.run("postgres", &["ALTER TABLE orders SET TABLESPACE pg_default"]).await?;
        self.note_delicate().await?;
        self.run("postgres", &["DROP TABLESPACE other"]).await
    }

    async fn note_delicate(&mut self) -> Result<()> {
        self.delicate.push(self.moments.len());
        self.note().await
    }

    /// Records the present state. This commits nothing.
    async fn note(&mut self) -> Result<()> {
        let list = backups::list(&self.cluster)?;
        let backup = list["backups"]
            .as_array()
            .and_then(|all| all.last()?["label"].as_str())
            .context("no backup")?;
        let state = self.leader().await?.state()?;
        let name = format!("moment{}", self.moments.len());
        let end: Lsn = sql(&self.cluster, &format!("SELECT pg_create_restore_point('{name}')"))
            .await?
            .parse()?;
        let time = sql(&self.cluster, "SELECT clock_timestamp()").await?;
        self.present = self.moments.len();
        self.moments.push(Moment {
            time,
            lsn: Lsn(end.0 - 1),
            name,
            backup: backup.to_owned(),
            state,
            is_present: true,
        });
        Ok(())
    }
}
