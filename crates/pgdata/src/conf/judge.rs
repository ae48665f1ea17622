//! Runs the installed PostgreSQL programs, to let them judge a configuration. No server is started, and no file is
//! created.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::{Uid, User};

use super::memory::{self, Memory};
use super::settings::boolean;
use crate::tool::Tool;

/// Parameters that name libraries, and the directory below `$libdir` in which PostgreSQL searches first.
const LIBRARIES: [(&str, Option<&str>); 5] = [
    ("shared_preload_libraries", None),
    ("session_preload_libraries", None),
    ("local_preload_libraries", Some("plugins")),
    ("archive_library", None),
    ("oauth_validator_libraries", None),
];

/// Parameters, by their names in lower case.
pub type Parameters<'a> = BTreeMap<&'a str, &'a str>;

/// A parameter that the server refuses, as a whole or in part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftOut {
    pub name: String,
    pub value: String,
    /// The part of the value that it accepts, if any.
    pub rest: Option<String>,
    /// It does not contain the value, which may be a secret.
    pub cause: String,
}

fn stdout(tool: Tool) -> Option<String> {
    let output = tool.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The installed `postgres`.
pub struct Judge<'a> {
    pub bin_dir: &'a Path,
    pub user: &'a User,
}

/// The user that PostgreSQL runs as: this one, or the named one if this is root.
pub fn server_user(name: &str) -> Option<User> {
    let user = match Uid::effective() {
        uid if uid.is_root() => User::from_name(name),
        uid => User::from_uid(uid),
    };
    user.ok().flatten().filter(|user| !user.uid.is_root())
}

/// Returns the names of the parameters that the installed server has, in lower case. `None` if it cannot be run.
pub fn parameter_names(bin_dir: &Path, user_name: &str) -> Option<BTreeSet<String>> {
    let user = server_user(user_name).filter(|_| bin_dir.is_absolute())?;
    let described =
        stdout(Tool::at(bin_dir.join("postgres")).as_user(&user).arg("--describe-config"))?;
    let names = described.lines().filter_map(|line| line.split_once('\t'));
    Some(names.map(|(name, _)| name.to_ascii_lowercase()).collect())
}

impl Judge<'_> {
    /// The real server gets the variables that begin with `PG`, too. `ssl_passphrase_command` may need one.
    pub(super) fn postgres(&self) -> Tool {
        let postgres = Tool::at(self.bin_dir.join("postgres")).as_user(self.user);
        postgres.with_environment().env("LC_ALL", "C")
    }

    /// Lets the server read these parameters. Returns its message if it refuses them.
    pub fn refusal(&self, parameters: &[(&str, &str)]) -> io::Result<Option<String>> {
        Ok(self.value("port", parameters)?.err())
    }

    /// The value that `name` has with these parameters, in its base unit; or the server's message.
    fn value(&self, name: &str, parameters: &[(&str, &str)]) -> io::Result<Result<String, String>> {
        // A file in memory, because values can contain secrets, and arguments are visible to all users. A pipe is not
        // sufficient: the server reads the file twice.
        let mut file = File::from(memfd_create("postgresql.conf", MFdFlags::MFD_CLOEXEC)?);
        for (name, value) in parameters {
            let value = crate::conf::settings::quote(name, value).map_err(io::Error::other)?;
            writeln!(file, "{name} = {value}")?;
        }
        // With -C, the server prints a parameter and exits before it uses the data directory.
        let output = self
            .postgres()
            .args(["-C", name, "--config-file=/proc/self/fd/0", "-D", "/"])
            .output_with(file.into(), std::time::Duration::MAX)?;
        let log = String::from_utf8_lossy(&output.stderr);
        let value = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        Ok(if output.status.success() { Ok(value) } else { Err(messages(&log)) })
    }

    /// The plugins that logical slots may use. `None` if this release permits all.
    pub fn permitted_plugins(&self, parameters: &Parameters<'_>) -> Option<Vec<String>> {
        let name = "output_plugin_libraries";
        let configured = parameters.get(name).map(|value| (name, *value));
        Some(list(&self.value(name, configured.as_slice()).ok()?.ok()?))
    }

    /// The parameters with which the kernel would not give the server its shared memory.
    pub fn without_memory(&self, parameters: &Parameters<'_>) -> Vec<LeftOut> {
        let in_base_unit = |name: &str| {
            let value = *parameters.get(name)?;
            // A number without a unit needs no server.
            let plain = value.parse::<u64>().ok().filter(|_| !value.starts_with('0'));
            plain.or_else(|| self.value(name, &[(name, value)]).ok()?.ok()?.parse().ok())
        };
        let values = memory::PARAMETERS
            .into_iter()
            .filter_map(|(name, _)| Some((name, in_base_unit(name)?)));
        let needs_huge_pages =
            parameters.get("huge_pages").is_some_and(|value| boolean(value) == Some(true));
        let shortages = Memory::of_this_machine().shortages(values.collect(), needs_huge_pages);
        let left_out = |(name, cause): (&str, String)| {
            let value = (*parameters.get(name)?).to_owned();
            Some(LeftOut { name: name.to_owned(), value, rest: None, cause })
        };
        shortages.into_iter().filter_map(left_out).collect()
    }

    /// The parameters that the server refuses, alone or together with earlier ones.
    pub fn refused_values(&self, parameters: &Parameters<'_>) -> io::Result<Vec<LeftOut>> {
        let all: Vec<(&str, &str)> =
            parameters.iter().map(|(name, value)| (*name, *value)).collect();
        if all.is_empty() || self.refusal(&all)?.is_none() {
            return Ok(Vec::new());
        }
        // If the server fails without any parameter, it cannot judge them.
        if let Some(message) = self.refusal(&[])? {
            return Err(io::Error::other(message));
        }
        let mut accepted = Vec::new();
        let mut refused = Vec::new();
        for (name, value) in all {
            accepted.push((name, value));
            if let Some(message) = self.refusal(&accepted)? {
                accepted.pop();
                let cause = message.replace(&format!(": \"{value}\""), "");
                refused.push(LeftOut {
                    name: name.to_owned(),
                    value: value.to_owned(),
                    rest: None,
                    cause,
                });
            }
        }
        Ok(refused)
    }

    /// Each library that is not installed, with the parameter that names it.
    pub fn missing_libraries(
        &self,
        parameters: &Parameters<'_>,
        data_dir: &Path,
    ) -> Vec<(&'static str, String)> {
        let names_any = LIBRARIES.iter().any(|(name, _)| parameters.contains_key(name));
        let Some(libdir) = names_any.then(|| self.library_dir()).flatten() else {
            return Vec::new();
        };
        let search = parameters.get("dynamic_library_path").copied().unwrap_or("$libdir");
        let mut missing = Vec::new();
        for (name, below) in LIBRARIES {
            let search =
                below.map_or_else(|| search.to_owned(), |below| format!("$libdir/{below}"));
            let mut libraries = list(parameters.get(name).copied().unwrap_or_default());
            libraries.retain(|library| !has_library(library, &search, &libdir, data_dir));
            missing.extend(libraries.into_iter().map(|library| (name, library)));
        }
        missing
    }

    /// Whether the library of a C function is installed. If that cannot be determined, it counts as installed.
    pub fn has_library(&self, library: &str, parameters: &Parameters<'_>, data_dir: &Path) -> bool {
        let search = parameters.get("dynamic_library_path").copied().unwrap_or("$libdir");
        self.library_dir().is_none_or(|libdir| has_library(library, search, &libdir, data_dir))
    }

    /// The lists of preloaded libraries that name missing ones. These would prevent the start, or every session.
    pub fn missing_preloaded(&self, parameters: &Parameters<'_>, data_dir: &Path) -> Vec<LeftOut> {
        let missing = self.missing_libraries(parameters, data_dir);
        let lists = parameters.iter().filter(|(name, _)| name.ends_with("_preload_libraries"));
        let left_out = lists.filter_map(|(name, value)| {
            let is_missing =
                |library: &String| missing.iter().any(|one| (one.0, &one.1) == (*name, library));
            let (absent, installed): (Vec<_>, Vec<_>) =
                list(value).into_iter().partition(is_missing);
            let installed: Vec<String> =
                installed.iter().map(|library| format!("\"{library}\"")).collect();
            (!absent.is_empty()).then(|| LeftOut {
                name: (*name).to_owned(),
                value: (*value).to_owned(),
                rest: Some(installed.join(",")),
                cause: format!("not installed: {}", absent.join(", ")),
            })
        });
        left_out.collect()
    }

    /// The directory that `$libdir` stands for, if it can be found.
    pub fn library_dir(&self) -> Option<PathBuf> {
        // Some distributions have pg_config only in a package for developers.
        let pg_config = self.bin_dir.join("pg_config");
        let printed = stdout(Tool::at(pg_config).as_user(self.user).arg("--pkglibdir"));
        let program = self.bin_dir.join("postgres").canonicalize().ok()?;
        let prefix = program.parent()?.parent()?;
        let usual =
            ["lib", "lib/postgresql", "lib64/pgsql", "lib/pgsql"].map(|dir| prefix.join(dir));
        let mut candidates =
            usual.into_iter().chain(printed.map(|dir| PathBuf::from(dir.trim_end())));
        // Every installation has this library.
        candidates.find(|dir| dir.join("plpgsql.so").is_file())
    }
}

/// Returns the messages in the server's log, without their prefixes and without those about the temporary file.
pub(super) fn messages(log: &str) -> String {
    let texts = log.lines().map(|line| line.split_once(":  ").map_or(line, |(_, text)| text));
    let texts = texts.filter(|text| {
        !text.contains("postgresql.auto.conf") && !text.ends_with("contains errors")
    });
    let texts = texts.map(|text| text.split(" in file \"/proc/").next().unwrap_or(text));
    texts.map(|text| text.trim_end_matches('.')).collect::<Vec<_>>().join(": ")
}

/// Searches as PostgreSQL's `expand_dynamic_library_name` does.
fn has_library(library: &str, search: &str, libdir: &Path, data_dir: &Path) -> bool {
    let paths: Vec<String> = match library.contains('/') {
        true => vec![library.to_owned()],
        false => search.split(':').map(|dir| format!("{dir}/{library}")).collect(),
    };
    let exists = |path: &String| {
        let path = path.replacen("$libdir", &libdir.to_string_lossy(), 1);
        data_dir.join(format!("{path}.so")).is_file() || data_dir.join(path).is_file()
    };
    // Finally, PostgreSQL lets the dynamic linker search the directories of the system.
    paths.iter().any(exists) || (library.starts_with("lib") && library.contains(".so"))
}

/// Splits a list of libraries. An item that contains a comma is in double quotes.
fn list(text: &str) -> Vec<String> {
    let mut in_quotes = false;
    let items = text.split(|c| {
        in_quotes ^= c == '"';
        c == ',' && !in_quotes
    });
    let items = items.map(|item| item.trim().trim_matches('"').to_owned());
    items.filter(|item| !item.is_empty()).collect()
}
