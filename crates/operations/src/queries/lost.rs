//! The response for `howdah history --lost`: this member's diverged WAL, which was saved before a
//! rewind or a copy.

use std::path::Path;

use howdah_node::NodeHandle;
use howdah_pgdata::wal::saved_wal::{Manifest, all_manifests};
use howdah_rpc::control::{LostResponse, LostTransaction, Rescue};
use tonic::Status;

/// Maximum number of transactions in the response for each rewind or copy. The manifest beside the
/// saved WAL can contain more.
const MAX_LISTED: usize = 1000;

pub(crate) async fn answer(node: &NodeHandle) -> Result<LostResponse, Status> {
    let data_dir = node.data_dir().to_owned();
    let read = howdah_os::spawn_blocking(move || all_manifests(&data_dir)).await;
    let rescues = read
        .map_err(|why| why.to_string())
        .and_then(|manifests| manifests.map_err(|why| why.to_string()))
        .map_err(|why| Status::internal(format!("cannot read the saved WAL: {why}")))?;
    let member = &node.me.0;
    let rescues = rescues.into_iter().map(|(dir, manifest)| rescue(member, &dir, manifest));
    Ok(LostResponse { rescues: rescues.collect() })
}

fn rescue(member: &str, dir: &Path, manifest: Manifest) -> Rescue {
    let transactions = manifest.transactions.into_iter().take(MAX_LISTED);
    Rescue {
        member: member.to_owned(),
        directory: dir.display().to_string(),
        timeline: manifest.fork.timeline.0,
        fork_lsn: manifest.fork.lsn.0,
        end_lsn: manifest.end.lsn.0,
        commits: manifest.commits,
        transactions: transactions
            .map(|transaction| LostTransaction {
                xid: transaction.xid,
                lsn: transaction.lsn,
                kind: transaction.kind,
                detail: transaction.detail,
            })
            .collect(),
        unread: manifest.unread.unwrap_or_default(),
        left_out: manifest.left_out,
    }
}
