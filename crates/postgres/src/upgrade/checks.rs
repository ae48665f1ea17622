//! Checks whether this member's machine is ready for another major version.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use howdah_os::files::bytes_below;
use howdah_os::volume::{Space, free_bytes};
use howdah_pgdata::conf::adopted_values::values_in;
use howdah_pgdata::conf::judge::{Judge, Parameters};
use howdah_pgdata::data::layout::{Layout, tablespace_links};
use howdah_pgdata::data::swap;
use howdah_pgdata::install::Install;
use howdah_pgdata::versions;
use serde::{Deserialize, Serialize};

use super::survey::Needs;
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::upgrade_files::{POSTGRES_DIRS, failed, workshop};

const PROGRAMS: [&str; 8] =
    ["initdb", "pg_ctl", "pg_dump", "pg_dumpall", "pg_restore", "pg_upgrade", "psql", "vacuumdb"];
/// The lines of `pg_controldata` that PostgreSQL compares with its own build before it starts.
const FORMAT: [&str; 10] = [
    "pg_control version number",
    "Catalog version number",
    "Maximum data alignment",
    "Database block size",
    "Blocks per segment of large relation",
    "Pages per SLRU segment",
    "WAL block size",
    "Maximum length of identifiers",
    "Maximum columns in an index",
    "Float8 argument passing",
];
/// The default of `max_active_replication_origins`.
const ORIGINS: u32 = 10;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    /// Such as `18.1`; empty if the programs are missing.
    pub version: String,
    /// What is not installed or not possible on this machine, each with its remedy.
    pub missing: Vec<String>,
    /// The parameters that the new version refuses, each with its remedy.
    pub refused: Vec<String>,
    /// What the upgrade would damage or lose on this member, each with its remedy.
    #[serde(default)]
    pub obstacles: Vec<String>,
    /// For each database, the extensions of which the new version has a newer one.
    pub updates: BTreeMap<String, Vec<String>>,
    /// See [`format_of`].
    pub format: BTreeMap<String, String>,
    pub data_bytes: u64,
    /// On the volume of the data directory.
    pub free_bytes: u64,
    /// Each volume has room for a second copy of its part of the data.
    pub has_room_for_copy: bool,
    /// A copy of a file shares its blocks with the original, and takes no time.
    pub can_clone: bool,
}

pub async fn findings(
    postgres: &Arc<LocalPostgres>,
    to: u32,
    needs: Needs,
) -> Result<Findings, RequestError> {
    let obstacles = super::obstacles::of_member(postgres, to, &needs).await?;
    let postgres = postgres.clone();
    howdah_os::spawn_blocking(move || {
        let mut findings = Findings { obstacles, ..Findings::default() };
        findings.measure(&postgres.data_dir())?;
        match postgres.context.programs.find(to) {
            Ok(new) => findings.examine(&postgres, new, &needs)?,
            Err(why) => findings.missing.push(why.to_string()),
        }
        Ok(findings)
    })
    .await?
}

/// The format of the data that this machine's programs of the version `to` have created in `data_dir`.
pub async fn format_of(
    postgres: &LocalPostgres,
    to: u32,
    data_dir: &Path,
) -> Result<BTreeMap<String, String>, RequestError> {
    let install = postgres.context.programs.find(to).map_err(failed)?;
    let printed = install.tool("pg_controldata").arg(data_dir).run(|_| ()).await?.stdout;
    let lines = printed
        .lines()
        .filter_map(|line| line.split_once(':'))
        .filter(|(label, _)| FORMAT.contains(label));
    Ok(lines.map(|(label, value)| (label.to_owned(), value.trim().to_owned())).collect())
}

impl Findings {
    fn examine(
        &mut self,
        postgres: &LocalPostgres,
        new: &Install,
        needs: &Needs,
    ) -> Result<(), RequestError> {
        let data_dir = postgres.data_dir();
        let to = new.major;
        let judge = Judge { bin_dir: &new.bin_dir, user: &postgres.context.os_user };
        let mut words = new.version.split_whitespace();
        self.version = words
            .find(|word| word.starts_with(|c: char| c.is_ascii_digit()))
            .unwrap_or_default()
            .to_owned();
        let lacks =
            |what: String| format!("{what} is not installed for PostgreSQL {to}; install it");
        let programs = PROGRAMS.into_iter().filter(|name| !new.bin_dir.join(name).is_file());
        self.missing.extend(programs.map(|name| lacks(format!("the program {name}"))));
        self.missing.extend(workshop::unusable_path(&data_dir)?);
        self.missing
            .extend(swap::check_possible(&Layout::of(&data_dir)?).err().map(|why| why.to_string()));

        let dir = extension_dir(new);
        let sources = parameters(postgres, to)?;
        let further =
            sources.get("extension_control_path").into_iter().flat_map(|(path, _)| path.split(':'));
        let dirs: Vec<PathBuf> =
            further.map(|dir| Path::new(dir).join("extension")).chain(dir.clone()).collect();
        let mut lacks_extension = false;
        for (name, databases) in &needs.extensions {
            let Some(control) = dirs
                .iter()
                .map(|dir| dir.join(format!("{name}.control")))
                .find(|path| path.is_file())
            else {
                self.missing.push(lacks(format!("the extension {name}")) + ", or drop it");
                lacks_extension = true;
                continue;
            };
            let newest = values_in(&control)?.remove("default_version");
            for (database, _) in databases
                .iter()
                .filter(|(_, version)| newest.as_ref().is_some_and(|new| new != *version))
            {
                self.updates.entry(database.clone()).or_default().push(name.clone());
            }
        }
        if let Some(dir) =
            dir.map(|dir| dir.with_file_name("tsearch_data")).filter(|_| !lacks_extension)
        {
            let absent = needs
                .dictionary_files
                .iter()
                .map(|name| dir.join(name))
                .filter(|file| !file.exists());
            self.missing
                .extend(absent.map(|file| lacks(format!("the dictionary {}", file.display()))));
        }
        let all: Parameters<'_> =
            sources.iter().map(|(name, (value, _))| (&**name, &**value)).collect();
        let preloaded = judge.missing_libraries(&all, &data_dir).into_iter();
        self.missing.extend(
            preloaded.map(|(name, library)| lacks(format!("the library {library} in {name}"))),
        );
        let of_functions = needs
            .libraries
            .iter()
            .filter(|library| !lacks_extension && !judge.has_library(library, &all, &data_dir));
        self.missing.extend(of_functions.map(|library| lacks(format!("the library {library}"))));

        for one in judge.refused_values(&all).map_err(failed)? {
            self.refused.push(format!("{}; {}", one.cause, sources[&one.name].1));
        }
        self.examine_replication(&judge, to, &all, needs);
        Ok(())
    }

    fn examine_replication(
        &mut self,
        judge: &Judge<'_>,
        to: u32,
        all: &Parameters<'_>,
        needs: &Needs,
    ) {
        if let Some(permitted) = judge.permitted_plugins(all) {
            for plugin in needs.plugins.iter().filter(|plugin| !permitted.contains(plugin)) {
                self.refused.push(format!(
                    "PostgreSQL {to} does not permit the plugin {plugin}; update the present version to its newest minor \
                     release, and add the plugin to output_plugin_libraries"
                ));
            }
        }
        let name = "max_active_replication_origins";
        let limit = all.get(name).and_then(|value| value.parse().ok()).unwrap_or(ORIGINS);
        if versions::limits_origins(to) && needs.origins > limit {
            self.refused.push(format!(
                "{name} is too low; run `howdah edit-config -p {name}={}`",
                needs.origins
            ));
        }
    }

    fn measure(&mut self, data_dir: &Path) -> Result<(), RequestError> {
        let own = POSTGRES_DIRS.into_iter().filter(|dir| !["pg_wal", "pg_tblspc"].contains(dir));
        let mut parts = vec![(
            data_dir.to_owned(),
            own.map(|dir| bytes_below(&data_dir.join(dir))).sum::<u64>(),
        )];
        parts.extend(
            tablespace_links(data_dir)?
                .into_iter()
                .map(|(_, dir)| (dir.clone(), bytes_below(&dir))),
        );
        // For each volume, the bytes that are needed and those that are free.
        let mut volumes: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        for (dir, bytes) in &parts {
            let space = Space::of(dir).map_err(failed)?;
            let (needed, free) = volumes.entry(space.volume_id).or_default();
            *needed += bytes;
            *free = space.free_bytes;
        }
        self.data_bytes = parts.iter().map(|(_, bytes)| bytes).sum();
        self.free_bytes = free_bytes([data_dir]);
        self.can_clone = parts.iter().all(|(dir, _)| can_clone(dir));
        self.has_room_for_copy =
            volumes.values().all(|(needed, free)| needed + needed / 10 < *free);
        Ok(())
    }
}

/// The parameters that the new version would get, each with the way to remove it.
fn parameters(
    postgres: &LocalPostgres,
    to: u32,
) -> Result<BTreeMap<String, (String, String)>, RequestError> {
    let data_dir = postgres.data_dir();
    let mut all = BTreeMap::new();
    let mut add = |values: BTreeMap<String, String>, remedy: &dyn Fn(&str) -> String| {
        all.extend(values.into_iter().map(|(name, value)| (name.clone(), (value, remedy(&name)))));
    };
    // Skip parameters that neither version knows. The running server omits them, too.
    let applying = |mut values: BTreeMap<String, String>| {
        values.retain(|name, _| {
            [postgres.install().major, to]
                .into_iter()
                .any(|major| howdah_config::has_parameter(major, name))
        });
        values
    };
    let main = data_dir.join("postgresql.conf");
    add(values_in(&main)?, &|name| format!("remove {name} from {}", main.display()));
    add(applying(postgres.state().settings.parameters.clone()), &|name| {
        format!("run `howdah edit-config -p {name}=null`")
    });
    add(applying(postgres.context.member_parameters()), &|name| {
        format!("remove postgresql.parameters.{name}, and run `howdah reload`")
    });
    add(values_in(&data_dir.join("postgresql.auto.conf"))?, &|name| {
        format!("run ALTER SYSTEM RESET {name} there")
    });
    Ok(all)
}

/// Some distributions have `pg_config` only in a package for developers.
fn extension_dir(install: &Install) -> Option<PathBuf> {
    let printed = install.tool("pg_config").arg("--sharedir").output();
    let printed = printed
        .ok()
        .map(|output| PathBuf::from(String::from_utf8_lossy(&output.stdout).trim_end()));
    let program = install.postgres().canonicalize().ok()?;
    let prefix = program.parent()?.parent()?;
    let usual = ["share", "share/postgresql", "share/pgsql"].map(|dir| prefix.join(dir));
    let debian = PathBuf::from(format!("/usr/share/postgresql/{}", install.major));
    let mut candidates =
        printed.into_iter().chain(usual).chain([debian]).map(|dir| dir.join("extension"));
    candidates.find(|dir| dir.join("plpgsql.control").is_file())
}

fn can_clone(dir: &Path) -> bool {
    let [from, to] = ["original", "clone"].map(|name| dir.join(format!("pgsql_tmp.howdah_{name}")));
    let cp = howdah_pgdata::tool::Tool::at("cp".into());
    let is_cloned = fs::write(&from, [0; 8192]).is_ok()
        && cp
            .arg("--reflink=always")
            .args([&from, &to])
            .output()
            .is_ok_and(|output| output.status.success());
    for path in [from, to] {
        // PostgreSQL and its programs ignore a file with this prefix.
        let _ = fs::remove_file(path);
    }
    is_cloned
}
