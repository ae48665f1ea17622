//! Reads the sources of a configuration: a file or a directory, and the environment.
//!
//! In a directory, the files that end in `.yml` are merged in alphabetical order. Later files override single keys of
//! earlier ones. Environment variables override all files.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::env;
use super::error::{ConfigError, Finding};
use super::reader::Report;
use super::value::{self, Node, Place, Value};

/// Maximum size in bytes. Some files, such as devices, never end.
const MAX_SIZE: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub struct SourceFile {
    pub path: PathBuf,
    pub text: String,
    /// The mode, to check whether other users can read passwords.
    pub mode: u32,
}

/// The sources of a configuration.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The file or directory that the user has specified.
    pub named: PathBuf,
    /// The files in the order in which they are merged.
    pub files: Vec<SourceFile>,
    /// Environment variables. Only those that begin with `HOWDAH_` are used.
    pub variables: BTreeMap<String, String>,
    /// The names of `HOWDAH_*` variables that are not valid UTF-8.
    pub unreadable: Vec<String>,
    /// Whether the installed `postgres` may be run, to ask it about parameters that Howdah does not know.
    pub ask_postgres: bool,
}

impl Sources {
    /// Reads a file or a directory, and the environment of this process.
    ///
    /// # Errors
    /// If something cannot be read.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let mut sources =
            Sources { named: path.to_owned(), ask_postgres: true, ..Sources::default() };
        for file in files(path)? {
            sources.files.push(read_file(file)?);
        }
        sources.take_variables(std::env::vars_os());
        Ok(sources)
    }

    /// Stores the variables that begin with `HOWDAH_`.
    pub fn take_variables(&mut self, variables: impl Iterator<Item = (OsString, OsString)>) {
        for (name, value) in variables {
            let name = name.to_string_lossy().into_owned();
            if !name.starts_with("HOWDAH_") {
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

    /// Merges the files into one tree, without the variables.
    pub(super) fn tree(&self) -> Result<Node, ConfigError> {
        let mut root = Node { place: Place::Whole, value: Value::Null };
        for file in &self.files {
            let path: Arc<Path> = Arc::from(file.path.as_path());
            let node = value::parse(&path, &file.text)
                .map_err(|error| ConfigError::syntax(&path, &file.text, &error))?;
            root.merge(node);
        }
        Ok(root)
    }

    /// Adds the position of its key to each finding that has no position.
    pub fn locate(&self, findings: &mut [Finding]) {
        let Ok(mut root) = self.tree() else { return };
        env::apply(&mut root, self, &Report::new(self.named.clone(), BTreeMap::new()));
        for finding in findings.iter_mut().filter(|finding| finding.place == Place::Whole) {
            if let Some(node) = root.find(&finding.key) {
                finding.place = node.place.clone();
            }
        }
    }

    /// Returns the mode of each file.
    pub(super) fn modes(&self) -> BTreeMap<Arc<Path>, u32> {
        self.files.iter().map(|file| (Arc::from(file.path.as_path()), file.mode)).collect()
    }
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

fn read_file(path: PathBuf) -> Result<SourceFile, ConfigError> {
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
