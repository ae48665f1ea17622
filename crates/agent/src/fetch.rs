//! Gets files from another member's agent.

use std::path::Path;
use std::time::Duration;

use howdah_core::election::fetch::Fetch;
use howdah_postgres::actions::fetch_wal::{self, Incoming};
use howdah_postgres::files::IoContext as _;
use howdah_postgres::local::RequestError;
use howdah_rpc::peer::FilePart;
use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use crate::context::Context;

/// Appends the response to a file. The sender may take `limit` for each part. An error says that `what` cannot be got.
pub async fn receive(
    request: impl Future<Output = Result<Streaming<FilePart>, Status>>,
    (file, path): (&mut File, &Path),
    limit: Duration,
    what: &str,
) -> Result<(), RequestError> {
    let failed = |why: &str| RequestError::Failed(format!("cannot get {what}: {why}"));
    let opened = timeout(limit, request).await.map_err(|_| failed("no answer"))?;
    let mut parts = opened.map_err(|why| failed(why.message()))?;
    loop {
        let next = timeout(limit, parts.message()).await.map_err(|_| failed("no answer"))?;
        match next.map_err(|why| failed(why.message()))? {
            Some(part) => file.write_all(&part.bytes).await.context("write", path)?,
            None => return Ok(file.flush().await.context("write", path)?),
        }
    }
}

pub async fn wal(context: &Context, fetch: &Fetch) -> Result<(), RequestError> {
    fetch_wal::discard(&context.postgres).await?;
    let received = receive_wal(context, fetch).await;
    if let Err(why) = &received {
        tracing::warn!(%why, "cannot fetch the WAL that this member lacks");
        // The volume may be full.
        discard_wal(context).await;
    }
    received
}

async fn receive_wal(context: &Context, fetch: &Fetch) -> Result<(), RequestError> {
    let incoming = Incoming::of(&context.postgres, fetch).await?;
    let mut donor =
        context.node.remote(&fetch.donor).map_err(|why| RequestError::Failed(why.to_string()))?;
    let (what, limit) = (format!("WAL from {}", fetch.donor), context.node.timings().donor_silence);
    for piece in incoming.pieces() {
        let mut file = incoming.begin(&piece).await?;
        let request = donor.fetch_wal(fetch.donor_data_id, piece.timeline, piece.range.clone());
        receive(request, (&mut file, &incoming.path(&piece)), limit, &what).await?;
        incoming.complete(&piece, file).await?;
    }
    incoming.verify().await
}

/// Called when the member leads or streams, because an election can close while WAL is still arriving.
pub async fn discard_wal(context: &Context) {
    if let Err(why) = fetch_wal::discard(&context.postgres).await {
        tracing::warn!(%why, "cannot remove WAL that was fetched, but not used");
    }
}
