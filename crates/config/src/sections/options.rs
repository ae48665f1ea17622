//! Lists of options for initdb and pg_basebackup.

use std::path::PathBuf;

use howdah_pgdata::create::initdb::is_reserved;

use crate::schema::reader::Section;
use crate::schema::value::{Entry, Node, Place, Value};

/// Options of initdb that Howdah turns into its own.
const INTERPRETED: [&str; 4] = ["encoding", "locale", "data-checksums", "no-data-checksums"];
/// The options of pg_basebackup that change neither the place nor the format of the copy.
const FOR_BASEBACKUP: [&str; 8] = [
    "checkpoint",
    "label",
    "manifest-checksums",
    "max-rate",
    "no-estimate-size",
    "no-manifest",
    "no-verify-checksums",
    "verbose",
];

/// Arguments such as `--encoding=UTF8`, and the value of `waldir`.
type Arguments = (Vec<String>, Option<PathBuf>);

pub(super) fn initdb(bootstrap: &Section<'_>) -> Arguments {
    let is_own = |name: &str| ["D", "U"].contains(&name) || is_reserved(name);
    read(bootstrap, "initdb", "initdb", |name| INTERPRETED.contains(&name) || !is_own(name))
}

pub(super) fn basebackup(postgresql: &Section<'_>) -> Arguments {
    let is_passed = |name: &str| FOR_BASEBACKUP.contains(&name);
    read(postgresql, "basebackup", "pg_basebackup", is_passed)
}

fn read(
    section: &Section<'_>,
    key: &'static str,
    program: &str,
    is_passed: impl Fn(&str) -> bool,
) -> Arguments {
    let report = section.report;
    let path = section.path(key);
    let (mut arguments, mut wal_dir) = Arguments::default();
    for (place, name, value) in options(section, key) {
        let name = name.trim_start_matches('-');
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
        match (name, value) {
            _ if name.is_empty() || !name.chars().all(plain) => {
                let remedy = format!("see `{program} --help`");
                report.error(&place, &path, format!("invalid option `{name}`"), &remedy);
            }
            ("waldir", Some(dir)) if dir.starts_with('/') => wal_dir = Some(dir.into()),
            ("compress", _) if key == "basebackup" => {
                let what = "`compress` has no effect; members compress a copy automatically if the link is slow";
                report.warn(&place, &path, what, "remove it");
            }
            _ if !is_passed(name) => {
                let what = format!("`{name}` is set by howdah; this option is ignored");
                report.warn(&place, &path, what, "remove it");
            }
            (_, Some(value)) => arguments.push(format!("--{name}={value}")),
            (_, None) => arguments.push(format!("--{name}")),
        }
    }
    let wal_option = wal_dir.iter().map(|dir: &PathBuf| format!("--waldir={}", dir.display()));
    let all: Vec<String> = arguments.iter().cloned().chain(wal_option).collect();
    section.resolved(key, all.join("\n"));
    (arguments, wal_dir)
}

/// The position, name and value of each option: `encoding: UTF8` or `data-checksums` in a file, and
/// `encoding=UTF8,data-checksums` in a variable.
fn options(section: &Section<'_>, key: &str) -> Vec<(Place, String, Option<String>)> {
    let of_entry =
        |entry: &Entry| (entry.place.clone(), entry.key.clone(), section.single(key, &entry.node));
    let of_item = |item: &Node| match &item.value {
        Value::Map(entries) => entries.iter().map(of_entry).collect(),
        _ => vec![(item.place.clone(), item.text().unwrap_or_default(), None)],
    };
    let of_part = |part: &str| {
        let (name, value) =
            part.split_once('=').map_or((part, None), |(name, value)| (name, Some(value)));
        (section.place(key), name.trim().to_owned(), value.map(|value| value.trim().to_owned()))
    };
    // `howdah config explain` shows the options on separate lines, so line breaks are accepted, too.
    let of_text = |text: &str| {
        text.split([',', '\n']).filter(|part| !part.trim().is_empty()).map(of_part).collect()
    };
    match section.node(key) {
        None => of_text(section.default(key).unwrap_or_default()),
        Some(Node { place: Place::Env(_), value: Value::Text(text) }) => of_text(text),
        Some(Node { value: Value::List(items), .. }) => items.iter().flat_map(of_item).collect(),
        Some(node @ Node { value: Value::Map(_), .. }) => of_item(node),
        Some(_) => {
            let remedy = "write a list of options, each as `name` or `name: value`";
            section.error(key, "is not a list", remedy);
            Vec::new()
        }
    }
}
