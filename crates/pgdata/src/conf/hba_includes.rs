//! Replaces the references to other files in `pg_hba.conf` and `pg_ident.conf` by their contents, as PostgreSQL's hba.c does.

use std::path::Path;

use super::file::files_to_include;
use crate::files::{self, FileError};

/// PostgreSQL's limit for nested files.
const MAX_DEPTH: u32 = 10;

/// The lines of `text`, without comments. Relative names begin at `dir`. A reference to a missing file stays, so that
/// PostgreSQL reports it.
pub fn expand(text: &str, dir: &Path) -> Result<Vec<String>, FileError> {
    expand_at(text, dir, 0)
}

fn expand_at(text: &str, dir: &Path, depth: u32) -> Result<Vec<String>, FileError> {
    let read = |path: &Path| -> Result<Option<Vec<String>>, FileError> {
        if depth >= MAX_DEPTH {
            return Ok(None);
        }
        let Some(bytes) = files::read_if_there(path)? else { return Ok(None) };
        let dir = howdah_os::files::parent(path);
        expand_at(&String::from_utf8_lossy(&bytes), dir, depth + 1).map(Some)
    };
    // A backslash continues a line.
    let text = text.replace(['\r', '\0'], "").replace("\\\n", "");
    let mut lines = Vec::new();
    for line in text.lines() {
        let words = words(line);
        let path = |word: &str| dir.join(word.replace('"', ""));
        match words.iter().map(|(_, word)| *word).collect::<Vec<_>>()[..] {
            [] => {}
            ["include", name] => lines.extend(read(&path(name))?.unwrap_or(vec![line.to_owned()])),
            ["include_if_exists", name] => lines.extend(read(&path(name))?.unwrap_or_default()),
            ["include_dir", name] if path(name).is_dir() => {
                for file in files_to_include(&path(name))? {
                    lines.extend(read(&file)?.unwrap_or_default());
                }
            }
            _ => {
                let mut line = line.to_owned();
                for (at, word) in words.iter().rev() {
                    let Some(name) = word.strip_prefix('@') else { continue };
                    let Some(listed) = read(&path(name))? else { continue };
                    let names: Vec<&str> = listed
                        .iter()
                        .flat_map(|line| self::words(line))
                        .map(|(_, name)| name)
                        .collect();
                    // A field cannot be empty, and this name matches no role.
                    let names = if names.is_empty() { "\"\"".to_owned() } else { names.join(",") };
                    line.replace_range(*at..at + word.len(), &names);
                }
                lines.push(line.trim().to_owned());
            }
        }
    }
    Ok(lines)
}

/// The words before a comment, with their quotes and their positions. Spaces and commas separate them.
fn words(line: &str) -> Vec<(usize, &str)> {
    let mut words = Vec::new();
    let (mut start, mut is_quoted) = (0, false);
    for (at, c) in line.char_indices().chain([(line.len(), '#')]) {
        is_quoted ^= c == '"';
        if at == line.len() || !is_quoted && matches!(c, ' ' | '\t' | ',' | '#') {
            words.extend((at > start).then(|| (start, &line[start..at])));
            start = at + 1;
            if c == '#' {
                break;
            }
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn each_kind_of_reference_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("hba d")).unwrap();
        for (name, text) in [
            ("admins", "ann, \"b ob\" # and\n@hba\" \"d/more\n"),
            ("hba d/more", "carl\n"),
            ("hba d/1.conf", "host all @more all reject\n"),
            ("loop", "include loop\n"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let text = "# first\r\ninclude_dir \"hba d\"\ninclude_if_exists none\ninclude none\ninclude loop\n\
                    host all \\\n dora,@admins all md5 # @admins\nhost all \"@admins\" all md5\n";
        let expected = [
            "host all carl all reject",
            "include none",
            "include loop",
            "host all  dora,ann,\"b ob\",carl all md5 # @admins",
            "host all \"@admins\" all md5",
        ];
        assert_eq!(expand(text, dir.path()).unwrap(), expected);
    }
}
