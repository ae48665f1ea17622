//! The script that pg_dump prints for a schema: its objects, and how it is run here.

use std::collections::BTreeMap;
use std::io::{Seek as _, Write as _};
use std::sync::LazyLock;

use howdah_pgdata::tool::Tool;
use regex::bytes::Regex;

use crate::exclusions::{Exclusions, ObjectName};
use crate::side::{Result, UNDEFINED, error};

/// What is removed from a line. Only a superuser may own the first two kinds, which a provider permits to its administrators.
/// The newest minor releases give each column the option `pg_attver`, which an older pg_dump prints, and an older server refuses.
static UNWANTED: LazyLock<[(Regex, &[u8]); 3]> = LazyLock::new(|| {
    let column = r"^(ALTER (?:FOREIGN )?TABLE ONLY .* SET \(.*)";
    [
        (r"^ALTER (?:EVENT TRIGGER|FOREIGN DATA WRAPPER) .* OWNER TO .*;$".to_owned(), ""),
        (r"^ALTER (?:FOREIGN )?TABLE ONLY .* SET \(pg_attver='?[0-9]+'?\);$".to_owned(), ""),
        (format!("{column}(?:pg_attver='?[0-9]+'?, |, pg_attver='?[0-9]+'?)"), "$1"),
    ]
    .map(|(pattern, rest)| {
        (Regex::new(&format!("(?-u){pattern}")).expect("the patterns are tested"), rest.as_bytes())
    })
});

/// A hash of the statements of each object, by its name.
pub(crate) type Objects = BTreeMap<String, String>;

pub(crate) struct Script {
    text: Vec<u8>,
    /// Each object, with the index of its first line.
    entries: Vec<(usize, ObjectName)>,
    pub objects: Objects,
}

/// A statement that the server has refused.
pub(crate) struct Refusal {
    pub object: Option<ObjectName>,
    code: String,
    pub message: String,
}

impl Refusal {
    /// A privilege or a comment of an object that is left out, or that this version of PostgreSQL or of an extension does not have.
    pub fn is_harmless(&self) -> bool {
        self.object.as_ref().is_some_and(ObjectName::is_attachment)
            && UNDEFINED.contains(&&*self.code)
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.object {
            Some(object) => write!(f, "{object}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

/// A header is `-- Name: NAME; Type: KIND; Schema: SCHEMA; Owner: OWNER`.
fn object_name(line: &str) -> Option<ObjectName> {
    let (name, rest) = line.strip_prefix("-- Name: ")?.rsplit_once("; Type: ")?;
    let (kind, rest) = rest.split_once("; Schema: ")?;
    let schema = Some(rest.split_once("; Owner:")?.0).filter(|schema| *schema != "-");
    Some(ObjectName {
        kind: kind.to_lowercase(),
        schema: schema.unwrap_or_default().to_owned(),
        name: name.to_owned(),
    })
}

/// Whether pg_dump has put this line between two objects. Within a statement, it would be the user's text.
fn is_between_objects(line: &str) -> bool {
    let starts = ["--", "SET default_", "\\unrestrict"];
    line.is_empty() || starts.iter().any(|start| line.starts_with(start))
}

impl Script {
    pub fn parse(text: Vec<u8>) -> Self {
        let (mut entries, mut objects) = (Vec::new(), Objects::new());
        for (index, line) in String::from_utf8_lossy(&text).split('\n').enumerate() {
            entries.extend(object_name(line).map(|object| (index, object)));
        }
        let mut script = Self { text, entries, objects: Objects::new() };
        let mut method = None;
        for (name, lines) in script.lines_of_objects() {
            let first = lines.iter().position(|line| !is_between_objects(line));
            let last = lines.iter().rposition(|line| !is_between_objects(line));
            let (Some(first), Some(last)) = (first, last) else { continue };
            let storage =
                method.as_deref().filter(|_| name.starts_with("table ")).unwrap_or_default();
            let hash = objects.entry(name).or_default();
            *hash = howdah_pki::token::hash(&format!(
                "{hash}{storage}{}",
                lines[first..=last].join("\n")
            ));
            if let Some(line) =
                lines[last..].iter().find(|line| line.starts_with("SET default_table_access"))
            {
                method = Some(line.clone()).filter(|line| !line.ends_with(" heap;"));
            }
        }
        script.objects = objects;
        script
    }

    /// The lines from the header of each object to the next header. Howdah's own triggers are omitted.
    pub fn lines_of_objects(&self) -> Vec<(String, Vec<String>)> {
        let mut all = Vec::from_iter(self.names().map(|name| (name.to_string(), Vec::new())));
        for (index, line) in String::from_utf8_lossy(&self.text).split('\n').enumerate() {
            if let Some(entry) = self.entry_at(index) {
                all[entry].1.push(line.to_owned());
            }
        }
        all.retain(|(_, lines)| !lines[0].contains("howdah_migration"));
        all
    }

    pub fn names(&self) -> impl Iterator<Item = &ObjectName> {
        self.entries.iter().map(|(_, object)| object)
    }

    fn entry_at(&self, index: usize) -> Option<usize> {
        self.entries.partition_point(|(first, _)| *first <= index).checked_sub(1)
    }

    fn object_at(&self, index: usize) -> Option<&ObjectName> {
        Some(&self.entries[self.entry_at(index)?].1)
    }

    /// Each line keeps its number.
    fn without(&self, excluded: &Exclusions) -> Vec<u8> {
        let mut text = Vec::new();
        for (index, line) in self.text.split(|byte| *byte == b'\n').enumerate() {
            // These precede the next object, or end the script.
            let is_common = line.starts_with(b"SET default_") || line.starts_with(b"\\unrestrict");
            if is_common || !self.object_at(index).is_some_and(|object| excluded.contains(object)) {
                match UNWANTED.iter().find(|(pattern, _)| pattern.is_match(line)) {
                    Some((pattern, rest)) => text.extend(pattern.replace(line, *rest).iter()),
                    None => text.extend(line),
                }
            }
            text.push(b'\n');
        }
        text
    }

    /// A line is `psql:<stdin>:NUMBER: ERROR:  CODE: MESSAGE`.
    fn refusal(&self, line: &str) -> Option<Refusal> {
        let (number, rest) = line.strip_prefix("psql:<stdin>:")?.split_once(": ERROR:  ")?;
        let (code, message) = rest.split_once(": ")?;
        let object = self.object_at(number.parse::<usize>().ok()?.saturating_sub(1)).cloned();
        Some(Refusal { object, code: code.to_owned(), message: message.to_owned() })
    }

    /// Runs all statements, and returns the first error of each object. One transaction would need more locks than a server has.
    pub async fn run(&self, psql: Tool, excluded: &Exclusions) -> Result<Vec<Refusal>> {
        let mut file = tempfile::tempfile()?;
        file.write_all(&self.without(excluded))?;
        file.rewind()?;
        let psql = psql.args(["-Xq", "--set=VERBOSITY=verbose", "--output=/dev/null"]);
        let settings = "--command=SET lc_messages = 'C'";
        let mut refusals = Vec::new();
        let psql = psql.args([settings, "--file=-"]).with_input(file);
        let ended = psql.run_unchecked(|line| refusals.extend(self.refusal(line))).await?;
        if !ended.status.success() {
            return Err(error(ended.message));
        }
        refusals.dedup_by(|later, first| {
            later.object == first.object && later.is_harmless() == first.is_harmless()
        });
        Ok(refusals)
    }
}

/// For the fuzz target: the names of the objects, and the text that would be run.
pub fn read_dump(text: &[u8]) -> (Vec<String>, Vec<u8>) {
    let script = Script::parse(text.to_vec());
    let runs = script.without(&Exclusions::default());
    (script.objects.into_keys().collect(), runs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::changed;

    const TABLE: &str =
        "\\restrict a\n-- Name: t; Type: TABLE; Schema: s; Owner: app\n--\nCREATE TABLE s.t ();\n";

    #[test]
    fn only_the_users_statements_count() {
        let objects = |text: &str| Script::parse(text.into()).objects;
        let fence = "-- Name: t howdah_migration; Type: TRIGGER; Schema: s; Owner: app\nCREATE TRIGGER\n\\unrestrict b";
        assert!(changed(&objects(TABLE), &objects(&format!("{TABLE}{fence}"))).is_empty());
        assert_eq!(
            changed(&objects(TABLE), &objects(&TABLE.replace("()", "(a int)"))),
            ["table t in s"]
        );
        let next = format!("{TABLE}\nSET default_table_access_method = heap;\n\n--\n");
        assert!(changed(&objects(TABLE), &objects(&next)).is_empty());
        let with_text =
            |text: &str| objects(&TABLE.replace("()", &format!("(a text DEFAULT 'a\n{text}\nb')")));
        for (one, other) in [("--old", "--new"), ("x", "x "), ("", "\n"), ("x", "x\r")] {
            assert_ne!(with_text(one), with_text(other), "{one:?}");
        }
    }

    #[test]
    fn excluded_objects_and_versions_of_columns_are_removed() {
        let column = "ALTER TABLE ONLY s.t ALTER COLUMN a SET";
        let text = format!(
            "{TABLE}{column} (pg_attver=1);\n{column} (pg_attver=2, n_distinct=5);\n{column} (n_distinct=6, pg_attver=3);\n\
             -- Name: i; Type: INDEX; Schema: s; Owner: app\nCREATE INDEX i;\n\\unrestrict a"
        );
        let script = Script::parse(text.into());
        let excluded = Exclusions { objects: ["s.i".to_owned()].into(), ..Exclusions::default() };
        assert_eq!(
            String::from_utf8_lossy(&script.without(&excluded)),
            format!(
                "{TABLE}\n{column} (n_distinct=5);\n{column} (n_distinct=6);\n\n\n\\unrestrict a\n"
            )
        );
        let refusal = script.refusal("psql:<stdin>:9: ERROR:  42883: no function").unwrap();
        assert_eq!(refusal.to_string(), "index i in s: no function");
        assert!(!refusal.is_harmless());
    }
}
