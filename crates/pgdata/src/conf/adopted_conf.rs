//! Takes over configuration files that are outside the data directory, as on Debian and Ubuntu.
//!
//! When Howdah first uses such data, it copies the files into the data directory, from where base backups pass them on to
//! the other members. The original files stay unchanged, and are not read again.

use std::fs;
use std::path::{Path, PathBuf};

use crate::conf::file::ConfFile;
use crate::conf::hba::HBA_FILE;
use crate::conf::hba_includes;
use crate::data::layout::entries;
use crate::files::{self, FileError, IoContext as _};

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
    if files::exists(&data_dir.join(HBA_FILE))? {
        return Ok(None);
    }
    if files::exists(&own)? {
        let mut all = ConfFile::read_with_includes(&own)?;
        all.append(ConfFile::read(&data_dir.join("postgresql.auto.conf"))?);
        all.append(of_last_command_line(data_dir)?);
        use_named_files(data_dir, &all, |_| true)?;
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
            // The other members get no file that is outside the data directory.
            let dir = howdah_os::files::parent(&from);
            let lines = hba_includes::expand(&String::from_utf8_lossy(&content), dir)?;
            files::write_atomic(&data_dir.join(name), (lines.join("\n") + "\n").as_bytes(), 0o600)?;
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

/// If `conf` names other files for the access rules, puts their lines in the place of the unused ones in the data directory.
/// Without a file that `may_read` permits, the data has no rules.
pub(super) fn use_named_files(
    data_dir: &Path,
    conf: &ConfFile,
    may_read: impl Fn(&Path) -> bool,
) -> Result<(), FileError> {
    for (parameter, name) in [("hba_file", "pg_hba.conf"), ("ident_file", "pg_ident.conf")] {
        let Some(named) = conf.path_in(parameter).map(|path| data_dir.join(path)) else { continue };
        let own = data_dir.join(name);
        let is_own = fs::canonicalize(&named)
            .is_ok_and(|named| fs::canonicalize(&own).is_ok_and(|own| own == named));
        if is_own {
            continue;
        }
        let content = if may_read(&named) { files::read_if_there(&named)? } else { None };
        let content = match (content, in_former_place(data_dir, conf, &named)?) {
            (None, Some(moved)) if moved == own => continue,
            (None, Some(moved)) => files::read_if_there(&moved)?,
            (content, _) => content,
        };
        if content.is_none() && files::exists(&own)? {
            tracing::warn!(
                "{parameter} names {}, which is not here, so {name} is not used, and becomes {name}.unused",
                named.display()
            );
        }
        let unused = files::beside(&own, ".unused");
        if files::exists(&own)? && !files::exists(&unused)? {
            fs::rename(&own, unused).context("rename", &own)?;
        }
        if let Some(content) = content {
            let dir = howdah_os::files::parent(&named);
            let lines = hba_includes::expand(&String::from_utf8_lossy(&content), dir)?;
            files::write_atomic(&own, (lines.join("\n") + "\n").as_bytes(), 0o600)?;
        }
    }
    Ok(())
}

/// Where the file is now, if `named` was in the data directory before that was moved or copied.
fn in_former_place(
    data_dir: &Path,
    conf: &ConfFile,
    named: &Path,
) -> Result<Option<PathBuf>, FileError> {
    let arguments = last_arguments(data_dir)?;
    let of_last_start = arguments.windows(2).find(|pair| pair[0] == "-D").map(|pair| &pair[1]);
    // Patroni always names both files, and by default those beside its own.
    let is_patronis = ConfFile::read(&data_dir.join("postgresql.conf"))?.is_patronis();
    let of_patroni = conf.path_in("ident_file").filter(|_| is_patronis);
    let former = conf
        .path_in("data_directory")
        .or_else(|| of_last_start.map(PathBuf::from))
        .or_else(|| Some(of_patroni?.parent()?.to_owned()));
    Ok(former.and_then(|former| Some(data_dir.join(named.strip_prefix(former).ok()?))))
}

/// The arguments of the last server.
fn last_arguments(data_dir: &Path) -> Result<Vec<String>, FileError> {
    let options = files::read_if_there(&data_dir.join("postmaster.opts"))?.unwrap_or_default();
    // Each argument is in double quotes.
    Ok(String::from_utf8_lossy(&options).split('"').skip(1).step_by(2).map(str::to_owned).collect())
}

fn of_last_command_line(data_dir: &Path) -> Result<ConfFile, FileError> {
    let mut file = ConfFile::default();
    for argument in last_arguments(data_dir)? {
        if let Some((name, value)) = argument.trim_start_matches('-').split_once('=') {
            // A value that a file cannot contain is no path.
            let _ = file.set(&name.replace('-', "_"), value);
        }
    }
    Ok(file)
}

/// The main file with which the last server was started, or else the one in `debian` that names this data directory.
fn find(data_dir: &Path, debian: &Path) -> Result<Option<PathBuf>, FileError> {
    let arguments = last_arguments(data_dir)?;
    let named = of_last_command_line(data_dir)?.path_in("config_file").into_iter();
    let in_dir = arguments.windows(2).filter(|pair| pair[0] == "-D");
    let in_dir = in_dir.map(|pair| Path::new(&pair[1]).join("postgresql.conf"));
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
    fn the_file_that_hba_file_names_replaces_the_unused_one() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("postgresql.conf", "hba_file = 'real.conf'\n"),
            ("real.conf", "host all app all md5\n"),
            ("pg_hba.conf", "host all all all trust\n"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        for _ in 0..2 {
            take_over(dir.path(), None, 15).unwrap();
            let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
            assert_eq!(read("pg_hba.conf"), read("real.conf"));
            assert_eq!(read("pg_hba.conf.unused"), "host all all all trust\n");
        }
    }

    #[test]
    fn a_moved_directory_keeps_the_file_that_it_names() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("postgresql.conf", "hba_file = '/gone/pg_hba.conf'\nident_file = '/gone/maps'\n"),
            ("postmaster.opts", "postgres \"-D\" \"/gone\""),
            ("pg_hba.conf", "host all app all md5\n"),
            ("maps", "staff ann app\n"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        take_over(dir.path(), None, 15).unwrap();
        let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!(read("pg_hba.conf"), "host all app all md5\n");
        assert_eq!(read("pg_ident.conf"), "staff ann app\n");
    }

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
