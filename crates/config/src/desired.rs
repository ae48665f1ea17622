//! The file of `howdah apply`: the members, cluster-wide settings, roles and databases that a cluster is to have.

use std::collections::BTreeSet;
use std::path::Path;

use howdah_core::provision::{ATTRIBUTES, Database, Objects, Password, Role};
use serde_json::{Map, Value};

use crate::reader::{boolean, nearest};
use crate::value::joined;

/// PostgreSQL truncates longer names.
const MAX_NAME_BYTES: usize = 63;

/// A part that the file omits stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Desired {
    pub members: Option<BTreeSet<String>>,
    /// In the form of `howdah show-config`. The cluster checks them.
    pub settings: Option<Value>,
    pub objects: Objects,
}

/// The text never contains a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {what}")]
pub struct DesiredError {
    key: String,
    what: String,
}

type Result<T> = std::result::Result<T, DesiredError>;

/// A value, and its path in the document.
struct At<'a> {
    key: String,
    value: &'a Value,
}

impl<'a> At<'a> {
    fn error<T>(&self, what: impl Into<String>) -> Result<T> {
        let key = if self.key.is_empty() { "the file".to_owned() } else { self.key.clone() };
        Err(DesiredError { key, what: what.into() })
    }

    /// A key without a value is an empty section.
    fn entries(&self) -> Result<Vec<(&'a String, At<'a>)>> {
        let at = |(key, value): (&'a String, _)| (key, At { key: joined(&self.key, key), value });
        match self.value {
            Value::Object(entries) => Ok(entries.iter().map(at).collect()),
            Value::Null => Ok(Vec::new()),
            _ => self.error("must be a section with keys and values"),
        }
    }

    fn unknown<T>(&self, name: &str, known: &[&str]) -> Result<T> {
        self.error(match nearest(name, known) {
            Some(similar) => format!("unknown key; did you mean `{similar}`?"),
            None => format!("unknown key; the keys are {}", known.join(", ")),
        })
    }

    fn text(&self) -> Result<&'a str> {
        match self.value.as_str().filter(|text| !text.is_empty() && !text.contains('\0')) {
            Some(text) => Ok(text),
            None => self.error("must be a text; write it in quotes"),
        }
    }

    fn name(&self, name: &str) -> Result<String> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains('\0') {
            return self.error(format!("a name must have 1 to {MAX_NAME_BYTES} bytes"));
        }
        Ok(name.to_owned())
    }

    fn names(&self) -> Result<BTreeSet<String>> {
        let Value::Array(items) = self.value else { return self.error("must be a list of names") };
        items.iter().map(|value| self.name(At { key: self.key.clone(), value }.text()?)).collect()
    }

    fn is_on(&self) -> Result<bool> {
        let value = self.value.as_bool().or_else(|| boolean(self.value.as_str()?));
        value.map_or_else(|| self.error("must be true or false"), Ok)
    }
}

impl Desired {
    /// Reads a document as `cluster::from_yaml` returns it. Relative paths begin at `dir`.
    ///
    /// # Errors
    /// The first mistake.
    pub fn read(document: &Value, dir: &Path) -> Result<Self> {
        let mut desired = Self::default();
        for (key, at) in (At { key: String::new(), value: document }).entries()? {
            match key.as_str() {
                "members" => match at.names()? {
                    names if names.is_empty() => return at.error("must name at least one member"),
                    names => desired.members = Some(names),
                },
                "settings" => {
                    let entries = at.entries()?.into_iter();
                    let entries = entries.map(|(key, at)| (key.clone(), at.value.clone()));
                    desired.settings = Some(entries.collect::<Map<_, _>>().into());
                }
                "roles" => {
                    for (name, at) in at.entries()? {
                        desired.objects.roles.insert(at.name(name)?, role(name, &at, dir)?);
                    }
                }
                "databases" => {
                    for (name, at) in at.entries()? {
                        desired.objects.databases.insert(at.name(name)?, database(&at)?);
                    }
                }
                other => return at.unknown(other, &["members", "settings", "roles", "databases"]),
            }
        }
        Ok(desired)
    }
}

fn role(name: &str, section: &At<'_>, dir: &Path) -> Result<Role> {
    if name.starts_with("pg_") || ["public", "none"].contains(&name) {
        return section.error("this name is reserved for PostgreSQL; choose another");
    }
    let defaults = ATTRIBUTES.iter().filter(|(_, is_on)| *is_on);
    let mut role =
        Role { attributes: defaults.map(|it| it.0.to_owned()).collect(), ..Role::default() };
    let attributes = ATTRIBUTES.map(|(attribute, _)| attribute);
    for (key, at) in section.entries()? {
        match key.as_str() {
            "password" | "password_file" if role.password.is_some() => {
                return at.error("use either password or password_file");
            }
            "password" => role.password = Some(Password(at.text()?.to_owned())),
            "password_file" => role.password = Some(password_in(&at, dir)?),
            "in_roles" => role.in_roles = at.names()?,
            "connection_limit" => match at.value.as_str().and_then(|text| text.parse::<i32>().ok())
            {
                Some(limit @ -1..) => role.connection_limit = limit.try_into().ok(),
                _ => return at.error("must be a number; -1 means no limit"),
            },
            known if attributes.contains(&known) => {
                role.attributes.remove(key);
                role.attributes.extend(at.is_on()?.then(|| key.clone()));
            }
            other => {
                let own = ["password", "password_file", "in_roles", "connection_limit"];
                return at.unknown(other, &[&own[..], &attributes].concat());
            }
        }
    }
    Ok(role)
}

fn password_in(at: &At<'_>, dir: &Path) -> Result<Password> {
    let text = howdah_pki::files::read_secret(&dir.join(at.text()?));
    let text = text.or_else(|why| at.error(why.to_string()))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => at.error("the file is empty"),
        password => Ok(Password(password.to_owned())),
    }
}

fn database(section: &At<'_>) -> Result<Database> {
    let mut database = Database::default();
    for (key, at) in section.entries()? {
        if key != "owner" {
            return at.unknown(key, &["owner"]);
        }
        database.owner = Some(at.name(at.text()?)?);
    }
    Ok(database)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> std::result::Result<Desired, String> {
        let document = crate::cluster::from_yaml(Path::new("f.yml"), text).unwrap();
        Desired::read(&document, Path::new("/nonexistent")).map_err(|why| why.to_string())
    }

    #[test]
    fn roles_have_defaults_and_omitted_parts_stay() {
        let desired = read("roles:\n  a:\n  b: {login: no, createdb: true, connection_limit: 5}\ndatabases: {d: {owner: a}}").unwrap();
        let attributes =
            |name: &str| Vec::from_iter(desired.objects.roles[name].attributes.clone());
        assert_eq!(attributes("a"), ["inherit", "login"]);
        assert_eq!(attributes("b"), ["createdb", "inherit"]);
        assert_eq!(desired.objects.roles["b"].connection_limit, Some(5));
        assert_eq!(desired.objects.databases["d"].owner.as_deref(), Some("a"));
        assert_eq!((desired.members, desired.settings), (None, None));
    }

    #[test]
    fn mistakes_name_their_key() {
        for (text, message) in [
            ("member: [n1]", "member: unknown key; did you mean `members`?"),
            ("members: []", "members: must name at least one member"),
            ("members: n1", "members: must be a list of names"),
            ("settings: 5", "settings: must be a section with keys and values"),
            ("roles: {a: {login: maybe}}", "roles.a.login: must be true or false"),
            (
                "roles: {a: {connection_limit: -2}}",
                "roles.a.connection_limit: must be a number; -1 means no limit",
            ),
            (
                "roles: {a: {password: [hidden]}}",
                "roles.a.password: must be a text; write it in quotes",
            ),
            ("roles: {pg_a: }", "roles.pg_a: this name is reserved for PostgreSQL; choose another"),
            ("databases: {d: {size: 1}}", "databases.d.size: unknown key; the keys are owner"),
        ] {
            assert_eq!(read(text).unwrap_err(), message);
        }
    }
}
