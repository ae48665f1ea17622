//! A cluster with one or two stores, and the rows that it has had at each moment.

use anyhow::{Context, Result, ensure};
use howdah_rpc::control::BackupsRequest;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, wait_for};

use super::super::random::options_for;
use super::super::{ROWS, sql, start};
use super::stores::{Fault, Store};

pub(super) struct Moment {
    pub time: String,
    pub rows: String,
    /// The segments in which the transaction of the last row begins and ends; none if no row was added.
    segments: Vec<String>,
}

pub(super) struct World {
    pub seed: u64,
    pub cluster: Cluster,
    pub stores: Vec<Store>,
    pub rng: SeededRng,
    pub moments: Vec<Moment>,
    /// The last moment before the last restore of the cluster.
    pub before_restore: Option<usize>,
}

/// The lines of the section `backup`.
pub(super) fn section(stores: &[Store]) -> Vec<String> {
    let path = |store: &Store| format!("destination_path: {}", store.dir.display());
    let second = stores.get(1).map(|store| format!("second: {{ {} }}", path(store)));
    [path(&stores[0]), "archive_timeout: 1h".to_owned()].into_iter().chain(second).collect()
}

impl World {
    pub async fn start(seed: u64) -> Result<Self> {
        let mut cluster = Cluster::new(&format!("promise{seed}"), options_for(2))?;
        let names = ["store", "other"].into_iter().take(if seed.is_multiple_of(3) { 1 } else { 2 });
        let mut stores: Vec<_> =
            names.map(|name| Store { dir: cluster.test_env.dir.join(name), fault: None }).collect();
        start(&mut cluster, &section(&stores).iter().map(String::as_str).collect::<Vec<_>>())
            .await?;
        stores.iter_mut().try_for_each(Store::take_snapshot)?;
        let mut world = Self {
            seed,
            cluster,
            stores,
            rng: SeededRng(seed),
            moments: Vec::new(),
            before_restore: None,
        };
        world.commit().await?;
        Ok(world)
    }

    pub fn end(mut self) -> Result<()> {
        self.stores.iter_mut().try_for_each(|store| store.set_fault(None))?;
        self.cluster.check_own_logs()
    }

    pub fn say(&self, what: &str) {
        eprintln!("{} {}: {what}", jiff::Timestamp::now().strftime("%T"), self.seed);
    }

    /// Records the present rows.
    pub async fn note(&mut self, segments: Vec<String>) -> Result<()> {
        let rows = sql(&self.cluster, ROWS).await?;
        self.moments.push(Moment { time: jiff::Timestamp::now().to_string(), rows, segments });
        Ok(())
    }

    /// Commits a row, and waits until each working store has it.
    pub async fn commit(&mut self) -> Result<()> {
        let (cluster, id) = (&self.cluster, self.moments.len());
        let insert = format!(
            "INSERT INTO t VALUES ({id}) RETURNING pg_walfile_name(pg_current_wal_insert_lsn())"
        );
        let first = sql(cluster, &insert).await?;
        let switched = sql(
            cluster,
            "SELECT pg_walfile_name(lsn - 1), lsn - '0/0' FROM pg_switch_wal() AS lsn",
        )
        .await?;
        let (last, end) = switched.split_once('|').context("no position")?;
        let (end, timeline): (u64, _) = (end.parse()?, u32::from_str_radix(&last[..8], 16)?);
        wait_for("the archive", || async {
            let mut client = cluster.client(cluster.leader().await?)?;
            let first = client.backups(BackupsRequest { tasks_only: true }).await?.into_inner();
            for (store, state) in
                self.stores.iter().zip([&first].into_iter().chain(first.second.as_deref()))
            {
                let has_it = state.archived_timeline == timeline && state.archived_lsn >= end;
                ensure!(has_it || store.fault.is_some(), "{} lacks {last}", state.destination);
            }
            Ok(())
        })
        .await?;
        self.note(vec![first.chars().take(24).collect(), last.to_owned()]).await
    }

    /// The last moment up to `target` whose row is in a store, whether or not that can be read.
    pub fn last_stored(&self, target: usize) -> Result<usize> {
        for (nth, moment) in self.moments[..=target].iter().enumerate().rev() {
            for store in self.stores.iter().filter(|_| !moment.segments.is_empty()) {
                let found = moment.segments.iter().map(|segment| store.has(segment));
                if found.collect::<Result<Vec<_>>>()?.into_iter().all(|is_there| is_there) {
                    return Ok(nth);
                }
            }
        }
        Ok(0)
    }

    pub async fn change(&mut self) -> Result<()> {
        match self.rng.below(7) {
            0 | 1 => {
                self.say("switchover");
                let leader = self.cluster.settle().await?;
                self.cluster.make_leader(1 - leader).await?;
            }
            2 | 3 => self.fail_over().await?,
            4 => self.back_up(),
            5 => self.stores.iter_mut().try_for_each(Store::take_snapshot)?,
            _ => return self.disturb_store().await,
        }
        self.commit().await
    }

    /// It fails while another task is running.
    fn back_up(&self) {
        let Some(nth) = self.stores.iter().position(|store| store.fault.is_none()) else { return };
        let result =
            self.cluster.howdah(&["backup", "run", "--full", "--store", ["first", "second"][nth]]);
        self.say(&format!("backup: {}", result.is_ok()));
    }

    /// The leader is lost after it has archived commits that the standby lacks. Sometimes, the standby cannot read the stores.
    async fn fail_over(&mut self) -> Result<()> {
        let (old, is_blind) = (self.cluster.settle().await?, self.rng.below(2) == 0);
        self.say(&format!("failover; the stores are hidden: {is_blind}"));
        self.cluster.members[1 - old].kill_processes();
        for _ in 0..3 {
            self.commit().await?;
        }
        self.cluster.members[old].kill_processes();
        let rows = self.moments.last().map(|moment| moment.rows.clone()).unwrap_or_default();
        self.moments.push(Moment {
            time: jiff::Timestamp::now().to_string(),
            rows: rows.clone(),
            segments: Vec::new(),
        });
        let hidden = self
            .stores
            .iter()
            .filter(|_| is_blind)
            .map(|it| (it.dir.clone(), it.dir.with_extension("hidden")));
        let hidden: Vec<_> = hidden.collect();
        hidden.iter().try_for_each(|(dir, away)| std::fs::rename(dir, away))?;
        self.cluster.start(1 - old)?;
        let cluster = &self.cluster;
        wait_for("the failover", || async {
            if cluster.members[1 - old].psql("SELECT pg_is_in_recovery()")? != "f" {
                cluster.howdah(&["failover", "--yes", "--allow-data-loss"])?;
            }
            Ok(())
        })
        .await?;
        hidden.iter().try_for_each(|(dir, away)| std::fs::rename(away, dir))?;
        self.note(Vec::new()).await?;
        let kept = &self.moments[self.moments.len() - 1].rows;
        ensure!(
            is_blind || *kept == rows,
            "the failover has kept `{kept}` of the archived rows `{rows}`"
        );
        self.cluster.start(old)
    }

    /// One store always accepts WAL.
    pub async fn disturb_store(&mut self) -> Result<()> {
        let (nth, kind) = (self.rng.below(self.stores.len()), self.rng.below(16));
        let may_fail =
            self.stores.len() == 2 && self.stores.iter().all(|store| store.fault.is_none());
        let store = &mut self.stores[nth];
        let what = match kind {
            0..=2 if may_fail => store.set_fault(Some(Fault::Lags)).map(|()| "lags".to_owned())?,
            3 if may_fail => {
                store.set_fault(Some(Fault::Unreadable)).map(|()| "fails".to_owned())?
            }
            3 | 4 if store.fault.is_some() => {
                store.set_fault(None).map(|()| "is repaired".to_owned())?
            }
            5 | 6 => format!("loses {}", store.lose_file(&mut self.rng)?),
            8 => store.return_to_snapshot().map(|()| "returns to its snapshot".to_owned())?,
            7 | 9 => {
                self.back_up();
                "is unchanged".to_owned()
            }
            _ => "is unchanged".to_owned(),
        };
        self.say(&format!("store {nth} {what}"));
        self.commit().await
    }
}
