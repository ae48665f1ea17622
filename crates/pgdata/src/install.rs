//! Finds the PostgreSQL programs that match a data directory.

use std::path::{Path, PathBuf};

use nix::unistd::User;

use crate::tool::Tool;
use crate::versions;

/// Where packages install the programs: the major version is between the two parts of the path.
const HOMES: [(&str, &str); 2] = [("/usr/lib/postgresql/", "/bin"), ("/usr/pgsql-", "/bin")];

/// The programs of one PostgreSQL version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Install {
    /// Directory of `postgres`, `initdb` and the other programs.
    pub bin_dir: PathBuf,
    pub major: u32,
    /// Output of `postgres --version`.
    pub version: String,
    /// Whether PostgreSQL was built with TLS.
    pub has_tls: bool,
}

/// In `postgresql.bin_dir`, this stands for the major version.
const MAJOR: &str = "{major}";

/// Where the programs of each version are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Search {
    /// In the directories of packages, or in PATH.
    #[default]
    Usual,
    /// In a directory whose path contains `{major}`.
    Pattern(String),
    /// There is only one version.
    Only(PathBuf),
}

impl Search {
    /// For this value of `postgresql.bin_dir`.
    pub fn of(bin_dir: Option<PathBuf>) -> Self {
        match bin_dir {
            None => Self::Usual,
            Some(dir) => match dir.to_str().filter(|text| text.contains(MAJOR)) {
                Some(pattern) => Self::Pattern(pattern.to_owned()),
                None => Self::Only(dir),
            },
        }
    }

    /// The configured directory for data of this version. Without data, it is that of the newest installed version.
    pub fn configured_dir(&self, major: Option<u32>) -> Option<PathBuf> {
        match self {
            Self::Usual => None,
            Self::Only(dir) => Some(dir.clone()),
            Self::Pattern(pattern) => {
                let dir = |major: u32| PathBuf::from(pattern.replace(MAJOR, &major.to_string()));
                let newest = || {
                    (versions::OLDEST..=versions::NEWEST)
                        .rfind(|major| dir(*major).join("postgres").is_file())
                };
                Some(dir(major.or_else(newest).unwrap_or(versions::NEWEST)))
            }
        }
    }

    pub fn find(&self, major: u32) -> Result<Install, InstallError> {
        self.find_with(major, Install::at)
    }

    /// For a process that may run as root: the programs run as PostgreSQL's user.
    pub fn find_as(&self, major: u32, user: &User) -> Result<Install, InstallError> {
        self.find_with(major, |dir| {
            Install::examine(dir, |program| Tool::at(program).as_user(user))
        })
    }

    fn find_with(
        &self,
        major: u32,
        examine: impl Fn(&Path) -> Result<Install, InstallError>,
    ) -> Result<Install, InstallError> {
        let dir = self.configured_dir(Some(major)).or_else(|| search(Some(major)).ok());
        let found = dir
            .filter(|dir| dir.join("postgres").is_file())
            .map(|dir| examine(&dir))
            .transpose()?;
        found.filter(|install| install.major == major).ok_or_else(|| match self {
            Self::Only(bin_dir) => InstallError::OnlyOther { bin_dir: bin_dir.clone(), major },
            Self::Usual | Self::Pattern(_) => InstallError::NotInstalled { major },
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    #[error("PostgreSQL {major} is not installed; install it, or check postgresql.bin_dir")]
    NotInstalled { major: u32 },
    #[error("{} does not contain PostgreSQL {major}; remove postgresql.bin_dir, or write {{major}} in it, and run \
        `howdah restart --agents`", bin_dir.display())]
    OnlyOther { bin_dir: PathBuf, major: u32 },
    #[error("no PostgreSQL programs found in {searched}; install them or set postgresql.bin_dir")]
    NotFound { searched: String },
    #[error("cannot run {}: {why}; set postgresql.bin_dir to a working installation",
        program.display())]
    Broken { program: PathBuf, why: String },
    #[error("{} contains PostgreSQL {major}; Howdah supports versions {} to {}", bin_dir.display(),
        versions::OLDEST, versions::NEWEST)]
    Unsupported { bin_dir: PathBuf, major: u32 },
    #[error("{} contains PostgreSQL {programs}, but the data directory has version {data}; \
        set postgresql.bin_dir to version {data}", bin_dir.display())]
    OtherMajor {
        bin_dir: PathBuf,
        programs: u32,
        /// Major version in `PG_VERSION`.
        data: u32,
    },
}

impl Install {
    /// Uses `bin_dir` if given. Otherwise searches the directories of packages for the version of
    /// the data directory or, without data, for the newest supported version, and then PATH for any
    /// version. Fails if the programs do not match the data.
    pub fn find(bin_dir: Option<&Path>, data_dir: Option<&Path>) -> Result<Self, InstallError> {
        let data = data_dir.and_then(data_major);
        let install = match bin_dir {
            Some(dir) => Self::at(dir)?,
            None => Self::at(&search(data)?)?,
        };
        match data {
            Some(data) if data != install.major => Err(InstallError::OtherMajor {
                bin_dir: install.bin_dir,
                programs: install.major,
                data,
            }),
            _ => Ok(install),
        }
    }

    pub fn at(bin_dir: &Path) -> Result<Self, InstallError> {
        Self::examine(bin_dir, Tool::at)
    }

    fn examine(bin_dir: &Path, tool: impl Fn(PathBuf) -> Tool) -> Result<Self, InstallError> {
        let program = bin_dir.join("postgres");
        let broken = |why: String| InstallError::Broken { program: program.clone(), why };
        let output = tool(program.clone()).arg("--version").output();
        let output = output.map_err(|e| broken(e.to_string()))?;
        let version = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        let major = versions::major_of(&version)
            .ok_or_else(|| broken(format!("`--version` prints {version:?} ({})", output.status)))?;
        if !versions::supported(major) {
            return Err(InstallError::Unsupported { bin_dir: bin_dir.to_owned(), major });
        }
        let described = tool(program.clone()).arg("--describe-config").output();
        let described = described.map_err(|e| broken(e.to_string()))?;
        let has_tls = has_tls(&String::from_utf8_lossy(&described.stdout));
        Ok(Self { bin_dir: bin_dir.to_owned(), major, version, has_tls })
    }

    /// A call of one of these programs.
    pub fn tool(&self, name: &str) -> Tool {
        Tool::at(self.bin_dir.join(name))
    }

    pub fn postgres(&self) -> PathBuf {
        self.bin_dir.join("postgres")
    }
}

/// In a build without TLS, the default of `ssl_ciphers` is `none` (guc_tables.c).
pub(crate) fn has_tls(described: &str) -> bool {
    let ciphers = described.lines().find(|line| line.starts_with("ssl_ciphers\t"));
    ciphers.is_some_and(|line| line.split('\t').nth(4) != Some("none"))
}

/// Major version in a data directory's `PG_VERSION`.
pub fn data_major(data_dir: &Path) -> Option<u32> {
    versions::major_of(&std::fs::read_to_string(data_dir.join("PG_VERSION")).ok()?)
}

/// Searches the directories of packages for the version of the data, or for the newest supported one, and then PATH.
pub fn search(data: Option<u32>) -> Result<PathBuf, InstallError> {
    let majors: Vec<u32> = match data {
        Some(major) => vec![major],
        None => (versions::OLDEST..=versions::NEWEST).rev().collect(),
    };
    let homes = majors
        .iter()
        .flat_map(|major| HOMES.map(|(before, after)| format!("{before}{major}{after}")));
    let mut candidates: Vec<PathBuf> = homes.map(PathBuf::from).collect();
    candidates.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let found = candidates.iter().find(|dir| dir.is_absolute() && dir.join("postgres").is_file());
    found.cloned().ok_or_else(|| InstallError::NotFound {
        searched: candidates.iter().map(|d| d.display().to_string()).collect::<Vec<_>>().join(", "),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fake(version: &str) -> tempfile::TempDir {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("postgres");
        std::fs::write(&program, format!("#!/bin/sh\necho '{version}'\n")).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        dir
    }

    #[test]
    fn programs_must_match_the_version_of_the_data() {
        let bin = fake("postgres (PostgreSQL) 16.4");
        let data = tempfile::tempdir().unwrap();
        let find = || Install::find(Some(bin.path()), Some(data.path()));
        assert_eq!(find().unwrap().major, 16);
        std::fs::write(data.path().join("PG_VERSION"), "16\n").unwrap();
        assert_eq!(find().unwrap().version, "postgres (PostgreSQL) 16.4");
        std::fs::write(data.path().join("PG_VERSION"), "15\n").unwrap();
        assert!(matches!(find(), Err(InstallError::OtherMajor { programs: 16, data: 15, .. })));
    }

    #[test]
    fn a_check_does_not_run_the_programs_as_root() {
        use std::os::unix::fs::PermissionsExt as _;
        let bin = fake("postgres (PostgreSQL) 16.4, run by '$(id -u)'");
        std::fs::set_permissions(bin.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let user = crate::conf::judge::server_user("postgres").unwrap();
        let found = Search::Only(bin.path().to_owned()).find_as(16, &user).unwrap();
        assert!(found.version.ends_with(&format!("run by {}", user.uid)), "{found:?}");
    }

    #[test]
    fn unusable_programs_are_rejected() {
        let at = |version: &str| Install::at(fake(version).path());
        let old = at("postgres (PostgreSQL) 13.1");
        assert!(matches!(old, Err(InstallError::Unsupported { major: 13, .. })), "{old:?}");
        assert!(matches!(at("what"), Err(InstallError::Broken { .. })));
        let none = Install::at(Path::new("/nonexistent"));
        assert!(matches!(none, Err(InstallError::Broken { .. })));
    }
}
