//! The section `backup` that `howdah backup enable` has stored beside the data. The agent may not write to its configuration.
//!
//! It replaces the store of the member's files until someone writes another `destination_path` there, so the last change counts.

use std::path::Path;

use howdah_pgdata::data::SideFile;

use super::{SourceFile, Sources, read_file};
use crate::schema::error::ConfigError;
use crate::schema::value::Node;

pub(crate) const IN_FORCE: &str = "backup.json";
/// The keys that describe one store. The others, such as the schedule, also apply to the next one.
pub(crate) const OF_STORE: [&str; 11] = [
    "destination_path",
    "host",
    "file_system",
    "endpoint_url",
    "endpoint_ca",
    "uri_style",
    "region",
    "s3_credentials",
    "s3_encryption",
    "google_credentials",
    "azure_credentials",
];

/// `None` if there is none, or if this user may not enter the directory.
pub(crate) fn read(data_dir: &Path) -> Result<Option<SourceFile>, ConfigError> {
    let file = SideFile::Store.path(data_dir).join(IN_FORCE);
    file.is_file().then(|| read_file(file)).transpose()
}

/// What the files say about the store: `None` without a section.
fn destination(root: &Node) -> Option<String> {
    let section = root.at(&["backup"])?;
    Some(section.at(&["destination_path"]).and_then(Node::text).unwrap_or_default())
}

/// What the stored section must replace to be in force.
pub(crate) fn replaced(sources: &Sources) -> Result<Option<String>, ConfigError> {
    Ok(destination(&sources.complete_tree(None, &sources.report())?))
}

pub(super) fn apply(root: &mut Node, file: &SourceFile) -> Result<(), ConfigError> {
    let mut stored = file.parse()?;
    if stored.remove(&["replaces"]).and_then(|entry| entry.node.text()) == destination(root) {
        OF_STORE.iter().for_each(|key| drop(root.remove(&["backup", key])));
        root.merge(stored);
    }
    Ok(())
}
