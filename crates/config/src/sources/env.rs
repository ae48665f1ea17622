//! Environment variables `HOWDAH_*` and, with lower precedence, `PATRONI_*`. They override the files.
//!
//! They are merged into the tree before any section is read, so that their values are checked in the same way as those
//! in files. The name of a variable follows from the key ([`crate::schema::keys::variable`]).

use howdah_pki::container;

use super::Sources;
use crate::schema::keys::{self, patroni};
use crate::schema::reader::{Report, nearest};
use crate::schema::value::{Node, Place};

const PREFIX: &str = "HOWDAH_";
const PATRONI: &str = "PATRONI_";

/// Patroni's names that do not follow from the key.
const ALIASES: [(&str, &str); 3] = [
    ("RESTAPI_USERNAME", "RESTAPI_AUTHENTICATION_USERNAME"),
    ("RESTAPI_PASSWORD", "RESTAPI_AUTHENTICATION_PASSWORD"),
    ("LOGLEVEL", "LOG_LEVEL"),
];

/// Variables that do not set a key: other parts of howdah, or its tests, read them.
const ELSEWHERE: &[&str] = &[
    "HOWDAH_CA",
    "HOWDAH_CONFIG",
    container::VARIABLE,
    "HOWDAH_ENDPOINT",
    "HOWDAH_GUARD_FD",
    "HOWDAH_IMAGE",
    "HOWDAH_KEYS",
    "HOWDAH_LOG",
    "HOWDAH_TOKEN_FILE",
];
/// Howdah inherits such variables when a test starts it. A release ignores them.
const ELSEWHERE_PREFIXES: &[&str] = &["HOWDAH_TEST_", "HOWDAH_SIM_", "HOWDAH_DSN_"];

/// Sets the values in the tree, and reports unknown variables.
pub(super) fn apply(root: &mut Node, sources: &Sources, report: &Report) {
    for name in sources.unreadable.iter().filter(|name| !read_elsewhere(name)) {
        let place = Place::Env(name.clone());
        report.error(&place, "", "its value is not valid UTF-8", "correct or unset it");
    }
    if sources
        .variables
        .get(container::VARIABLE)
        .is_some_and(|value| value != "true" && value != "false")
    {
        let place = Place::Env(container::VARIABLE.to_owned());
        report.error(&place, "", "has an invalid value", "write true or false");
    }
    for prefix in [PATRONI, PREFIX] {
        for (name, value) in &sources.variables {
            let Some(bare) = name.strip_prefix(prefix) else { continue };
            if read_elsewhere(name) || is_service_variable(name, value) {
                continue;
            }
            let place = Place::Env(name.clone());
            match key_of(bare) {
                Some(path) => {
                    warn_about_remains(&path, value, &place, report);
                    root.set(&path, value, &place);
                }
                None if prefix == PATRONI => report.warn(&place, "", "has no effect", "unset it"),
                None => report.error(&place, "", "unknown variable", &remedy(bare)),
            }
        }
    }
}

/// Whether this variable of Patroni sets a key.
pub(super) fn is_of_patroni(name: &str) -> bool {
    name.strip_prefix(PATRONI).and_then(key_of).is_some()
}

/// The path of the key that a variable sets. `bare` is its name without the prefix.
fn key_of(bare: &str) -> Option<Vec<String>> {
    let bare = ALIASES.iter().find(|(alias, _)| *alias == bare).map_or(bare, |(_, name)| name);
    let name = format!("{PREFIX}{bare}");
    keys::variable_target(&name).or_else(|| patroni::key_of_variable(&name))
}

fn remedy(bare: &str) -> String {
    let known = keys::variables();
    let known: Vec<&str> = known.iter().filter_map(|name| name.strip_prefix(PREFIX)).collect();
    match nearest(bare, &known) {
        Some(known) => format!("did you mean {PREFIX}{known}? Otherwise unset it"),
        None => "unset it".to_owned(),
    }
}

/// Warns about characters that belong to the syntax of a file with variables, but have become part of the value.
fn warn_about_remains(path: &[String], value: &str, place: &Place, report: &Report) {
    let is_enclosed = |quote: char| {
        let inner = value.trim_end().strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote));
        inner.is_some_and(|inner| !inner.contains(quote))
    };
    let key = path.join(".");
    if is_enclosed('"') || is_enclosed('\'') {
        let remedy =
            "remove them unless this is intended; `docker --env-file` does not remove quotes";
        report.warn(place, &key, "the quotes are part of the value", remedy);
    }
    // The readers of the other keys ignore this character, or report it.
    if value.ends_with('\r') && (key.starts_with("tags.") || key == "user") {
        let remedy = "save the file that sets the variable with LF instead of CRLF";
        report.warn(place, &key, "the value ends with a carriage return", remedy);
    }
}

fn read_elsewhere(name: &str) -> bool {
    ELSEWHERE.contains(&name) || ELSEWHERE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether this may be one of the variables that Kubernetes sets in each container, for each service. Without this
/// exception, howdah would not start if a service is called `howdah`.
fn is_service_variable(name: &str, value: &str) -> bool {
    let host = name.ends_with("_SERVICE_HOST") && value.parse::<std::net::IpAddr>().is_ok();
    let port = name.contains("_SERVICE_PORT") && value.parse::<u16>().is_ok();
    let link =
        name.contains("_PORT") && (value.starts_with("tcp://") || value.starts_with("udp://"));
    let part = ["_PROTO", "_PORT", "_ADDR"].iter().any(|end| {
        name.strip_suffix(end).is_some_and(|rest| rest.ends_with("_TCP") || rest.ends_with("_UDP"))
    });
    host || port || link || part
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_of_a_service_called_howdah_are_ignored() {
        for (name, value) in [
            ("HOWDAH_SERVICE_HOST", "10.0.0.1"),
            ("HOWDAH_SERVICE_PORT_REST", "8008"),
            ("HOWDAH_N1_PORT", "tcp://10.0.0.1:5432"),
            ("HOWDAH_PORT_5432_TCP", "tcp://10.0.0.1:5432"),
            ("HOWDAH_PORT_5432_TCP_ADDR", "10.0.0.1"),
        ] {
            assert!(is_service_variable(name, value), "{name}");
        }
        assert!(!is_service_variable("HOWDAH_POSTGRESQL_PORT", "5432"));
        assert!(!is_service_variable("HOWDAH_POSTGRESQL_LISTEN", "10.0.0.1:5432"));
    }
}
