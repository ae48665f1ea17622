//! The response for `howdah history --lost`: this member's diverged WAL, which was saved before a
//! rewind or a copy.

use std::path::{Path, PathBuf};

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
    let saved = read
        .map_err(|why| why.to_string())
        .and_then(|manifests| manifests.map_err(|why| why.to_string()))
        .map_err(|why| Status::internal(format!("cannot read the saved WAL: {why}")))?;
    Ok(LostResponse { rescues: rescues(&node.me.0, saved) })
}

/// A rewind or copy that is repeated under a later leader saves the same WAL again. Its transactions are listed only once,
/// because an operator may apply them by hand.
fn rescues(member: &str, saved: Vec<(PathBuf, Manifest)>) -> Vec<Rescue> {
    let mut distinct: Vec<(PathBuf, Manifest)> = Vec::new();
    for (dir, manifest) in saved {
        if !distinct.iter().any(|(_, earlier)| *earlier == manifest) {
            distinct.push((dir, manifest));
        }
    }
    distinct.into_iter().map(|(dir, manifest)| rescue(member, &dir, manifest)).collect()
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

#[cfg(test)]
mod tests {
    use howdah_pgdata::wal::saved_wal::Transaction;

    use super::*;

    fn saved(dir: &str, commit_time: &str) -> (PathBuf, Manifest) {
        let commit = Transaction {
            xid: 740,
            lsn: "0/414F858".to_owned(),
            kind: "COMMIT".to_owned(),
            detail: commit_time.to_owned(),
        };
        (dir.into(), Manifest { commits: 1, transactions: vec![commit], ..Manifest::default() })
    }

    #[test]
    fn wal_that_was_saved_twice_is_listed_once() {
        let all =
            vec![saved("epoch-3", "13:58"), saved("epoch-3-2", "17:20"), saved("epoch-4", "13:58")];
        let listed = rescues("n1", all).into_iter().map(|rescue| rescue.directory);
        assert_eq!(Vec::from_iter(listed), ["epoch-3", "epoch-3-2"]);
    }
}
