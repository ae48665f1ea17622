//! Takes over configuration files that are outside the data directory, as on Debian and Ubuntu.
//!
//! When Howdah first uses such data, it copies the files into the data directory, from where base backups pass them on to
//! the other members. The original files stay unchanged, and are not read again.

use std::fs;
use std::path::{Path, PathBuf};

use crate::conf::file::ConfFile;
use crate::conf::hba::HBA_FILE;
use crate::data::layout::entries;
use crate::files::{self, FileError};

/// Debian's packages keep the configuration in `VERSION/NAME` below this directory.
const DEBIAN: &str = "/etc/postgresql";
/// The commands of `howdah init` give the main file this name, so that Debian's tools ignore the cluster.
const UNUSED: &str = "postgresql.conf.unused";
/// These parameters name files and directories of the previous installation, which other members do not have.
const LOCATIONS: [&str; 5] =
    ["data_directory", "hba_file", "ident_file", "external_pid_file", "stats_temp_directory"];

/// Copies the configuration into a data directory that has none. Returns the file from which it was taken.
pub fn take_over(
    data_dir: &Path,
    config_dir: Option<&Path>,
    major: u32,
) -> Result<Option<PathBuf>, FileError> {
    let own = data_dir.join("postgresql.conf");
    if files::exists(&own)? || files::exists(&data_dir.join(HBA_FILE))? {
        return Ok(None);
    }
    let main = match config_dir.and_then(main_file) {
        Some(main) => Some(main),
        None => find(data_dir, &Path::new(DEBIAN).join(major.to_string()))?,
    };
    let Some(main) = main else {
        tracing::warn!("{} does not exist, and no other configuration was found", own.display());
        return Ok(None);
    };
    let mut original = ConfFile::read_with_includes(&main)?;
    for (parameter, name) in [("hba_file", "pg_hba.conf"), ("ident_file", "pg_ident.conf")] {
        let from = original.path_in(parameter).unwrap_or_else(|| main.with_file_name(name));
        if let Some(content) = files::read_if_there(&from)? {
            files::write_atomic(&data_dir.join(name), &content, 0o600)?;
        }
    }
    original.comment_out(&LOCATIONS);
    let mut copy = ConfFile::new(
        format!("# Howdah took this file over from {:?}.", main.display().to_string()).as_bytes(),
    );
    copy.append(original);
    // Written last, because it shows that the work is done.
    copy.write(&own)?;
    Ok(Some(main))
}

/// The main file with which the last server was started, or else the one in `debian` that names this data directory.
fn find(data_dir: &Path, debian: &Path) -> Result<Option<PathBuf>, FileError> {
    let options = files::read_if_there(&data_dir.join("postmaster.opts"))?.unwrap_or_default();
    let options = String::from_utf8_lossy(&options);
    // Each argument is in double quotes.
    let arguments: Vec<&str> = options.split('"').skip(1).step_by(2).collect();
    let named = arguments.iter().filter_map(|argument| {
        let (name, path) = argument.trim_start_matches('-').split_once('=')?;
        (name.replace('-', "_") == "config_file").then(|| PathBuf::from(path))
    });
    let in_dir = arguments.windows(2).filter(|pair| pair[0] == "-D");
    let in_dir = in_dir.map(|pair| Path::new(pair[1]).join("postgresql.conf"));
    if let Some(main) = named.chain(in_dir).find(|path| path.is_absolute() && path.exists()) {
        return Ok(Some(main));
    }
    naming(data_dir, debian)
}

/// The version and the main file of a cluster of Debian that has this data directory. `pg_dropcluster` would delete the data.
pub fn debian_cluster(data_dir: &Path) -> Option<(u32, PathBuf)> {
    entries(Path::new(DEBIAN)).ok()?.into_iter().find_map(|dir| {
        Some((
            dir.file_name()?.to_str()?.parse().ok()?,
            naming(data_dir, &dir).ok()?.filter(|main| !main.ends_with(UNUSED))?,
        ))
    })
}

/// The main file below `debian` that names this data directory.
fn naming(data_dir: &Path, debian: &Path) -> Result<Option<PathBuf>, FileError> {
    let is_ours = |main: &PathBuf| {
        let dir =
            ConfFile::read_with_includes(main).ok().and_then(|file| file.path_in("data_directory"));
        dir.and_then(|dir| fs::canonicalize(dir).ok())
            .is_some_and(|dir| Some(dir) == fs::canonicalize(data_dir).ok())
    };
    Ok(entries(debian)?
        .iter()
        .filter_map(|dir| main_file(dir))
        .filter(is_ours)
        .min_by_key(|main| main.ends_with(UNUSED)))
}

fn main_file(dir: &Path) -> Option<PathBuf> {
    ["postgresql.conf", UNUSED].into_iter().map(|name| dir.join(name)).find(|main| main.exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_outside_the_data_directory_is_taken_over() {
        let root = tempfile::tempdir().unwrap();
        let (data, etc) = (root.path().join("größe's"), root.path().join("15/main"));
        fs::create_dir_all(etc.join("conf.d")).unwrap();
        fs::create_dir(&data).unwrap();
        let main = etc.join("postgresql.conf");
        let quoted = data.display().to_string().replace('\'', "''");
        let text =
            format!("data_directory = '{quoted}' # here\nwork_mem 1MB\ninclude_dir = 'conf.d'\n");
        fs::write(&main, text).unwrap();
        fs::write(etc.join("conf.d/a.conf"), "work_mem = 2MB\ninclude_if_exists 'none'\n").unwrap();
        fs::write(etc.join("conf.d/b.conf.old"), "work_mem = 3MB\n").unwrap();
        fs::write(etc.join("pg_hba.conf"), "local all all peer\n").unwrap();
        assert_eq!(find(&data, &root.path().join("15")).unwrap(), Some(main.clone()));
        assert_eq!(find(root.path(), &root.path().join("15")).unwrap(), None);
        fs::rename(&main, etc.join(UNUSED)).unwrap();
        assert_eq!(find(&data, &root.path().join("15")).unwrap(), Some(etc.join(UNUSED)));
        fs::rename(etc.join(UNUSED), &main).unwrap();

        let options =
            format!("postgres \"-D\" \"/gone\" \"-c\" \"config_file={}\"", main.display());
        fs::write(data.join("postmaster.opts"), options).unwrap();
        assert_eq!(take_over(&data, None, 15).unwrap(), Some(main));
        let copied = fs::read_to_string(data.join("postgresql.conf")).unwrap();
        let active: Vec<&str> = copied.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(active, ["work_mem 1MB", "work_mem = 2MB"]);
        assert_eq!(fs::read_to_string(data.join("pg_hba.conf")).unwrap(), "local all all peer\n");
        assert_eq!(take_over(&data, None, 15).unwrap(), None);
    }
}
