//! Reads and compares paths.

use std::path::{Component, Path, PathBuf};

use super::reader::{Origin, Section};

/// Checks the path of a certificate or key. An empty one is not set.
pub(crate) fn pem_file(section: &Section<'_>, key: &str, text: &str) -> Option<PathBuf> {
    if text.contains("-----BEGIN") {
        section.error(key, "is the content of a file, not its path", "write an absolute path");
    } else if text.starts_with('/') {
        return Some(absolute(section, key, text));
    } else if !text.is_empty() {
        section.error(key, "is a relative path", "write an absolute path");
    }
    None
}

/// Reports a path that is relative, or that names another file than the one that the user sees.
pub(crate) fn absolute(section: &Section<'_>, key: &str, text: &str) -> PathBuf {
    if Path::new(text).is_relative() {
        if section.report.origin.get() == Origin::Patroni && !text.is_empty() {
            return from_working_dir(section, key, text);
        }
        section.error(key, format!("`{text}` is a relative path"), "write an absolute path");
    } else if text.contains(char::is_control) || text.ends_with(char::is_whitespace) {
        let what = format!("`{text}` contains a control character or ends with white space");
        let remedy = "remove it; if the value comes from a file with CRLF, save that file with LF";
        section.fail_check(key, what, remedy);
    } else if text.contains("${") {
        let remedy = format!(
            "write the path itself, or set the variable {}",
            crate::schema::keys::variable(&section.path(key))
        );
        section.warn(key, "variables are not expanded in this key", &remedy);
    }
    PathBuf::from(text)
}

/// Resolves a relative path as Patroni does, with a warning.
pub(crate) fn from_working_dir(section: &Section<'_>, key: &str, text: &str) -> PathBuf {
    let path = std::path::absolute(text).map_or_else(|_| text.into(), |path| normalized(&path));
    if Path::new(text).is_relative() {
        let what = format!("`{text}` depends on the directory in which howdah is started");
        section.warn(key, what, "write an absolute path");
        section.report.corrected(&section.path(key), path.display().to_string());
    }
    path
}

/// Whether one of the directories contains the other, or both are the same.
pub(crate) fn nested(a: &Path, b: &Path) -> bool {
    let empty = Path::new("");
    a != empty && b != empty && (a.starts_with(b) || b.starts_with(a))
}

/// Resolves `..`, without reading the file system.
pub(crate) fn normalized(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => _ = result.pop(),
            other => result.push(other),
        }
    }
    result
}

/// Resolves the symbolic links in the part of the path that exists.
pub(crate) fn resolved(path: &Path) -> PathBuf {
    let resolve =
        |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
    normalized(&path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_directories_are_detected_in_both_directions() {
        assert!(nested(Path::new("/a/b"), Path::new("/a")));
        assert!(nested(Path::new("/a"), Path::new("/a/b")));
        assert!(!nested(Path::new("/ab"), Path::new("/a")));
    }

    #[test]
    fn links_are_resolved_although_the_directory_does_not_exist_yet() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("raft")).unwrap();
        std::os::unix::fs::symlink("raft", dir.path().join("link")).unwrap();
        assert!(nested(
            &resolved(&dir.path().join("link/data")),
            &resolved(&dir.path().join("raft"))
        ));
    }
}
