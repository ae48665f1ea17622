//! The `pg_hba.conf` and `pg_ident.conf` of data that Howdah has not created.
//!
//! As in Patroni, `bootstrap.pg_hba` applies only to data from `initdb`: on existing data, these lines could admit
//! clients that its owner has kept out. Such data is marked when Howdah first uses it. The marker is in the data
//! directory, so that copies and rewinds pass it on together with `pg_hba.conf`.

use std::path::Path;

use crate::conf::hba::HBA_FILE;
use crate::files::{self, FileError};

const MARKER: &str = "howdah_adopted";

/// Marks data that has no HBA file of Howdah yet. Call this before the file is written.
pub fn mark_if_new(data_dir: &Path) -> Result<(), FileError> {
    if files::exists(&data_dir.join(HBA_FILE))? {
        return Ok(());
    }
    mark(data_dir)
}

/// Lets the data's own files apply.
pub fn mark(data_dir: &Path) -> Result<(), FileError> {
    files::write_atomic(&data_dir.join(MARKER), b"", 0o600)
}

/// Adds a warning to the files that `initdb` has written, unless their lines apply.
pub fn label_unused(data_dir: &Path) -> Result<(), FileError> {
    if files::exists(&data_dir.join(MARKER))? {
        return Ok(());
    }
    for (name, place) in
        [("pg_hba", "with `howdah edit-config`"), ("pg_ident", "in each member's configuration")]
    {
        let file = data_dir.join(format!("{name}.conf"));
        let label = format!(
            "# THIS FILE HAS NO EFFECT while Howdah runs this server.\n# Set postgresql.{name} {place} instead.\n\n"
        );
        if let Some(text) = files::read_if_there(&file)? {
            files::write_atomic(&file, &[label.as_bytes(), &text].concat(), 0o600)?;
        }
    }
    Ok(())
}

/// The lines of the file `name`; `None` if Howdah has created the data, or if the file is missing.
pub fn lines(data_dir: &Path, name: &str) -> Result<Option<Vec<String>>, FileError> {
    if !files::exists(&data_dir.join(MARKER))? {
        return Ok(None);
    }
    Ok(files::read_if_there(&data_dir.join(name))?.map(|bytes| {
        // A backslash continues a line.
        let text = String::from_utf8_lossy(&bytes).replace(['\r', '\0'], "").replace("\\\n", "");
        let rules =
            text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        // Without any line, the default lines would apply.
        std::iter::once(format!("# From {name}")).chain(rules.map(str::to_owned)).collect()
    }))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_data_that_howdah_has_not_created_keeps_its_lines() {
        for is_new in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let text = "# comment\r\n\r\nhost app \\\r\n  app 10.0.0.0/8 md5\r\n";
            fs::write(dir.path().join("pg_hba.conf"), text).unwrap();
            if !is_new {
                fs::write(dir.path().join(HBA_FILE), "").unwrap();
            }
            for _ in 0..2 {
                mark_if_new(dir.path()).unwrap();
                fs::write(dir.path().join(HBA_FILE), "").unwrap();
            }
            let expected =
                ["# From pg_hba.conf", "host app   app 10.0.0.0/8 md5"].map(str::to_owned);
            assert_eq!(
                lines(dir.path(), "pg_hba.conf").unwrap(),
                is_new.then(|| expected.to_vec())
            );
        }
    }
}
