//! Reads parameters as they are written in `postgresql.conf` or with `ALTER SYSTEM`, which are the two forms that pgtune prints.

use std::collections::BTreeMap;

use howdah_pgdata::conf::syntax;

/// In these lists, PostgreSQL writes each item as an identifier (`GUC_LIST_QUOTE`).
const LISTS_OF_IDENTIFIERS: [&str; 7] = [
    "local_preload_libraries",
    "oauth_validator_libraries",
    "search_path",
    "session_preload_libraries",
    "shared_preload_libraries",
    "temp_tablespaces",
    "unix_socket_directories",
];

/// The other parameters of PostgreSQL itself that take several values (`GUC_LIST_INPUT`).
const OTHER_LISTS: [&str; 10] = [
    "createrole_self_grant",
    "datestyle",
    "debug_io_direct",
    "listen_addresses",
    "log_connections",
    "log_destination",
    "restrict_nonsystem_relation_kind",
    "synchronized_standby_slots",
    "synchronous_standby_names",
    "wal_consistency_checking",
];

/// `None` removes the parameter.
pub type Parameters = BTreeMap<String, Option<String>>;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct SyntaxError {
    pub line: usize,
    pub what: &'static str,
}

/// What this text after an equals sign means in `postgresql.conf`. A text that would be a syntax error there, such as a list
/// without quotes, means itself.
pub fn value(text: &str) -> String {
    conf_value(text.as_bytes()).unwrap_or_else(|| text.to_owned())
}

/// Like [`value`], but a free text without quotes stays as it was typed, also with a `#`, or with a space at its end.
pub fn value_of(parameter: &str, text: &str) -> String {
    let is_text = super::parameters::is_text(&parameter.to_ascii_lowercase()) != Some(false);
    if is_text && !text.starts_with('\'') { text.to_owned() } else { value(text.trim_start()) }
}

/// Whether the whole text is one value in quotes.
pub(crate) fn is_quoted(text: &str) -> bool {
    syntax::quoted(text.as_bytes()).is_some_and(|(_, rest)| rest.is_empty())
}

/// `None` if the text begins with neither an assignment nor `ALTER SYSTEM`, and so may be YAML.
pub fn parameters(text: &str) -> Option<Result<Parameters, SyntaxError>> {
    let first = without_comments(text);
    if keyword(first, "alter").is_some() {
        return Some(statements(text));
    }
    let (_, rest) = name(first)?;
    rest.trim_start().starts_with('=').then(|| lines(text))
}

fn lines(text: &str) -> Result<Parameters, SyntaxError> {
    let mut all = Parameters::new();
    for (nth, line) in text.lines().enumerate().filter(|(_, line)| !is_comment(line.as_bytes())) {
        let error = |what| SyntaxError { line: nth + 1, what };
        let (name, rest) = syntax::assignment(line.trim().as_bytes())
            .ok_or(error("write a name, an equals sign and a value"))?;
        if name.starts_with("include") {
            return Err(error("files cannot be included; copy their lines here"));
        }
        let value = conf_value(rest);
        all.insert(name, Some(value.ok_or(error("write the value in single quotes"))?));
    }
    Ok(all)
}

fn statements(text: &str) -> Result<Parameters, SyntaxError> {
    let mut all = Parameters::new();
    let mut rest = without_comments(text);
    while !rest.is_empty() {
        let Some((change, after)) = statement(rest) else {
            let line = text[..text.len() - rest.len()].matches('\n').count() + 1;
            return Err(SyntaxError { line, what: "write `ALTER SYSTEM SET name = 'value';`" });
        };
        all.extend(change);
        rest = without_comments(after);
    }
    Ok(all)
}

/// The change that the first statement makes, and the text after that statement.
fn statement(text: &str) -> Option<(Parameters, &str)> {
    let (change, rest) = match keyword(text, "select") {
        Some(rest) => (Parameters::new(), rest.strip_prefix("pg_reload_conf()")?),
        None => {
            let action = keyword(keyword(text, "alter")?, "system")?;
            let (name, value, rest) = match keyword(action, "reset") {
                Some(rest) => name(rest)
                    .filter(|(name, _)| name != "all")
                    .map(|(name, rest)| (name, None, rest))?,
                None => assignment(keyword(action, "set")?)?,
            };
            (Parameters::from([(name, value)]), rest)
        }
    };
    let rest = without_comments(rest);
    Some((change, if rest.is_empty() { rest } else { rest.strip_prefix(';')? }))
}

fn assignment(text: &str) -> Option<(String, Option<String>, &str)> {
    let (name, rest) = name(text)?;
    let rest = rest.trim_start();
    let rest = rest.strip_prefix('=').or_else(|| keyword(rest, "to"))?.trim_start();
    if let Some(rest) = keyword(rest, "default") {
        return Some((name, None, rest));
    }
    let is_string = rest.starts_with('\'');
    let (first, mut rest) = item(rest)?;
    let mut items = vec![first];
    while let Some(after) = rest.trim_start().strip_prefix(',') {
        let (next, after) = item(after.trim_start())?;
        items.push(next);
        rest = after;
    }
    if LISTS_OF_IDENTIFIERS.contains(&name.as_str()) {
        // A single string with commas is taken for the whole list, as in postgresql.conf.
        let is_whole_list = matches!(&items[..], [one] if is_string && (one.is_empty() || one.contains([',', '"'])));
        if !is_whole_list {
            items = items.into_iter().map(as_identifier).collect();
        }
    } else if items.len() > 1 && !OTHER_LISTS.contains(&name.as_str()) && !name.contains('.') {
        return None;
    }
    Some((name, Some(items.join(", ")), rest))
}

/// The string, identifier or number at the beginning of the text, and the rest.
fn item(text: &str) -> Option<(String, &str)> {
    let Some(quote) = text.chars().next().filter(|first| ['\'', '"'].contains(first)) else {
        // SQL converts a word without quotes to lower case.
        let (word, rest) = text.split_at_checked(syntax::word(text.as_bytes())?.0.len())?;
        return Some((word.to_lowercase(), rest));
    };
    let (mut parts, mut rest) = (Vec::new(), text);
    while let Some(inside) = rest.strip_prefix(quote) {
        let (part, after) = inside.split_once(quote)?;
        parts.push(part);
        rest = after;
    }
    Some((parts.join(&quote.to_string()), rest))
}

fn as_identifier(item: String) -> String {
    let is_plain = item.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    if is_plain && !item.is_empty() { item } else { howdah_pgdata::session::identifier(&item) }
}

fn conf_value(text: &[u8]) -> Option<String> {
    let (value, rest) = syntax::value(text)?;
    // On a command line, `a#b` is more likely a value than one with a comment.
    let continues = rest.starts_with(b"#") && !text.starts_with(b"'");
    if continues || !is_comment(rest) {
        return None;
    }
    String::from_utf8(value).ok()
}

fn name(text: &str) -> Option<(String, &str)> {
    let (name, _) = syntax::name(text.as_bytes())?;
    let rest = text.get(name.len()..)?;
    Some((name, rest))
}

/// The text after this keyword.
fn keyword<'a>(text: &'a str, wanted: &str) -> Option<&'a str> {
    name(text).filter(|(found, _)| found == wanted).map(|(_, rest)| without_comments(rest))
}

fn is_comment(text: &[u8]) -> bool {
    text.trim_ascii_start().first().is_none_or(|first| *first == b'#')
}

/// Skips the white space and the comments of both forms at the beginning.
fn without_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        if !text.starts_with('#') && !text.starts_with("--") {
            return text;
        }
        text = text.split_once('\n').map_or("", |(_, rest)| rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_means_what_it_means_in_postgresql_conf() {
        for (text, meaning) in [
            ("'app, public'", "app, public"),
            ("'%m [%p] '\t# a comment's quote", "%m [%p] "),
            (r"'it''s \'a\\b\' \101\tä'", "it's 'a\\b' A\tä"),
            ("''", ""),
            ("4MB\t\t# min 64kB", "4MB"),
            ("app, public", "app, public"),
            ("\"$user\", public", "\"$user\", public"),
            ("'/opt/my tool' %p", "'/opt/my tool' %p"),
            ("'a' && 'b'", "'a' && 'b'"),
            ("a#b", "a#b"),
            ("%m # ", "%m # "),
            ("%m [%p] ", "%m [%p] "),
            ("4MB ", "4MB"),
        ] {
            assert_eq!(value(text), meaning, "{text}");
        }
    }

    #[test]
    fn both_forms_of_pgtune_are_read() {
        let conf = "# DB Version: 17\r\n\r\nmax_connections = 20\r\nWork_Mem 1kB\nwork_mem = 52428kB # last\nlog_line_prefix = '%t: '\n";
        let sql = "-- DB Version: 17\n\nALTER SYSTEM SET\n max_connections = '20';\nalter system set work_mem to '52428kB';\n\
                   ALTER SYSTEM SET log_line_prefix = '%t: ';\nSELECT pg_reload_conf();";
        let expected =
            [("max_connections", "20"), ("work_mem", "52428kB"), ("log_line_prefix", "%t: ")];
        let expected = Parameters::from(
            expected.map(|(name, value)| (name.to_owned(), Some(value.to_owned()))),
        );
        for text in [conf, sql] {
            assert_eq!(parameters(text), Some(Ok(expected.clone())), "{text}");
        }
        let reset =
            parameters("ALTER SYSTEM RESET a; ALTER SYSTEM SET b = DEFAULT").unwrap().unwrap();
        assert_eq!(reset, Parameters::from([("a".to_owned(), None), ("b".to_owned(), None)]));
    }

    #[test]
    fn alter_system_takes_a_list() {
        for (assignment, name, value) in [
            ("shared_preload_libraries TO a, 'b'", "shared_preload_libraries", "a, b"),
            (
                "search_path = \"$user\", Public, 'it''s'",
                "search_path",
                "\"$user\", public, \"it's\"",
            ),
            ("search_path = \"Sales\"", "search_path", "\"Sales\""),
            ("search_path = \"my schema\"", "search_path", "\"my schema\""),
            ("shared_preload_libraries = 'a,b'", "shared_preload_libraries", "a,b"),
            ("DateStyle = ISO,'MDY'", "datestyle", "iso, MDY"),
        ] {
            let expected = Parameters::from([(name.to_owned(), Some(value.to_owned()))]);
            assert_eq!(parameters(&format!("ALTER SYSTEM SET {assignment};")), Some(Ok(expected)));
        }
    }

    #[test]
    fn yaml_is_left_alone_and_a_mistake_has_its_line() {
        for yaml in
            ["ttl: 5", "---\nttl: 5", "{\"ttl\": 5}", "# nothing", "postgresql:\n  pg_hba: [a=b]"]
        {
            assert_eq!(parameters(yaml), None, "{yaml}");
        }
        for text in [
            "a = 1\nsearch_path = app, public",
            "a = 1\ninclude 'more.conf'",
            "a = 1\nb = 'open",
            "ALTER SYSTEM SET a = 1;\nALTER SYSTEM SET b = x, y;",
            "ALTER SYSTEM SET a = 1;\nALTER SYSTEM RESET ALL;",
        ] {
            assert_eq!(parameters(text).unwrap().unwrap_err().line, 2, "{text}");
        }
    }
}
