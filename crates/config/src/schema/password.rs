//! Reads passwords, from the configuration or from files.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::reader::Section;
use super::secret::Secret;
use super::value::Value;
use howdah_core::text::shell_path;

/// Reads `password` or `password_file`.
pub(crate) fn read(section: &Section<'_>) -> Option<Secret> {
    // The original spelling of a boolean is unknown.
    if section.node("password").is_some_and(|node| matches!(node.value, Value::Bool(_))) {
        section.error("password", "is a boolean", "write the password in quotes");
        return None;
    }
    let inline = section.text("password");
    let file = section.text("password_file");
    if inline.is_some() && file.is_some() {
        section.error("password_file", "cannot be combined with `password`", "remove one of them");
    }
    if inline.is_some() && section.report.readable_by_all(&section.place("password")) {
        let what = "is in a file that all users can read";
        section.exposed("password", what, "run `chmod o-r` on the file, or use `password_file`");
    }
    let password = match (inline, file) {
        (Some(text), _) => Some(text),
        (None, Some(path)) => read_password_file(section, "password_file", Path::new(&path)),
        (None, None) => None,
    };
    if password.as_deref().is_some_and(|text| !is_password(text)) {
        section.error("password", "is empty or contains a line break", "choose another password");
    }
    password.map(|text| Secret::new(section.resolved("password", text)))
}

fn is_password(text: &str) -> bool {
    !text.is_empty() && !text.contains(['\0', '\n', '\r'])
}

/// Reads the secret in the file that `key` names.
pub(crate) fn in_file(section: &Section<'_>, key: &str) -> Option<Secret> {
    read_password_file(section, key, Path::new(&section.text(key)?)).map(Secret::new)
}

/// Reads a file that [`in_file`] has accepted. `None` if it is not usable now, for example while it is replaced.
pub(crate) fn read_again(path: &Path) -> Option<Secret> {
    let bytes = read_limited(path).ok()?;
    let text = howdah_pki::text::decode(&bytes).ok()?;
    let password = Some(text.trim_end_matches(['\n', '\r'])).filter(|text| is_password(text))?;
    Some(Secret::new(password.to_owned()))
}

fn read_password_file(section: &Section<'_>, key: &str, path: &Path) -> Option<String> {
    if path.is_relative() {
        // It can be the password itself.
        section.error(key, "is not an absolute path", "write the path of a file");
        return None;
    }
    let read = std::fs::metadata(path).and_then(|meta| Ok((meta, read_limited(path)?)));
    let (meta, bytes) = match read {
        Ok(read) => read,
        Err(error) => {
            let what = format!("{} cannot be read ({error})", path.display());
            section.error(key, what, "create the file, readable by the user that runs howdah");
            return None;
        }
    };
    if meta.permissions().mode() & 0o007 != 0 {
        let what = format!("all users can access {}", path.display());
        section.exposed(key, what, &format!("run `chmod 600 {}`", shell_path(path)));
    }
    let text = howdah_pki::text::decode(&bytes);
    let (what, remedy) = match text.as_deref().map(|text| text.trim_end_matches(['\n', '\r'])) {
        Ok(password) if is_password(password) => return Some(password.to_owned()),
        Ok("") => ("is empty", "write the password into it"),
        Ok(_) => ("contains more than one line of text", "write only the password into it"),
        Err(_) => ("is not valid UTF-8", "save it as UTF-8"),
    };
    section.error(key, format!("{} {what}", path.display()), remedy);
    None
}

/// Maximum size of a password file, in bytes.
const MAX_PASSWORD: u64 = 64 << 10;

pub(crate) fn read_limited(path: &Path) -> std::io::Result<Vec<u8>> {
    // Reading from a pipe could block.
    if !std::fs::metadata(path)?.is_file() {
        return Err(std::io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(MAX_PASSWORD + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_PASSWORD {
        let why = format!("larger than {MAX_PASSWORD} bytes");
        return Err(std::io::Error::other(why));
    }
    Ok(bytes)
}
