//! Restores one database beside this member's data, and runs a private server with it.

use std::time::Duration;

use howdah_backup::choice::{Offer, Planner};
use howdah_backup::plan::Request;
use howdah_backup::progress::Meter;
use howdah_backup::recovery::Site;
use howdah_backup::worker::{SPACE_STEP, preview};
use howdah_backup::{private, store};
use howdah_core::Lsn;
use howdah_core::cluster::backup::Target;
use howdah_core::message::size;
use howdah_migration::side::{Result, error};
use howdah_os::volume::free_bytes;

use crate::job::{Job, Server, time};

const START_POLL: Duration = Duration::from_millis(20);

impl Job {
    /// Chooses the store and the backup, and reports them.
    pub async fn plan(&self, target: Target, archived: Lsn) -> Result<Offer<'_>> {
        let (node, order) = (&*self.node, &self.order);
        let request = &Request {
            from: order.from.clone(),
            accept_gap: order.accept_gap,
            replaces_nothing: true,
            skips_samples: true,
            ..Request::new(target)
        };
        let (install, data_dir) = (&self.install, node.data_dir());
        let planner = Planner { install, data_dir, request, accept_gap: "--accept-gap" };
        let stores = (store::configured(&node.config).map_err(error)?, &*order.store);
        let choice =
            planner.choose(stores, |store| preview::open(node, store, (install.major, archived)));
        let offer = self.during("choosing a backup", Box::pin(choice)).await.map_err(error)?;
        let backup = &offer.plan.backup;
        let last =
            offer.plan.end.last_commit.map(|(at, _)| format!(", up to the commit at {}", time(at)));
        self.say(format!(
            "{} {} the backup {} and {} of WAL{}.",
            node.me,
            if order.dry_run { "would read" } else { "reads" },
            backup.label,
            size(offer.forecast.wal_bytes),
            last.unwrap_or_default()
        ));
        backup.flaw.iter().for_each(|flaw| self.say(format!("This backup {flaw}.")));
        self.outcome.lock().backup = Some(backup.label.clone());
        Ok(offer)
    }

    /// Restores the database that `is_wanted` accepts by its id and name, and does the work while its server runs.
    pub async fn with_private_server<T>(
        &self,
        Offer { store, engine, plan, .. }: Offer<'_>,
        is_wanted: impl Fn(u32, &str) -> bool,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let engine =
            &engine.for_one_database(&plan.backup.label, is_wanted).await.map_err(error)?;
        let meter = &Meter::new(|progress| self.show(|| progress.to_string()));
        let (install, data_dir) = (&self.install, self.node.data_dir());
        let site = Site { engine, install, data_dir, jobs: store.jobs, meter };
        let sockets = std::path::Path::new(private::SOCKETS);
        Box::pin(private::restore(&site, &plan, (&self.dir, sockets))).await.map_err(error)?;

        let data = private::data_dir(&self.dir);
        let server = private::short_lived_server(install, &data).map_err(error)?;
        // A dump locks all tables.
        let server = server.arg("--max_locks_per_transaction=1024").arg("--full_page_writes=off");
        let when_ready = async {
            while self.admin(Server::Private).await.is_err() {
                self.show(|| "starting the restored server".to_owned());
                tokio::time::sleep(START_POLL).await;
            }
            work.await
        };
        let mut server =
            Box::pin(server.run_unchecked(|line| tracing::debug!(line, "restored server")));
        let result = tokio::select! {
            result = when_ready => result,
            ended = &mut server => return Err(error(format!("the restored server has ended: {}", ended?.message))),
        };
        // A server that is killed leaves its shared memory behind.
        let stop = install.tool("pg_ctl").in_dir(&data).args([
            "stop",
            "--mode=immediate",
            "--no-wait",
            "--pgdata=.",
        ]);
        if stop.run(|_| ()).await.is_ok() {
            server.await?;
        }
        result
    }

    /// Fails if a member has no room for objects that take this much on the private server, and for their WAL.
    pub async fn check_room(&self, bytes: u64) -> Result<()> {
        let sql = "SELECT pg_size_bytes(current_setting('max_wal_size'))";
        let most_wal: u64 = self
            .with_leader(|| async { self.admin(Server::Leader).await?.value(sql).await })
            .await?;
        let needed = bytes + bytes.min(most_wal);
        for (member, facts) in self.node.with_view(|view| view.backup_facts()) {
            let free = match member == self.node.me {
                true => free_bytes([self.node.data_dir()]),
                false => facts.free_bytes + SPACE_STEP,
            };
            if free < needed {
                return Err(error(format!(
                    "the restored data and its WAL need {}, but {member} has at most {} free; enlarge its volume",
                    size(needed),
                    size(free)
                )));
            }
        }
        Ok(())
    }
}
