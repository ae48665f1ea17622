//! Reads parameters as they are written in `postgresql.conf` or with `ALTER SYSTEM`, which are the two forms that pgtune prints.

use std::collections::BTreeMap;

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
    conf_value(text).unwrap_or_else(|| text.to_owned())
}

/// Whether the whole text is one value in quotes.
pub(crate) fn is_quoted(text: &str) -> bool {
    quoted(text, true).is_some_and(|(_, rest)| rest.is_empty())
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
    for (nth, line) in text.lines().enumerate().filter(|(_, line)| !is_comment(line)) {
        let error = |what| SyntaxError { line: nth + 1, what };
        let (name, rest) =
            name(line.trim()).ok_or(error("write a name, an equals sign and a value"))?;
        if name.starts_with("include") {
            return Err(error("files cannot be included; copy their lines here"));
        }
        let value = conf_value(rest.trim_start().strip_prefix('=').unwrap_or(rest).trim_start());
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
            return Err(SyntaxError {
                line,
                what: "write `ALTER SYSTEM SET name = 'value';`, with one value",
            });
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
    // SQL converts a word without quotes to lower case.
    let (value, rest) = quoted(rest, false)
        .or_else(|| word(rest).map(|(name, rest)| (name.to_lowercase(), rest)))?;
    Some((name, Some(value), rest))
}

fn conf_value(text: &str) -> Option<String> {
    let (value, rest) = match quoted(text, true) {
        Some(found) => found,
        // On a command line, `a#b` is more likely a value than one with a comment.
        None => word(text)
            .filter(|(_, rest)| !rest.starts_with('#'))
            .map(|(value, rest)| (value.to_owned(), rest))?,
    };
    is_comment(rest).then_some(value)
}

/// The string at the beginning of the text, and the rest. `postgresql.conf` `has_escapes` with a backslash, and SQL has none.
fn quoted(text: &str, has_escapes: bool) -> Option<(String, &str)> {
    let mut bytes = Vec::new();
    let mut rest = text.strip_prefix('\'')?.as_bytes();
    loop {
        let (byte, length) = match rest {
            [] => return None,
            [b'\'', b'\'', ..] => (b'\'', 2),
            [b'\'', after @ ..] => {
                return Some((String::from_utf8(bytes).ok()?, &text[text.len() - after.len()..]));
            }
            [b'\\', after @ ..] if has_escapes => {
                escape(after).map(|(byte, length)| (byte, length + 1))?
            }
            [byte, ..] => (*byte, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
}

/// The byte that the text after a backslash stands for, and how much of the text that takes.
fn escape(text: &[u8]) -> Option<(u8, usize)> {
    let digits = text.iter().take(3).take_while(|digit| (b'0'..=b'7').contains(digit));
    let byte = match *text.first()? {
        b'0'..=b'7' => digits.clone().fold(0_u8, |sum, digit| sum << 3 | (digit - b'0')),
        b'b' => 8,
        b'f' => 12,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        other => other,
    };
    Some((byte, digits.count().max(1)))
}

/// The characters that a value without quotes can have, and the rest.
fn word(text: &str) -> Option<(&str, &str)> {
    let end =
        text.find(|c: char| !c.is_alphanumeric() && !"_.:/+-".contains(c)).unwrap_or(text.len());
    (end > 0).then(|| text.split_at(end))
}

fn name(text: &str) -> Option<(String, &str)> {
    let end =
        text.find(|c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c)).unwrap_or(text.len());
    (end > 0).then(|| (text[..end].to_ascii_lowercase(), &text[end..]))
}

/// The text after this keyword.
fn keyword<'a>(text: &'a str, wanted: &str) -> Option<&'a str> {
    name(text).filter(|(found, _)| found == wanted).map(|(_, rest)| without_comments(rest))
}

fn is_comment(text: &str) -> bool {
    text.trim_start().chars().next().is_none_or(|first| first == '#')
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
