//! The leader makes the archives in the log agree with the stores in the members' configuration.

use std::time::Duration;

use howdah_core::cluster::backup::stores::StoreName;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{Archive, BackupCommand, EncryptionKey};
use howdah_core::status::ClusterView;
use howdah_core::{ClusterState, Epoch, Lsn};
use howdah_node::{clock, secrets};
use tokio::time::timeout;

use super::{Worker, propose};
use crate::pgbackrest::PgBackRest;
use crate::{BackupError, Engine, Result, Scope, store};

/// The second store waits this long for the first one to be opened, so that the two can be compared.
const OPENING_LIMIT: Duration = Duration::from_secs(15);

/// For each reachable member at the leader's site, whether it has this store. The log changes only when they agree, so that
/// the leaders do not alternate between two configurations.
fn members_have<'a>(
    view: &'a ClusterView<'_>,
    destination: &'a str,
) -> impl Iterator<Item = bool> + use<'a> {
    let state: &'a ClusterState = view.state;
    let near =
        view.backup_facts().into_iter().filter(move |(name, _)| state.is_at_leaders_site(name));
    near.map(move |(_, facts)| facts.store(destination).is_some())
}

impl Worker {
    pub(super) fn may_open(&self, view: &ClusterView<'_>) -> bool {
        let state = view.state;
        let is_free = state.backups.running.is_none() || self.abandoned_archives(state).is_empty();
        is_free && members_have(view, &self.config.destination).all(|has| has)
    }

    /// The archives that are in none of this member's stores.
    fn abandoned_archives<'a>(&self, state: &'a ClusterState) -> Vec<&'a Archive> {
        let is_own = |archive: &&Archive| {
            self.other_store()
                .into_iter()
                .chain([&self.config])
                .any(|store| store.destination == archive.destination)
        };
        state.backups.archives().filter(|archive| !is_own(archive)).collect()
    }

    /// The command that ends the use of a store which was removed from the configuration.
    pub(super) fn closing(&self, view: &ClusterView<'_>, epoch: Epoch) -> Option<BackupCommand> {
        let destination = self.abandoned_archives(view.state).first()?.destination.clone();
        // Otherwise, the store may only have moved.
        let all_are_open = self.stores().all(|store| store.own_archive(view.state).is_some());
        let is_unused = !members_have(view, &destination).any(|has| has);
        (all_are_open && is_unused).then_some(BackupCommand::Close { epoch, destination })
    }

    pub(super) async fn open(&self, epoch: Epoch) -> Result<()> {
        if self.config.is_encrypted
            && self.config.key.is_none()
            && self.node.state().backups.key.is_none()
        {
            propose(&self.node, BackupCommand::SetKey(EncryptionKey(secrets::password()))).await?;
        }
        let engine = self.engine()?;
        self.require_own_place(&engine).await?;
        engine.create(self.database().await?).await?;
        let state = self.node.state();
        let unknown = || BackupError("cannot read the control file".to_owned());
        let segment_size = self.postgres.data.segment_size().await.ok_or_else(unknown)?;
        let path = WalPath::current(&state.timelines, segment_size).ok_or_else(unknown)?;
        let destination = self.config.destination.clone();
        let at = clock::wall();
        let mut from = path.segment(self.node.statuses.own().position.lsn);
        for archive in self.abandoned_archives(&state) {
            // The name of the archive is unique, so a store that has its backups is the same one, or a copy of it.
            let catalog = engine.contents(Scope::All).await?.catalog;
            let next = path.resume(&state.timelines, archive.next);
            let has_last = catalog.reach(&path, Lsn(next.lsn.0.saturating_sub(1))).end >= next.lsn;
            if catalog.good(&path).next().is_some() {
                if has_last {
                    let store = Some(archive.destination.clone());
                    return propose(
                        &self.node,
                        BackupCommand::Relocate { epoch, destination, store },
                    )
                    .await;
                }
                from = state.archived_anywhere().unwrap_or(next);
            }
        }
        let beside = self.other_store().map(|other| other.destination.clone());
        propose(
            &self.node,
            BackupCommand::Open { epoch, destination, segment_size, from, beside, at },
        )
        .await
    }

    /// Two archivers in one place would damage each other's files. An unreachable store does not keep the other one closed.
    async fn require_own_place(&self, engine: &PgBackRest) -> Result<()> {
        let has_precedence = |other: &&_| {
            self.config.name == StoreName::Second
                || store::archive(other, &self.node.state()).is_some()
        };
        let Some(other) = self.other_store().filter(has_precedence) else { return Ok(()) };
        let is_open = |view: &ClusterView<'_>| store::archive(other, view.state).map(drop);
        let _ = timeout(OPENING_LIMIT, self.node.until(is_open)).await;
        match async { engine.is_same_place_as(store::engine(&self.node, other, 0)?).await }.await {
            Ok(true) => {
                return Err(BackupError(format!(
                    "this is the same place as {}; set another {}.destination_path",
                    other.destination,
                    self.config.section()
                )));
            }
            Ok(false) => {}
            Err(why) => tracing::debug!(%why, "cannot compare the two stores"),
        }
        Ok(())
    }
}
