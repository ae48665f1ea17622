//! Gets files from another member's agent.

use std::path::Path;
use std::time::Duration;

use howdah_backup::worker::election;
use howdah_core::cluster::ChangeKind;
use howdah_core::cluster::plans::fetch::{Donor, Fetch};
use howdah_core::level::V0_7_0;
use howdah_core::member::host::Answer;
use howdah_core::text::Diagnostic;
use howdah_pgdata::files::{self, IoContext as _};
use howdah_postgres::actions::fetch_wal::{self, Incoming, Piece};
use howdah_postgres::error::RequestError;
use howdah_rpc::peer_client::FileParts;
use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::context::Context;

/// Appends the response to a file. The sender may take `limit` for each part. An error says that `what` cannot be got.
pub async fn receive(
    request: impl Future<Output = Result<FileParts, Diagnostic>>,
    (file, path): (&mut File, &Path),
    limit: Duration,
    what: &str,
) -> Result<(), RequestError> {
    let failed = |why: &str| RequestError::Failed(format!("cannot get {what}: {why}"));
    let opened = timeout(limit, request).await.map_err(|_| failed("no answer"))?;
    let mut parts = opened.map_err(|why| failed(&why.0))?;
    loop {
        let next = timeout(limit, parts.next_part()).await.map_err(|_| failed("no answer"))?;
        match next.map_err(|why| failed(&why.0))? {
            Some(part) => file.write_all(&part).await.context("write", path)?,
            None => return Ok(file.flush().await.context("write", path)?),
        }
    }
}

/// If only the beginning of the WAL arrives, that is used, and the next attempt continues there.
pub async fn wal(context: &Context, fetch: &Fetch) -> Result<Answer, RequestError> {
    let Some(donor) = &fetch.donor else {
        return election::fetch_archived(&context.node, &context.postgres, fetch).await;
    };
    if fetch.is_optional {
        fetch_wal::check_restart(&context.postgres).await?;
    }
    fetch_wal::discard(&context.postgres).await?;
    let incoming = Incoming::of(&context.postgres, fetch).await?;
    incoming.check_room()?;
    let mut failure =
        RequestError::Failed(format!("the WAL of {} is damaged at {}", donor.name, fetch.from));
    for piece in incoming.pieces() {
        if let Err(why) = receive_piece(context, donor, &incoming, &piece).await {
            files::remove_if_there(&incoming.path(&piece))?;
            failure = why;
            break;
        }
    }
    let Some(end) = incoming.valid_end().await? else {
        discard_wal(context).await;
        return Err(failure);
    };
    Ok(Answer::Fetched(end))
}

async fn receive_piece(
    context: &Context,
    donor: &Donor,
    incoming: &Incoming,
    piece: &Piece,
) -> Result<(), RequestError> {
    let mut agent =
        context.node.remote(&donor.name).map_err(|why| RequestError::Failed(why.to_string()))?;
    let what = format!("WAL from {}", donor.name);
    let limit = context.node.timings().donor_silence;
    let mut file = incoming.begin(piece).await?;
    let request = agent.fetch_wal(donor.data_id, piece.timeline, piece.range.clone());
    receive(request, (&mut file, &incoming.path(piece)), limit, &what).await?;
    Ok(incoming.complete(piece, file).await?)
}

/// Before the winner of an election is promoted, it asks the previous leader for the unlogged tables, if that member has voted
/// with the same WAL. They exist if it was stopped cleanly, for example together with all others.
pub async fn unlogged_tables(context: &Context) {
    /// A leader that has failed must not delay its successor.
    const LIMIT: Duration = Duration::from_millis(250);
    let node = &context.node;
    let state = node.state();
    let Some(change) = state.changes.back().filter(|change| change.kind == ChangeKind::Election)
    else {
        return;
    };
    let Some(from) =
        change.from.as_ref().filter(|from| **from != node.me && state.feature_level >= V0_7_0)
    else {
        return;
    };
    let position = |name: &howdah_core::MemberName| {
        change
            .verdicts
            .iter()
            .find(|verdict| verdict.member == *name)
            .map(|verdict| verdict.position)
    };
    if position(from).is_some()
        && position(from) == position(&node.me)
        && let Err(why) =
            howdah_operations::unlogged::fetch(node, &context.postgres, from, LIMIT).await
    {
        tracing::info!("{why}");
    }
}

/// Called when the member leads or streams, because an election can close while WAL is still arriving.
pub async fn discard_wal(context: &Context) {
    if let Err(why) = fetch_wal::discard(&context.postgres).await {
        tracing::warn!(%why, "cannot remove WAL that was fetched, but not used");
    }
}
