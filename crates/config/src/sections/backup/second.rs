//! The section `backup.second`. It inherits the encryption and the calendar, but no address and no credentials.

use std::path::Path;

use howdah_core::cluster::backup::stores::StoreName;
use howdah_core::cluster::settings::BackupSettings;

use super::{BackupConfig, Store, calendar, read_store};
use crate::schema::paths::{nested, normalized};
use crate::schema::reader::Section;
use crate::schema::secret::Secret;

pub(super) fn read(backup: &Section<'_>, first: &BackupConfig) -> Option<BackupConfig> {
    let section = backup.section("second");
    if !section.has("destination_path") {
        section.error(
            "destination_path",
            "is missing",
            "name the second store, or remove the section `second`",
        );
    }
    let mut second = read_store(&section, backup, Some(first.own_calendar.clone()))?;
    second.name = StoreName::Second;
    second.calendar_of_store = BackupSettings(calendar::texts(&section));
    second.key = second.key.or_else(|| first.key.clone());
    for (name, value) in first.options.iter().filter(|(name, _)| !name.starts_with("repo")) {
        second.options.entry(name.clone()).or_insert_with(|| value.clone());
    }
    let [first_key, second_key] =
        [first, &second].map(|store| store.key.as_ref().map(Secret::reveal));
    if first.is_encrypted && first_key != second_key {
        section.error(
            "encryption_key_file",
            "has another key than the first store",
            "remove it; both stores use the same key",
        );
    }
    if first.host().is_some() && second.host().is_some() {
        section.error(
            "host",
            "can be set for only one of the two stores",
            "use a bucket, or a directory that all members mount",
        );
    }
    if overlap(first, &second) {
        section.error(
            "destination_path",
            "is the same as that of the first store, or overlaps it",
            "choose another bucket or path",
        );
    }
    Some(second)
}

/// Other names for the same place are found when the leader opens the store.
fn overlap(first: &BackupConfig, second: &BackupConfig) -> bool {
    let server = |store: &BackupConfig| {
        store.endpoint.as_ref().map(|address| address.to_string().to_lowercase())
    };
    let is_same_root = match (&first.store, &second.store) {
        (Store::Directory { .. }, Store::Directory { .. }) => true,
        (Store::S3 { bucket: one, .. }, Store::S3 { bucket: other, .. })
        | (Store::Gcs { bucket: one, .. }, Store::Gcs { bucket: other, .. })
        | (Store::Azure { container: one, .. }, Store::Azure { container: other, .. }) => {
            one == other && server(first) == server(second)
        }
        _ => false,
    };
    is_same_root
        && nested(&normalized(Path::new(&first.path)), &normalized(Path::new(&second.path)))
}
