//! Carries the messages of a copy of the data between two agents.

use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, stream};
use howdah_core::MemberName;
use howdah_node::NodeHandle;
use howdah_pgdata::create::clone::PREPARATION_IDLE_LIMIT;
use howdah_pgdata::session::DATABASES;
use howdah_postgres::error::RequestError;
use howdah_postgres::local::LocalPostgres;
use howdah_transfer::copy::{self, Source};
use howdah_transfer::{Incoming, Outgoing};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

/// This many answers can wait for the connection.
const QUEUE: usize = 4;
const LOGIN_LIMIT: std::time::Duration = std::time::Duration::from_secs(10);

/// The answers of `source` to these requests.
pub fn request(
    node: &NodeHandle,
    source: &MemberName,
    requests: mpsc::Receiver<Vec<u8>>,
) -> Incoming {
    let agent = node.remote_for_bulk(source).map_err(|why| why.to_string());
    let open = async move {
        let answers = agent?.copy_data(ReceiverStream::new(requests)).await;
        Ok(answers.map_err(|why| why.0)?.into_stream())
    };
    open.try_flatten_stream().boxed()
}

/// The answers to these requests. An error is the last one. The work ends when the stream is dropped.
pub(crate) fn serve(postgres: Arc<LocalPostgres>, requests: Incoming) -> Incoming {
    let (answers, queue) = mpsc::channel(QUEUE);
    let watched = answers.clone();
    let task = tokio::spawn(async move {
        tokio::select! {
            served = Box::pin(send(&postgres, requests, answers)) => served.err(),
            () = watched.closed() => None,
        }
    });
    let error =
        task.map(|ended| stream::iter(ended.ok().flatten().map(|why| Err(why.to_string()))));
    ReceiverStream::new(queue).map(Ok).chain(error.flatten_stream()).boxed()
}

async fn send(
    postgres: &LocalPostgres,
    requests: Incoming,
    answers: Outgoing,
) -> Result<(), RequestError> {
    // A session in the other database would prevent CREATE DATABASE until the end of the copy.
    let login =
        timeout(LOGIN_LIMIT, postgres.sessions.session_in(DATABASES[0], PREPARATION_IDLE_LIMIT));
    let session = login
        .await
        .map_err(|_| RequestError::Unknown("its PostgreSQL accepts no session".into()))??;
    let (data_dir, major) = (postgres.data_dir(), postgres.install().major);
    let source = Source { session, data_dir, major, group: postgres.state().cluster_id };
    Ok(copy::serve(source, requests, answers).await?)
}
