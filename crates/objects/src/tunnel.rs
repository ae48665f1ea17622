//! Makes the leader's socket available on another member. The superuser needs neither a password nor a line in `pg_hba` there.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use howdah_backup::private;
use howdah_core::MemberName;
use howdah_node::NodeHandle;
use howdah_pgdata::sockets;
use howdah_rpc::channel;
use howdah_rpc::peer_client::RemoteMember;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio_util::io::ReaderStream;

use crate::job::Job;

const PART_BYTES: usize = 256 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The load can fill a slow link, or keep a member busy.
const SILENCE_LIMIT: Duration = Duration::from_secs(30);

/// A member, over a connection that the replicated log does not use.
pub fn remote(node: &NodeHandle, name: &MemberName) -> io::Result<RemoteMember> {
    let state = node.state();
    let member = state.members.get(name).ok_or(io::ErrorKind::NotFound)?;
    let address = &member.control_address;
    let channel =
        channel::with_silence_limit(address, CONNECT_TIMEOUT, SILENCE_LIMIT, &node.access);
    Ok(RemoteMember::new(
        channel.map_err(io::Error::other)?,
        node.config.scope.clone(),
        name.clone(),
    ))
}

/// The future serves the socket, and returns only if that fails.
pub(crate) fn listen(job: &Job) -> io::Result<impl Future<Output = io::Error>> {
    let listener = UnixListener::bind(sockets::file(&job.socket_dir(), private::PORT))?;
    Ok(async move {
        let mut connections = JoinSet::new();
        loop {
            match listener.accept().await {
                Ok((client, _)) => drop(connections.spawn(to_leader(job.node.clone(), client))),
                Err(why) => return why,
            }
        }
    })
}

/// Ends when another member leads, because a leader that is cut off would not answer.
async fn to_leader(node: Arc<NodeHandle>, client: UnixStream) {
    let state = node.state();
    let Some(record) = state.held() else { return };
    let (from_client, mut to_client) = client.into_split();
    let forward = async {
        let failed = |why: howdah_core::text::Diagnostic| io::Error::other(why.0);
        let sent = ReaderStream::with_capacity(from_client, PART_BYTES)
            .filter_map(|part| std::future::ready(part.ok().map(Vec::from)));
        let mut answers = remote(&node, &record.holder)?.tunnel(sent).await.map_err(failed)?;
        while let Some(part) = answers.next_part().await.map_err(failed)? {
            to_client.write_all(&part).await?;
        }
        Ok::<_, io::Error>(())
    };
    tokio::select! {
        ended = forward => if let Err(why) = ended {
            tracing::warn!(%why, "the connection to the leader for a restore has ended");
        },
        () = node.until(|view| (view.state.epoch() != record.epoch).then_some(())) => {}
    }
}

/// The leader's end: passes these bytes to its PostgreSQL, and returns the answers.
pub async fn to_postgres(
    (socket_dir, port): (&Path, u16),
    mut received: BoxStream<'static, Vec<u8>>,
) -> io::Result<BoxStream<'static, io::Result<Vec<u8>>>> {
    let server = UnixStream::connect(sockets::file(socket_dir, port)).await?;
    let (from_server, mut to_server) = server.into_split();
    tokio::spawn(async move {
        while let Some(part) = received.next().await
            && to_server.write_all(&part).await.is_ok()
        {}
    });
    Ok(ReaderStream::with_capacity(from_server, PART_BYTES).map_ok(Vec::from).boxed())
}
