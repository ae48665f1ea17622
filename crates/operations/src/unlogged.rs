//! Carries the files of unlogged relations from the previous leader to the next.

use std::io::Cursor;
use std::pin::Pin;
use std::time::Duration;

use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use howdah_core::MemberName;
use howdah_node::NodeHandle;
use howdah_pgdata::data::unlogged::{self, KeptFile, Manifest, SILENCE_LIMIT};
use howdah_postgres::error::RequestError;
use howdah_postgres::local::LocalPostgres;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _};
use tokio::time::timeout;
use tokio_util::io::{ReaderStream, StreamReader};

const PART_BYTES: usize = 256 << 10;
/// Enough for a million files.
const MANIFEST_LIMIT_BYTES: u64 = 128 << 20;

type Parts = Pin<Box<dyn Stream<Item = std::io::Result<Vec<u8>>> + Send>>;

pub(crate) async fn send(postgres: &LocalPostgres) -> Result<Parts, RequestError> {
    let Some(manifest) = postgres.keep_unlogged().await? else {
        return Ok(Box::pin(stream::empty()));
    };
    let line = format!("{}\n", serde_json::json!(manifest));
    let line = ReaderStream::with_capacity(Cursor::new(line), PART_BYTES);
    let data_dir = postgres.data_dir();
    let open = move |file: KeptFile| {
        let path = file.kept_in(&data_dir).unwrap_or_default();
        async move {
            let contents = tokio::fs::File::open(path).await?.take(file.bytes);
            Ok::<_, std::io::Error>(ReaderStream::with_capacity(contents, PART_BYTES))
        }
    };
    let files = stream::iter(manifest.files).then(open).try_flatten();
    Ok(Box::pin(line.chain(files).inspect_ok(|_| unlogged::note_step()).map_ok(Vec::from)))
}

/// Fetches the files that `source` has, if any. It must begin its answer within `limit`.
pub async fn fetch(
    node: &NodeHandle,
    postgres: &LocalPostgres,
    source: &MemberName,
    limit: Duration,
) -> Result<(), RequestError> {
    let failed = |why: &dyn std::fmt::Display| {
        RequestError::Failed(format!("cannot get the unlogged tables of {source}: {why}"))
    };
    let mut agent = node.remote(source).map_err(|why| failed(&why))?;
    let answer = timeout(limit, agent.fetch_unlogged()).await.map_err(|_| failed(&"no answer"))?;
    let parts = stream::try_unfold(answer.map_err(|why| failed(&why))?, |mut parts| async move {
        let part = timeout(SILENCE_LIMIT, parts.next_part())
            .await?
            .map_err(|why| std::io::Error::other(why.0))?;
        Ok::<_, std::io::Error>(part.map(|part| (Cursor::new(part), parts)))
    });
    let mut contents = StreamReader::new(Box::pin(parts));
    let mut line = String::new();
    (&mut contents)
        .take(MANIFEST_LIMIT_BYTES)
        .read_line(&mut line)
        .await
        .map_err(|why| failed(&why))?;
    if line.is_empty() {
        return Ok(());
    }
    let manifest: Manifest = serde_json::from_str(&line).map_err(|why| failed(&why))?;
    postgres.receive_unlogged(&manifest, contents).await.map_err(|why| failed(&why))
}
