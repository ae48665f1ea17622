//! Reads the sources of a configuration: a file or a directory, and the environment.
//!
//! In a directory, the files that end in `.yml` are merged in alphabetical order. Later files override single keys of
//! earlier ones. Environment variables override all files.

pub mod env;
pub mod image;
pub mod shared;
pub mod stored_backup;
pub mod translate;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use howdah_pgdata::conf::hba::HBA_FILE;
use howdah_pki::Container;

use crate::schema::error::{ConfigError, Finding};
use crate::schema::reader::{Effect, Origin, Report};
use crate::schema::value::{self, Node, Place, Value};

/// Maximum size in bytes. Some files, such as devices, never end.
const MAX_SIZE: u64 = 1 << 20;

/// The default path of the configuration.
pub const DEFAULT_PATH: &str = "/etc/howdah/howdah.yml";

#[derive(Clone, Debug)]
pub struct SourceFile {
    pub path: PathBuf,
    pub text: String,
    /// The mode, to check whether other users can read passwords.
    pub mode: u32,
}

impl SourceFile {
    pub(super) fn parse(&self) -> Result<Node, ConfigError> {
        let path: Arc<Path> = Arc::from(self.path.as_path());
        value::parse(&path, &self.text)
            .map_err(|error| ConfigError::syntax(&path, &self.text, &error))
    }

    /// The places where YAML takes a part of a value for its own syntax.
    pub(super) fn dropped_text(&self) -> Vec<(Place, &'static str)> {
        value::dropped_text(&Arc::from(self.path.as_path()), &self.text)
    }
}

/// Cluster-wide settings that take the place of `bootstrap.dcs`.
pub(super) enum Replacement {
    OfPatroni(Node),
    /// Of `apply_file`.
    OfFile(Node),
}

/// The section `settings` of a file for `howdah apply`.
pub(super) fn settings_to_apply(file: Option<&Path>) -> Result<Option<Node>, ConfigError> {
    let Some(file) = file else { return Ok(None) };
    let mut root = read_file(file.to_owned())?.parse()?;
    // In that file, `null` drops a slot.
    let slots = root.at(&["settings", "slots"]).map(Node::entries).unwrap_or_default();
    let dropped =
        slots.iter().filter(|slot| matches!(slot.node.value, crate::schema::value::Value::Null));
    for name in dropped.map(|slot| slot.key.clone()).collect::<Vec<_>>() {
        root.remove(&["settings", "slots", &name]);
    }
    Ok(root.remove(&["settings"]).map(|entry| entry.node))
}

/// The sources of a configuration.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The file or directory that the user has specified.
    pub named: PathBuf,
    /// The files in the order in which they are merged.
    pub files: Vec<SourceFile>,
    /// The environment variables that begin with `HOWDAH_` or `PATRONI_`.
    pub variables: BTreeMap<String, String>,
    /// The other variables, for `${VARIABLE}` and for those of the image.
    pub other_variables: BTreeMap<String, String>,
    /// The name of this machine.
    pub host_name: Option<String>,
    /// The names of `HOWDAH_*` variables that are not valid UTF-8.
    pub unreadable: Vec<String>,
    /// Whether this machine's data directory may be read, and its `postgres` asked about unknown parameters.
    pub ask_postgres: bool,
    pub container: Container,
    /// The volume in which the containers of a cluster share their generated secrets.
    pub shared_secrets: Option<PathBuf>,
    /// The configuration is that of `howdah proxy`, which is not one of the members.
    pub is_for_proxy: bool,
    /// One socket can listen on all addresses of IPv4 and IPv6. Otherwise, `*` means those of IPv4.
    pub has_both_families: bool,
    /// See [`stored_backup`]. It is found when the data directory is known.
    pub stored_backup: Option<SourceFile>,
}

impl Sources {
    /// Reads a file or a directory, and the environment of this process.
    ///
    /// # Errors
    /// If something cannot be read.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let mut sources = Sources {
            named: path.to_owned(),
            ask_postgres: true,
            container: Container::detect(),
            ..Sources::default()
        };
        if sources.container == Container::Image {
            sources.shared_secrets = image::secrets::shared_dir();
        }
        let is_absent = path == Path::new(DEFAULT_PATH) && matches!(path.try_exists(), Ok(false));
        if !(is_absent && variables_suffice()) {
            for file in files(path)? {
                sources.files.push(read_file(file)?);
            }
        }
        sources.host_name = std::fs::read_to_string("/proc/sys/kernel/hostname")
            .ok()
            .map(|name| name.trim().to_owned());
        sources.take_variables(std::env::vars_os());
        Ok(sources)
    }

    /// Like [`Self::read`], and also asks the kernel on which addresses a port can listen.
    ///
    /// # Errors
    /// If something cannot be read.
    pub fn for_listening(path: &Path) -> Result<Self, ConfigError> {
        let socket = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None);
        let has_both_families = matches!(socket.and_then(|socket| socket.only_v6()), Ok(false));
        Ok(Self { has_both_families, ..Self::read(path)? })
    }

    /// Stores the environment.
    pub fn take_variables(&mut self, variables: impl Iterator<Item = (OsString, OsString)>) {
        for (name, value) in variables {
            let name = name.to_string_lossy().into_owned();
            if !name.starts_with("HOWDAH_") && !name.starts_with("PATRONI_") {
                self.other_variables.extend(value.into_string().ok().map(|value| (name, value)));
                continue;
            }
            match value.into_string() {
                Ok(value) => {
                    self.variables.insert(name, value);
                }
                Err(_) => self.unreadable.push(name),
            }
        }
    }

    /// Merges the files and the variables into one tree, with each key in its usual place.
    pub(super) fn complete_tree(
        &self,
        replacement: Option<&Replacement>,
        report: &Report,
    ) -> Result<Node, ConfigError> {
        let mut root = Node { place: Place::Whole, value: Value::Null };
        let mut duplicates = Vec::new();
        for file in &self.files {
            let mut node = file.parse()?;
            node.remove_duplicates("", &mut duplicates);
            root.merge(node);
            for (place, what) in file.dropped_text() {
                report.fail_check(&place, "", what, value::QUOTE_IT);
            }
        }
        let mut dynamic = None;
        match replacement {
            Some(Replacement::OfFile(settings)) => {
                root.put(&["bootstrap", "dcs"], settings.clone())
            }
            Some(Replacement::OfPatroni(settings)) => dynamic = Some(settings),
            None => {}
        }
        if let Some(dynamic) = dynamic {
            root.put(&["bootstrap", "dcs"], dynamic.clone());
            let what = "is replaced by the settings that Patroni has stored in the data directory";
            report.warn(
                &dynamic.place,
                "bootstrap.dcs",
                what,
                "if these settings are outdated, remove patroni.dynamic.json",
            );
        }
        env::apply(&mut root, self, report);
        let has_variables = self.variables.keys().any(|name| env::is_of_patroni(name));
        if dynamic.is_some() || has_variables || translate::is_for_patroni(&root) {
            report.origin.set(Origin::Patroni);
        }
        for (path, place) in duplicates {
            report.tolerated(
                &place,
                &path,
                ("duplicate key", Effect::LastApplies),
                "remove one of them",
            );
        }
        // A weaker sign, because many files for Howdah have kept this key. It does not excuse a duplicate.
        if root.at(&["postgresql", "pgpass"]).is_some() {
            report.origin.set(Origin::Patroni);
        }
        translate::apply(&mut root, report);
        shared::apply(&mut root, self, report);
        if self.container == Container::Image {
            image::apply(&mut root, self, report);
        }
        if let Some(file) = &self.stored_backup {
            stored_backup::apply(&mut root, file)?;
        }
        Ok(root)
    }

    /// The cluster-wide settings that Patroni has stored in a data directory, until Howdah has used this data.
    pub(super) fn settings_of_patroni(&self, data_dir: &Path) -> Result<Option<Node>, ConfigError> {
        let file = data_dir.join("patroni.dynamic.json");
        if !self.ask_postgres || !file.is_file() || data_dir.join(HBA_FILE).exists() {
            return Ok(None);
        }
        let mut settings = read_file(file)?.parse()?;
        // Patroni is usually paused for the migration.
        settings.remove(&["pause"]);
        Ok(Some(settings))
    }

    /// Adds the position of its key to each finding that has no position.
    pub fn locate(&self, findings: &mut [Finding]) {
        let report = Report::new(self.named.clone(), BTreeMap::new());
        let Ok(root) = self.complete_tree(None, &report) else { return };
        for finding in findings.iter_mut().filter(|finding| finding.place == Place::Whole) {
            if let Some(node) = root.find(&finding.key) {
                finding.place = node.place.clone();
            }
        }
    }

    /// An empty report about these sources.
    pub(super) fn report(&self) -> Report {
        let modes = self
            .files
            .iter()
            .chain(&self.stored_backup)
            .map(|file| (Arc::from(file.path.as_path()), file.mode));
        let mut report = Report::new(self.named.clone(), modes.collect());
        report.container = self.container;
        report.has_both_families = self.has_both_families;
        report
    }
}

/// [`DEFAULT_PATH`], if this machine has a configuration: that file, or variables that replace it.
pub fn default_path() -> Option<&'static Path> {
    Some(Path::new(DEFAULT_PATH)).filter(|path| path.exists() || variables_suffice())
}

fn variables_suffice() -> bool {
    let is_set = |name| std::env::var_os(name).is_some();
    Container::detect() == Container::Image
        || is_set("HOWDAH_RAFT_MEMBERS")
        || is_set("HOWDAH_RAFT_SELF_ADDR")
}

fn files(path: &Path) -> Result<Vec<PathBuf>, ConfigError> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let read = |source: std::io::Error| ConfigError::read(path, source);
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path).map_err(read)? {
        let file = entry.map_err(read)?.path();
        // Editors create hidden copies.
        let hidden = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if file.extension().is_some_and(|extension| extension == "yml") && !hidden {
            files.push(file);
        }
    }
    files.sort();
    if files.is_empty() {
        return Err(ConfigError::Empty { file: path.to_owned() });
    }
    Ok(files)
}

pub(crate) fn read_file(path: PathBuf) -> Result<SourceFile, ConfigError> {
    let failed = |source: std::io::Error| ConfigError::read(&path, source);
    let file = std::fs::File::open(&path).map_err(failed)?;
    let mode = file.metadata().map_err(failed)?.permissions().mode();
    let mut bytes = Vec::new();
    file.take(MAX_SIZE + 1).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > MAX_SIZE {
        return Err(ConfigError::Large { file: path, limit: MAX_SIZE });
    }
    let text = howdah_pki::text::decode(&bytes).map_err(|at| ConfigError::encoding(&path, at))?;
    Ok(SourceFile { path, text, mode })
}
