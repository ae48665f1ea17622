//! The archive as a source of WAL for a candidate (docs/protocol.md, "Fetching WAL").

use std::path::{Path, PathBuf};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use howdah_config::sections::backup::BackupConfig;
use howdah_core::cluster::backup::Archive;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::plans::fetch::Fetch;
use howdah_core::member::host::Answer;
use howdah_core::{Lsn, Position};
use howdah_node::NodeHandle;
use howdah_pgdata::data::layout;
use howdah_pgdata::files;
use howdah_pgdata::wal::history;
use howdah_postgres::actions::fetch_wal::{self, Incoming};
use howdah_postgres::error::RequestError;
use howdah_postgres::local::LocalPostgres;

use crate::pgbackrest::PgBackRest;
use crate::recovery::working_segments;
use crate::{BackupError, Engine, Result, create_dir, file_name, store};

/// A store that has the segment in which the candidate's WAL ends.
struct Source<'a> {
    engine: PgBackRest,
    /// The other store, if the log says that it has received more.
    ahead: Option<PgBackRest>,
    path: WalPath,
    data_dir: &'a Path,
    /// Where its segments arrive.
    dir: PathBuf,
    jobs: u32,
}

/// Fetches the segments that continue this member's WAL. If only some of them arrive, those are used.
pub async fn fetch_archived(
    node: &NodeHandle,
    postgres: &LocalPostgres,
    fetch: &Fetch,
) -> std::result::Result<Answer, RequestError> {
    fetch_wal::discard(postgres).await?;
    let end = Box::pin(receive(node, postgres, fetch)).await;
    if !matches!(end, Ok(Some(_))) {
        fetch_wal::discard(postgres).await?;
    }
    Ok(Answer::Fetched(end?.unwrap_or(fetch.from)))
}

/// Returns the end of the last record that has arrived.
async fn receive(
    node: &NodeHandle,
    postgres: &LocalPostgres,
    fetch: &Fetch,
) -> Result<Option<Position>> {
    let Some(source) = first_to_answer(node, postgres, fetch).await? else { return Ok(None) };
    let (end, ending) = source.fetch_after(fetch.from.lsn).await;
    let to = Position { lsn: end, ..source.path.segment(Lsn(end.0 - 1)) };
    let incoming = Incoming::of(postgres, &Fetch { to, ..fetch.clone() }).await?;
    source.assemble(&incoming).await?;
    let Some(valid) = incoming.valid_end().await?.filter(|valid| valid.lsn > fetch.from.lsn) else {
        ending?;
        return require_end_of_archive(node, &source.path, end).map(|()| None);
    };
    if fetch.is_optional {
        fetch_wal::check_restart(postgres).await?;
    }
    tracing::info!(from = %fetch.from, to = %valid, "fetched the WAL that only the archive has");
    Ok(Some(valid))
}

/// Fails if the log says that a store has received the segment at this position.
fn require_end_of_archive(node: &NodeHandle, path: &WalPath, lsn: Lsn) -> Result<()> {
    let segment = path.segment(lsn);
    if node.state().archived_anywhere().is_none_or(|next| next.lsn <= segment.lsn) {
        return Ok(());
    }
    Err(BackupError(format!(
        "the archive lacks the segment {}",
        file_name(segment, path.segment_size)
    )))
}

/// Asks all stores at once, so that one that hangs does not hide the other. `None` if each one answers that it has nothing.
async fn first_to_answer<'a>(
    node: &'a NodeHandle,
    postgres: &LocalPostgres,
    fetch: &Fetch,
) -> Result<Option<Source<'a>>> {
    let stores = store::best_first(node);
    let mut answers = FuturesUnordered::new();
    let mut outcome = Ok(());
    for (config, archive, path) in &stores {
        let ahead = stores.iter().find(|(_, other, _)| other.next.lsn > archive.next.lsn);
        answers.push(Source::open(
            node,
            (config, archive, path),
            ahead.map(|(config, archive, _)| (*config, archive)),
            fetch_wal::directory(postgres),
            fetch,
        ));
    }
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Some(source)) => return Ok(Some(source)),
            Ok(None) => {}
            Err(why) => outcome = Err(BackupError(format!("cannot read the archive: {why}"))),
        }
    }
    let unknown = || {
        BackupError(format!("{} has none of the cluster's stores in its section `backup`", node.me))
    };
    let (.., path) = stores.first().ok_or_else(unknown)?;
    outcome.and_then(|()| require_end_of_archive(node, path, fetch.from.lsn)).map(|()| None)
}

impl<'a> Source<'a> {
    async fn open(
        node: &'a NodeHandle,
        (config, archive, path): (&BackupConfig, &Archive, &WalPath),
        ahead: Option<(&BackupConfig, &Archive)>,
        parent: PathBuf,
        fetch: &Fetch,
    ) -> Result<Option<Self>> {
        let engine_of = |(config, archive)| {
            let limit = fetch.silence_limit(&node.state(), archive);
            store::engine(node, config, 0).map(|engine| engine.with_stall_limit(limit))
        };
        let (engine, ahead) = (engine_of((config, archive))?, ahead.map(engine_of).transpose()?);
        let dir = parent.join(config.name.as_str());
        create_dir(&dir)?;
        let source = Self {
            engine,
            ahead,
            path: path.clone(),
            data_dir: node.data_dir(),
            dir,
            jobs: config.jobs,
        };
        Ok(source.fetch(path.segment(fetch.from.lsn)).await?.then_some(source))
    }

    fn name(&self, segment: Position) -> String {
        file_name(segment, self.path.segment_size)
    }

    /// Returns whether a store has the segment. Where this store ends, the other one continues.
    async fn fetch(&self, segment: Position) -> Result<bool> {
        // A full volume would keep the server from starting again.
        let needed = working_segments(self.jobs) * self.path.segment_size;
        if layout::room_in([self.dir.clone()]).is_some_and(|room| room < needed) {
            return Err(BackupError("pg_wal has no room for it; enlarge the volume".to_owned()));
        }
        let name = self.name(segment);
        let file = self.dir.join(&name);
        let found = self.engine.fetch(self.data_dir, &name, &file).await;
        match &self.ahead {
            Some(other) if !matches!(found, Ok(true)) => {
                other.fetch(self.data_dir, &name, &file).await
            }
            _ => found,
        }
    }

    /// Fetches the segments after the one that contains `lsn`. Returns the end of the last one, and why there is no further one.
    async fn fetch_after(&self, lsn: Lsn) -> (Lsn, Result<()>) {
        let mut next = self.path.after(self.path.segment(lsn));
        let segments = futures::stream::iter(self.path.segments_from(next.lsn));
        let mut fetched = segments.map(|segment| self.fetch(segment)).buffered(self.jobs as usize);
        loop {
            match fetched.next().await.unwrap_or(Ok(false)) {
                Ok(true) => next = self.path.after(next),
                ending => return (next.lsn, ending.map(drop)),
            }
        }
    }

    /// Turns the segments into the files that a WAL receiver would have written.
    async fn assemble(&self, incoming: &Incoming) -> Result<()> {
        for piece in incoming.pieces() {
            let file = incoming.path(&piece);
            if let Some(range) = &piece.range {
                let segment = self.dir.join(self.name(self.path.segment(Lsn(range.start))));
                incoming.take_from(&piece, &segment).await?;
                continue;
            }
            // The store's file can have the comment of a restore.
            let name = history::file_name(piece.timeline);
            let is_stored = self.engine.fetch(self.data_dir, &name, &file).await?;
            let stored = files::read_if_there(&file)?.filter(|_| is_stored).unwrap_or_default();
            let ancestors =
                self.path.up_to(piece.timeline).map(|own| own.ancestors).unwrap_or_default();
            let agrees = history::parse(&name, &String::from_utf8_lossy(&stored))
                .is_ok_and(|parsed| parsed == ancestors);
            let text = if agrees {
                stored
            } else {
                history::render(&ancestors, "no recovery target specified").into()
            };
            files::write_atomic(&file, &text, 0o600)?;
        }
        Ok(())
    }
}
