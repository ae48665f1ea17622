//! Remembers the addresses of the members, for a client whose own list becomes outdated when the machines are replaced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use howdah_pki::files::{self, FileError};

const FILE: &str = "members.json";
/// The file keeps the members for this many lists.
const MAX_LISTS: usize = 20;

/// Two clusters can share their keys, so the members are remembered for the list by which they were found.
#[derive(Clone, Debug)]
pub struct KnownMembers {
    file: PathBuf,
    list: String,
}

impl KnownMembers {
    pub fn new(dir: &Path, given: &[String]) -> Self {
        let mut given = given.to_vec();
        given.sort();
        Self { file: dir.join(FILE), list: given.join(",") }
    }

    /// A file that is missing or damaged is written again.
    fn all(&self) -> BTreeMap<String, Vec<String>> {
        files::read(&self.file)
            .ok()
            .and_then(|text| serde_json::from_str(&text).ok())
            .unwrap_or_default()
    }

    pub fn read(&self) -> Vec<String> {
        self.all().remove(&self.list).unwrap_or_default()
    }

    /// # Errors
    /// If the addresses are new, and the file cannot be written.
    pub fn write(&self, addresses: &[String]) -> Result<(), FileError> {
        let mut all = self.all();
        if all.remove(&self.list).is_some_and(|known| known == addresses) {
            return Ok(());
        }
        if all.len() >= MAX_LISTS {
            all.pop_first();
        }
        all.insert(self.list.clone(), addresses.to_vec());
        files::write(&self.file, &serde_json::json!(all).to_string(), 0o644)
    }
}
