//! Converts `POSTGRES_INITDB_ARGS`, a part of a command line, to the options of `bootstrap.initdb`.

use crate::schema::value::{Entry, Node, Place, Value};

const SHORT_OPTIONS: [(&str, &str); 8] = [
    ("-A", "auth"),
    ("-E", "encoding"),
    ("-T", "text-search-config"),
    ("-U", "username"),
    ("-X", "waldir"),
    ("-c", "set"),
    ("-g", "allow-group-access"),
    ("-k", "data-checksums"),
];

pub(super) fn options(text: &str, wal_dir: Option<&str>, place: &Place) -> Result<Value, String> {
    let mut words = shlex::split(text).ok_or("has an unmatched quote")?;
    words.extend(wal_dir.map(|dir| format!("--waldir={dir}")));
    let mut words = words.iter().peekable();
    let mut entries = Vec::new();
    while let Some(word) = words.next() {
        let (name, value) = split(word).ok_or_else(|| format!("unknown option `{word}`"))?;
        let value =
            value.or_else(|| words.next_if(|next| !next.starts_with('-')).map(String::as_str));
        let node = Node { place: place.clone(), value: value.map_or(Value::Null, Value::from) };
        entries.push(Entry { key: name.to_owned(), place: place.clone(), node });
    }
    Ok(Value::Map(entries))
}

/// The long name of an option, and its value if the word contains it.
fn split(word: &str) -> Option<(&str, Option<&str>)> {
    if let Some(long) = word.strip_prefix("--") {
        return Some(
            long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value))),
        );
    }
    let with_rest = |(short, name)| {
        Some((name, Some(word.strip_prefix(short)?).filter(|rest| !rest.is_empty())))
    };
    SHORT_OPTIONS.into_iter().find_map(with_rest)
}
