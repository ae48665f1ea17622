//! The notifications that were delivered, but are not in the replicated log yet. A member without a majority cannot record
//! them, and may restart before it has one, so they are also in a file.

use std::path::{Path, PathBuf};

use howdah_core::cluster::command::RecordNotification;
use howdah_node::{NodeHandle, Proposer};
use parking_lot::Mutex;

/// Beside the Raft directory, because no version of Howdah opens that directory if it contains an unknown file.
fn file_for(raft_dir: &Path) -> PathBuf {
    raft_dir.with_added_extension("notified")
}

pub(super) struct Delivered {
    file: PathBuf,
    /// At most one for each key.
    records: Mutex<Vec<RecordNotification>>,
    saving: tokio::sync::Mutex<()>,
}

impl Delivered {
    /// The file is small, and is read only at the start.
    pub fn load(raft_dir: &Path) -> Self {
        let file = file_for(raft_dir);
        let records = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Self { file, records: Mutex::new(records.unwrap_or_default()), saving: Default::default() }
    }

    pub fn all(&self) -> Vec<RecordNotification> {
        self.records.lock().clone()
    }

    pub async fn add(&self, record: Option<RecordNotification>) {
        let Some(record) = record else { return };
        {
            let mut records = self.records.lock();
            records.retain(|known| known.key != record.key);
            records.push(record);
        }
        self.save().await;
    }

    /// Writes them to the log, as far as that is possible now. Returns those that it has.
    pub async fn record(&self, node: &NodeHandle) -> Vec<RecordNotification> {
        let mut recorded = Vec::new();
        for record in self.all() {
            // Without a majority, the state can be out of date.

            let has_quorum = node.log.status().quorum;
            let is_recorded =
                has_quorum && node.apply(record.clone(), Proposer::Member).await.is_ok();
            recorded.extend(is_recorded.then_some(record));
        }
        if !recorded.is_empty() {
            self.records.lock().retain(|record| !recorded.contains(record));
            self.save().await;
        }
        recorded
    }

    async fn save(&self) {
        let _saving = self.saving.lock().await;
        let file = self.file.clone();
        let records = self.all();
        let save = move || match records.is_empty() {
            true => std::fs::remove_file(&file).map_err(|why| why.to_string()),
            false => {
                howdah_pki::files::write(&file, &serde_json::json!(records).to_string(), 0o600)
                    .map_err(|why| why.to_string())
            }
        };
        if let Ok(Err(why)) = howdah_os::spawn_blocking(save).await {
            tracing::debug!(%why, "cannot save which notifications were delivered");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_outside_the_raft_directory() {
        for dir in ["/a/raft.1", "/a/raft.1/"] {
            assert_eq!(Delivered::load(Path::new(dir)).file, Path::new("/a/raft.1.notified"));
        }
    }
}
