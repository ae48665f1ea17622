//! A file in the format of `postgresql.conf` that belongs to the user. Its lines keep their bytes, in any encoding.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use super::settings::{SettingsError, quote};
use super::syntax;
use crate::data::layout::entries;
use crate::files::{self, FileError};

pub(super) const HOWDAH_CONF: &str = "howdah.conf";
/// The last line of `postgresql.conf`. It must stay the same, so that [`ConfFile::include_howdah_last`] finds it.
const INCLUDE: &[u8] = b"include 'howdah.conf'";
/// The second line of the `postgresql.conf` that Patroni generates.
const PATRONI_MARK: &[u8] = b"# It will be overwritten by Patroni!";
/// PostgreSQL's limit for nested files.
const MAX_DEPTH: u32 = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfFile {
    /// Without their line feeds.
    lines: Vec<Vec<u8>>,
}

impl ConfFile {
    pub fn new(bytes: &[u8]) -> Self {
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        Self {
            lines: lines.map(|line| line.strip_suffix(b"\n").unwrap_or(line).to_vec()).collect(),
        }
    }

    /// A missing file is empty.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        Ok(Self::new(&files::read_if_there(path)?.unwrap_or_default()))
    }

    /// The file with the lines of each included file, except Howdah's, in the place of its directive.
    pub fn read_with_includes(path: &Path) -> Result<Self, FileError> {
        let mut all = Self::default();
        visit_lines(path, 0, &mut |_, line| match Included::of(path, &line) {
            Some(_) => all.lines.push([b"#", &line[..]].concat()),
            None => all.lines.push(line),
        })?;
        Ok(all)
    }

    /// The settings of this file and of those that it includes, except Howdah's, each with its file. A directive whose file or directory
    /// is missing counts as a setting.
    pub fn settings_by_file(path: &Path) -> Result<Vec<(PathBuf, String, OsString)>, FileError> {
        let mut all = Vec::new();
        visit_lines(path, 0, &mut |file, line| {
            if Included::of(file, &line).is_none_or(|included| included.is_missing()) {
                all.extend(setting(&line).map(|(name, value)| (file.to_owned(), name, value)));
            }
        })?;
        Ok(all)
    }

    pub fn bytes(&self) -> Vec<u8> {
        self.lines.iter().flat_map(|line| line.iter().chain(b"\n")).copied().collect()
    }

    /// Replaces the file atomically. A symbolic link stays one.
    pub fn write(&self, path: &Path) -> Result<(), FileError> {
        let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        files::write_atomic(&target, &self.bytes(), 0o600)
    }

    /// Writes the file only if `change` has changed it, and returns whether it has.
    pub fn edit(path: &Path, change: impl FnOnce(&mut Self)) -> Result<bool, FileError> {
        let old = Self::read(path)?;
        let mut new = old.clone();
        change(&mut new);
        if new != old {
            new.write(path)?;
        }
        Ok(new != old)
    }

    /// Each name, in lower case, with its value. Of several lines for one name, the last applies.
    pub fn settings(&self) -> impl DoubleEndedIterator<Item = (String, OsString)> {
        self.lines.iter().filter_map(|line| setting(line))
    }

    pub fn path_in(&self, parameter: &str) -> Option<PathBuf> {
        self.settings().rfind(|(name, _)| name == parameter).map(|(_, value)| value.into())
    }

    /// Adds a line, which overrides earlier ones.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), SettingsError> {
        self.lines.push(format!("{name} = {}", quote(name, value)?).into_bytes());
        Ok(())
    }

    pub fn append(&mut self, other: Self) {
        self.lines.extend(other.lines);
    }

    /// Removes the lines that set one of these parameters, and returns their names.
    pub fn remove(&mut self, parameters: &[&str]) -> Vec<String> {
        let removed = self.lines.extract_if(.., |line| sets_one_of(line, parameters));
        removed.filter_map(|line| Some(syntax::assignment(&line)?.0)).collect()
    }

    /// Turns the lines that set one of these parameters into comments.
    pub fn comment_out(&mut self, parameters: &[&str]) {
        for line in self.lines.iter_mut().filter(|line| sets_one_of(line, parameters)) {
            line.insert(0, b'#');
        }
    }

    /// Turns the lines that give this parameter this value into comments.
    pub fn comment_out_value(&mut self, parameter: &str, value: &str) {
        for line in &mut self.lines {
            if setting(line)
                .is_some_and(|found| found.0 == parameter && found.1.display().to_string() == value)
            {
                line.insert(0, b'#');
            }
        }
    }

    /// Makes the include of `howdah.conf` the last line, so that no line can override its parameters.
    pub fn include_howdah_last(&mut self) {
        self.lines.retain(|line| line.trim_ascii() != INCLUDE);
        while self.lines.pop_if(|line| line.trim_ascii().is_empty()).is_some() {}
        self.lines.push(INCLUDE.to_vec());
    }

    pub fn is_patronis(&self) -> bool {
        self.lines.get(1).is_some_and(|line| line.trim_ascii_end() == PATRONI_MARK)
    }
}

fn setting(line: &[u8]) -> Option<(String, OsString)> {
    let (name, rest) = syntax::assignment(line)?;
    Some((name, OsString::from_vec(syntax::value(rest)?.0)))
}

fn sets_one_of(line: &[u8], parameters: &[&str]) -> bool {
    syntax::assignment(line)
        .is_some_and(|(name, _)| parameters.iter().any(|one| one.eq_ignore_ascii_case(&name)))
}

/// What a directive includes.
enum Included {
    File(PathBuf),
    OptionalFile(PathBuf),
    Directory(PathBuf),
}

impl Included {
    fn of(file: &Path, line: &[u8]) -> Option<Self> {
        let (name, value) = setting(line)?;
        let path = file.with_file_name(value);
        match name.as_str() {
            "include" => Some(Self::File(path)),
            "include_if_exists" => Some(Self::OptionalFile(path)),
            "include_dir" => Some(Self::Directory(path)),
            _ => None,
        }
    }

    fn is_missing(&self) -> bool {
        match self {
            Self::File(path) | Self::Directory(path) => {
                !path.ends_with(HOWDAH_CONF) && !path.exists()
            }
            Self::OptionalFile(_) => false,
        }
    }
}

/// Visits each line with its file. The lines of an included file, except Howdah's, follow its directive.
fn visit_lines(
    path: &Path,
    depth: u32,
    visit: &mut dyn FnMut(&Path, Vec<u8>),
) -> Result<(), FileError> {
    for line in ConfFile::read(path)?.lines {
        let included = match Included::of(path, &line).filter(|_| depth < MAX_DEPTH) {
            Some(Included::File(file) | Included::OptionalFile(file)) => vec![file],
            Some(Included::Directory(dir)) => files_to_include(&dir)?,
            None => Vec::new(),
        };
        visit(path, line);
        for file in included.iter().filter(|file| !file.ends_with(HOWDAH_CONF)) {
            visit_lines(file, depth + 1, visit)?;
        }
    }
    Ok(())
}

/// The files that `include_dir` reads.
pub(super) fn files_to_include(dir: &Path) -> Result<Vec<PathBuf>, FileError> {
    let mut paths = entries(dir)?;
    paths.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.ends_with(".conf") && !name.starts_with('.')
    });
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(bytes: &[u8], change: impl FnOnce(&mut ConfFile)) -> Vec<u8> {
        let mut file = ConfFile::new(bytes);
        change(&mut file);
        file.bytes()
    }

    #[test]
    fn the_include_line_is_last_and_not_repeated() {
        for (before, expected) in [
            ("", "include 'howdah.conf'\n"),
            ("port = 1\n\n", "port = 1\ninclude 'howdah.conf'\n"),
            ("port = 1\ninclude 'howdah.conf'\n", "port = 1\ninclude 'howdah.conf'\n"),
            ("include 'howdah.conf'\r\nfsync = off\r\n", "fsync = off\r\ninclude 'howdah.conf'\n"),
        ] {
            assert_eq!(
                after(before.as_bytes(), ConfFile::include_howdah_last),
                expected.as_bytes()
            );
        }
    }

    #[test]
    fn only_the_named_parameters_are_removed() {
        let mut file = ConfFile::new(
            b"# c\nprimary_conninfo = 'host=x'\nwork_mem = '4MB'\n  PORT='5'\nport_x = 1",
        );
        assert_eq!(file.remove(&["primary_conninfo", "port"]), ["primary_conninfo", "port"]);
        assert_eq!(file.bytes(), b"# c\nwork_mem = '4MB'\nport_x = 1\n");
    }

    #[test]
    fn lines_keep_their_encoding() {
        let written =
            after(b"# B\xe4ckerei\n", |file| file.set("cluster_name", "Bäckerei").unwrap());
        assert_eq!(written, b"# B\xe4ckerei\ncluster_name = 'B\xc3\xa4ckerei'\n");
    }

    #[test]
    fn a_value_is_read_as_postgresql_reads_it() {
        let file = ConfFile::new(b"a = 'x'\n#a = 'y'\nA '/it\\'s/''\xe4\\101' # z\r\nb=4MB#c\r\n");
        assert_eq!(file.path_in("a"), Some(OsString::from_vec(b"/it's/'\xe4A".to_vec()).into()));
        assert_eq!(file.path_in("b"), Some("4MB".into()));
    }
}
