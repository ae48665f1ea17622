//! The `pg_hba.conf` and `pg_ident.conf` of data that Howdah has not created.
//!
//! As in Patroni, `bootstrap.pg_hba` applies only to data from `initdb`: on existing data, these lines could admit
//! clients that its owner has kept out. Such data is marked when Howdah first uses it. The marker is in the data
//! directory, so that copies and rewinds pass it on together with `pg_hba.conf`.

use std::path::Path;

use crate::conf::hba::{DEFAULT_LINES, HBA_FILE, HbaMode, IDENT_FILE, lines_of_user};
use crate::conf::hba_includes;
use crate::files::{self, FileError};

const MARKER: &str = "howdah_adopted";
const OWN_FILE: &str = "pg_hba.conf";

/// Marks data that has no HBA file of Howdah yet. Call this before the file is written. With `stays_closed`, data that has
/// arrived without its rules admits only clients on its own machine.
pub fn mark_if_new(data_dir: &Path, stays_closed: bool) -> Result<(), FileError> {
    if files::exists(&data_dir.join(HBA_FILE))? {
        return Ok(());
    }
    if stays_closed && !files::exists(&data_dir.join(OWN_FILE))? {
        write_lines(data_dir, &DEFAULT_LINES.map(str::to_owned))?;
    }
    mark(data_dir)
}

fn write_lines(data_dir: &Path, lines: &[String]) -> Result<(), FileError> {
    files::write_atomic(&data_dir.join(OWN_FILE), (lines.join("\n") + "\n").as_bytes(), 0o600)
}

/// If another cluster of Howdah has used this data, makes the lines that were last in force the data's own, unless they equal
/// `replacement`. If that cluster was keeping its clients out, its lines are unknown, and `if_unknown` apply.
pub fn keep_lines_of_other_cluster(
    data_dir: &Path,
    replacement: &[&str],
    if_unknown: &[&str],
) -> Result<(), FileError> {
    let read = |name| -> Result<_, FileError> {
        Ok(files::read_if_there(&data_dir.join(name))?
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    };
    let Some(text) = read(HBA_FILE)? else { return Ok(()) };
    let is_marked = files::exists(&data_dir.join(MARKER))?;
    let lines = match HbaMode::of(&text).lets_clients_in() {
        true => lines_of_user(&text),
        false if is_marked => return Ok(()),
        false => if_unknown.iter().map(|line| (*line).to_owned()).collect(),
    };
    let maps = read(IDENT_FILE)?.unwrap_or_default();
    let maps = Vec::from_iter(
        maps.lines().filter(|line| !line.starts_with('#') && !line.starts_with("howdah ")),
    );
    if lines == replacement && maps.is_empty() && !is_marked {
        return Ok(());
    }
    if !maps.is_empty() {
        files::write_atomic(
            &data_dir.join("pg_ident.conf"),
            (maps.join("\n") + "\n").as_bytes(),
            0o600,
        )?;
    }
    write_lines(data_dir, &lines)?;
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
    let Some(bytes) = files::read_if_there(&data_dir.join(name))? else { return Ok(None) };
    let rules = hba_includes::expand(&String::from_utf8_lossy(&bytes), data_dir)?;
    // Without any line, the default lines would apply.
    Ok(Some(std::iter::once(format!("# From {name}")).chain(rules).collect()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn data_without_its_rules_stays_closed() {
        let dir = tempfile::tempdir().unwrap();
        mark_if_new(dir.path(), true).unwrap();
        assert_eq!(lines(dir.path(), OWN_FILE).unwrap().unwrap()[1..], DEFAULT_LINES);
    }

    #[test]
    fn data_of_another_cluster_keeps_the_lines_that_were_in_force() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(OWN_FILE), "host all all all trust\n").unwrap();
        let text = "# Written by Howdah.\nlocal all \"postgres\" peer map=howdah\nlocal postgres \"r\" peer map=howdah\n\
                    host replication \"r\" 10.0.0.1/32 md5\nhost all \"w\" 10.0.0.1/32 md5\nhostnossl all \"r\" all reject\n\
                    host all \"bob\" all reject\nhost all app all md5\n";
        fs::write(dir.path().join(HBA_FILE), text).unwrap();
        fs::write(dir.path().join(IDENT_FILE), "howdah \"a\" \"b\"\nstaff ann app\n").unwrap();
        keep_lines_of_other_cluster(dir.path(), &[], &[]).unwrap();
        assert_eq!(lines(dir.path(), "pg_ident.conf").unwrap().unwrap()[1..], ["staff ann app"]);
        assert_eq!(
            lines(dir.path(), OWN_FILE).unwrap().unwrap()[1..],
            ["host all \"bob\" all reject", "host all app all md5"]
        );
    }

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
                mark_if_new(dir.path(), true).unwrap();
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
