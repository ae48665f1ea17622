//! Checks lines in the format of pg_hba.conf and pg_ident.conf. PostgreSQL rejects the whole file if one line is
//! invalid.
//!
//! Only one mistake is corrected, with a warning: a host name with the mask `/32` or `/128`, which Patroni's users
//! write but PostgreSQL rejects.

mod address;
pub(crate) mod client_rules;
mod method;
pub(crate) mod tokens;

use crate::schema::reader::{Section, nearest};
use crate::schema::secret::without_secrets;
use crate::schema::value::Place;
use tokens::{fields, joined};

const TYPES: &[&str] = &["local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];
/// Lines that include other files, which are possible since PostgreSQL 16. The included files are not checked.
const INCLUDES: &[&str] = &["include", "include_if_exists", "include_dir"];
const EXAMPLE: &str = "write for example `host all all 10.0.0.0/8 scram-sha-256`";
/// The map for the agent's own login.
const OWN_MAP: &str = "howdah";

#[derive(Debug, PartialEq, Eq)]
pub struct Mistake {
    what: String,
    remedy: String,
    /// False if version 0.1.0 has accepted such lines. Then only `howdah config check` fails.
    prevents_start: bool,
}

fn error<T>(what: impl Into<String>, remedy: impl Into<String>) -> Result<T, Mistake> {
    Err(Mistake { what: what.into(), remedy: remedy.into(), prevents_start: true })
}

/// For a line that PostgreSQL refuses, but with which Howdah starts.
fn refused<T>(what: impl Into<String>, remedy: impl Into<String>) -> Result<T, Mistake> {
    Err(Mistake { what: what.into(), remedy: remedy.into(), prevents_start: false })
}

/// Reads lines for pg_hba.conf.
pub(super) fn lines(section: &Section<'_>, key: &'static str) -> Vec<String> {
    let correct = |(line, place): (String, Place)| {
        let Some((address, name)) = masked_host(&line) else { return line };
        let what = format!("`{address}`: a host name cannot have a mask; the mask is ignored");
        section.report.warn(&place, &section.path(key), what, "remove the mask");
        line.replacen(&address, &name, 1)
    };
    let lines: Vec<String> = checked(section, key, hba_line).into_iter().map(correct).collect();
    section.resolved(key, lines.join("\n"));
    lines
}

/// Reads lines for pg_ident.conf.
pub(super) fn ident_lines(section: &Section<'_>, key: &'static str) -> Vec<String> {
    let lines: Vec<String> =
        checked(section, key, ident_line).into_iter().map(|line| line.0).collect();
    section.resolved(key, lines.join("\n"));
    lines
}

type Check = fn(&str) -> Result<(), Mistake>;

fn checked(section: &Section<'_>, key: &'static str, check: Check) -> Vec<(String, Place)> {
    let mut lines = Vec::new();
    for (line, place) in section.lines(key) {
        let line = line.trim();
        if let Err(Mistake { what, remedy, prevents_start }) = with_spacing(line, check) {
            // A message quotes one part of the line, which can contain a password.
            let what = match what.rsplit_once('`') {
                Some((start, end)) => format!("{}`{end}", without_secrets(start)),
                None => what,
            };
            if prevents_start {
                section.report.error(&place, &section.path(key), what, &remedy);
                continue;
            }
            section.report.fail_check(&place, &section.path(key), what, &remedy);
        }
        lines.push((line.to_owned(), place));
    }
    lines
}

/// Checks a line. If only its spaces are wrong, the mistake says so, because they are hard to see.
fn with_spacing(line: &str, check: Check) -> Result<(), Mistake> {
    let Err(mistake) = check(line) else { return Ok(()) };
    match check(&tokens::tidied(line)) {
        Ok(()) => refused(
            "PostgreSQL does not accept a space before a comma, or a no-break space between fields",
            "separate fields by ordinary spaces, and write a list as `a,b`",
        ),
        Err(tidied) if mistake.prevents_start && !tidied.prevents_start => Err(tidied),
        Err(_) => Err(mistake),
    }
}

fn hba_line(line: &str) -> Result<(), Mistake> {
    let fields = fields(line)?;
    let Some(kind) = fields.first().map(|kind| joined(kind)) else { return Ok(()) };
    if INCLUDES.contains(&kind.as_str()) {
        return match fields.len() {
            2 => Ok(()),
            _ => refused(
                format!("`{kind}` requires one path"),
                "put a path with spaces in double quotes",
            ),
        };
    }
    if !TYPES.contains(&kind.as_str()) {
        let remedy = match nearest(&kind, TYPES) {
            Some(known) => format!("did you mean `{known}`?"),
            None => format!("write one of {}", TYPES.join(", ")),
        };
        return error(format!("invalid connection type `{kind}`"), remedy);
    }
    let rest = match (kind.as_str(), fields.get(3..).unwrap_or_default()) {
        ("local", []) => {
            return error(
                format!("`{line}` is incomplete"),
                "write for example `local all all peer`",
            );
        }
        ("local", rest) => rest,
        (_, []) => return error(format!("`{line}` is incomplete"), EXAMPLE),
        (_, [address, rest @ ..]) => address::check(address, rest)?,
    };
    let Some((method, options)) = rest.split_first() else {
        return error(format!("`{line}` has no authentication method"), EXAMPLE);
    };
    method::check(&kind, &joined(method), options)
}

/// Returns the address of a line if it is a host name with a mask, and the name.
fn masked_host(line: &str) -> Option<(String, String)> {
    let fields = fields(line).ok().filter(|_| !line.starts_with("local"))?;
    let address = joined(fields.get(3)?);
    let name = address::host_with_mask(&address)?.to_owned();
    Some((address, name))
}

fn ident_line(line: &str) -> Result<(), Mistake> {
    const FORM: &str = "write MAP SYSTEM-USER DATABASE-USER";
    let fields = fields(line)?;
    match fields.as_slice() {
        [] => Ok(()),
        [kind, _] if INCLUDES.contains(&joined(kind).as_str()) => Ok(()),
        [map, _, _] if joined(map) == OWN_MAP => {
            error(format!("the map `{OWN_MAP}` is reserved for howdah"), "choose another name")
        }
        [_, _, _] if fields.iter().any(|field| field.len() > 1) => {
            let remedy = "write one line for each name, or put the field in double quotes";
            refused(format!("`{line}` contains a list"), remedy)
        }
        [_, _, _] => Ok(()),
        _ => error(format!("`{line}` has {} fields instead of three", fields.len()), FORM),
    }
}

/// What a line for pg_hba.conf or pg_ident.conf needs on the member's machine.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// The method or the directive. Some of them exist only in some versions of PostgreSQL.
    pub(crate) keyword: String,
    /// Files or directories that must exist.
    pub(crate) files: Vec<String>,
}

pub(crate) fn needs(line: &str) -> Needs {
    let fields = fields(line).unwrap_or_default();
    let words: Vec<String> = fields.iter().map(|field| joined(field)).collect();
    if let [kind, path] = words.as_slice()
        && INCLUDES.contains(&kind.as_str())
    {
        let files = (kind != "include_if_exists").then(|| path.clone());
        return Needs { keyword: kind.clone(), files: files.into_iter().collect() };
    }
    let unquoted = fields.iter().flatten().filter(|token| !token.quoted);
    let files =
        unquoted.filter_map(|token| token.text.strip_prefix('@').filter(|file| !file.is_empty()));
    // The method is the last field that is not an option.
    let method = words.iter().skip(3).rfind(|word| !word.contains('='));
    Needs {
        keyword: method.cloned().unwrap_or_default(),
        files: files.map(str::to_owned).collect(),
    }
}

#[cfg(test)]
mod tests;
