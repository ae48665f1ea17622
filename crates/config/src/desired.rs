//! The file of `howdah apply`: the members, cluster-wide settings, roles and databases that a cluster is to have.

use std::collections::BTreeSet;
use std::path::Path;

use howdah_core::provision::access::{Access, AccessLevel, Schema};
use howdah_core::provision::{ATTRIBUTES, Database, Objects, Password, Role};
use serde_json::{Map, Value, json};

use crate::schema::reader::{boolean, nearest};
use crate::schema::value::joined;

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

    /// Comments often leave a section or a list without a value. To read that as "none" would drop all slots, for example.
    fn with_value(&self) -> Result<&Self> {
        match self.value {
            Value::Null => self.error("is empty; write its value, or remove the key"),
            _ => Ok(self),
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
                "settings" => desired.settings = Some(settings(&at)?),
                "roles" => {
                    for (name, at) in at.with_value()?.entries()? {
                        desired.objects.roles.insert(at.name(name)?, role(name, &at, dir)?);
                    }
                }
                "databases" => {
                    for (name, at) in at.with_value()?.entries()? {
                        desired.objects.databases.insert(at.name(name)?, database(name, &at)?);
                    }
                }
                other => return at.unknown(other, &["members", "settings", "roles", "databases"]),
            }
        }
        Ok(desired)
    }

    /// The document that [`Self::read`] turns into this, but without passwords.
    pub fn document(&self) -> Value {
        let Objects { roles, databases } = &self.objects;
        let roles: Map<_, _> =
            roles.iter().map(|(name, role)| (name.clone(), role_section(role))).collect();
        let mut document = json!({
            "members": self.members, "settings": self.settings, "roles": roles, "databases": databases
        });
        remove_nulls(&mut document);
        document
    }
}

/// Removes the keys without a value, in all sections.
pub fn remove_nulls(document: &mut Value) {
    if let Value::Object(entries) = document {
        entries.retain(|_, value| !value.is_null());
        entries.values_mut().for_each(remove_nulls);
    }
}

fn role_section(role: &Role) -> Value {
    let mut section = json!({ "connection_limit": role.connection_limit });
    for (attribute, default) in ATTRIBUTES {
        if role.attributes.contains(attribute) != default {
            section[attribute] = json!(!default);
        }
    }
    if !role.in_roles.is_empty() {
        section["in_roles"] = json!(role.in_roles);
    }
    section
}

fn settings(section: &At<'_>) -> Result<Value> {
    if section.entries()?.is_empty() {
        return section
            .error("is empty, which would reset all settings; write them, or remove the key");
    }
    let mut open = section.entries()?;
    while let Some((name, at)) = open.pop() {
        let has_several_values = crate::schema::value::WITH_SEVERAL_VALUES.contains(&name.as_str());
        if has_several_values && at.with_value()?.value.is_object() && name == "postgresql" {
            open.extend(at.entries()?);
        }
    }
    Ok(section.value.clone())
}

/// Refuses what its writer probably does not mean as the password.
fn password(at: &At<'_>, text: &str) -> Result<Password> {
    let is_placeholder = [("${", "}"), ("$(", ")"), ("{{", "}}")]
        .iter()
        .any(|(open, close)| text.starts_with(open) && text.ends_with(close));
    if text.contains(['\r', '\n', '\0']) {
        at.error("contains a line break or a zero byte; write the password on one line")
    } else if is_placeholder {
        at.error("looks like a variable, which Howdah does not expand; use password_file")
    } else {
        Ok(Password(text.to_owned()))
    }
}

fn role(name: &str, section: &At<'_>, dir: &Path) -> Result<Role> {
    if name.starts_with("pg_") || ["public", "none"].contains(&name) {
        return section.error("this name is reserved for PostgreSQL; choose another");
    }
    let defaults = ATTRIBUTES.iter().filter(|(_, is_on)| *is_on);
    let mut role = Role {
        attributes: defaults.map(|attribute| attribute.0.to_owned()).collect(),
        ..Role::default()
    };
    let attributes = ATTRIBUTES.map(|(attribute, _)| attribute);
    for (key, at) in section.entries()? {
        match key.as_str() {
            "password" | "password_file" if role.password.is_some() => {
                return at.error("use either password or password_file");
            }
            "password" => role.password = Some(password(&at, at.text()?)?),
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
        text => password(at, text),
    }
}

fn database(name: &str, section: &At<'_>) -> Result<Database> {
    let mut database = Database::default();
    for (key, at) in section.entries()? {
        match key.as_str() {
            "owner" => database.owner = Some(at.name(at.text()?)?),
            "encoding" => database.encoding = Some(at.name(at.text()?)?),
            "locale" => database.locale = Some(at.text()?.to_owned()),
            "extensions" => database.extensions = at.names()?,
            "access" if ["postgres", "template0", "template1"].contains(&name) => {
                return at.error(
                    "Howdah and poolers need this database; put the tables into another one",
                );
            }
            "access" => database.access = Some(access(&at, None)?),
            "schemas" => {
                for (name, at) in at.with_value()?.entries()? {
                    database.schemas.insert(at.name(name)?, schema(name, &at)?);
                }
            }
            other => {
                let known = ["owner", "encoding", "locale", "extensions", "access", "schemas"];
                return at.unknown(other, &known);
            }
        }
    }
    Ok(database)
}

fn schema(name: &str, section: &At<'_>) -> Result<Schema> {
    if name.starts_with("pg_") || name == "information_schema" {
        return section.error("this name is reserved for PostgreSQL; choose another");
    }
    let mut schema = Schema::default();
    for (key, at) in section.entries()? {
        match key.as_str() {
            "owner" => schema.owner = Some(at.name(at.text()?)?),
            "access" => schema.access = Some(access(&at, Some(name))?),
            other => return at.unknown(other, &["owner", "access"]),
        }
    }
    Ok(schema)
}

/// Without a value, the key would lock all roles out.
fn access(section: &At<'_>, schema: Option<&str>) -> Result<Access> {
    let levels = AccessLevel::all_in(schema);
    let mut access = Access::new();
    for (role, at) in section.with_value()?.entries()? {
        let written = at.value.as_str().unwrap_or_default();
        let Some(level) = levels.iter().find(|level| written.eq_ignore_ascii_case(level.name()))
        else {
            let names = Vec::from_iter(levels.iter().map(|level| level.name()));
            return at.error(format!("must be one of {}", names.join(", ")));
        };
        if role.starts_with("pg_") || role == "public" {
            return at.error("this name is reserved for PostgreSQL; list your own roles");
        }
        access.insert(at.name(role)?, *level);
    }
    Ok(access)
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
    fn no_text_is_read_as_another() {
        let text = |password| format!("roles:\n  a:\n    password: {password}\n");
        for password in ["!env DB", "!Xy7 pass", "! pass", "&Xy7 pass", "!!binary aGk=", "!a [b]"] {
            let refusal = crate::cluster::from_yaml(Path::new("f.yml"), &text(password));
            assert!(refusal.unwrap_err().to_string().contains("drops it"), "{password}");
        }
        for (written, meant) in [("'!env DB'", "!env DB"), ("!!str 010", "010"), ("1e3", "1e3")] {
            let role = &read(&text(written)).unwrap().objects.roles["a"];
            assert_eq!(role.password, Some(Password(meant.into())));
        }
        let roles = read("roles: {1.10: , 0x1F: , True: , b: {password: &p x}, c: {password: *p}}");
        assert_eq!(
            Vec::from_iter(roles.unwrap().objects.roles.keys()),
            ["0x1F", "1.10", "True", "b", "c"]
        );
    }

    #[test]
    fn the_document_describes_the_same_cluster() {
        let text = "members: [n1]\nsettings: {ttl: 5}\nroles: {a: , b: {login: no, connection_limit: 5, in_roles: [a]}}\n\
                    databases: {d: , e: {owner: a, encoding: UTF8, locale: C, extensions: [citext]},\
                    f: {access: {}, schemas: {s: , t: {owner: a, access: {b: read}}}}}";
        let desired = read(text).unwrap();
        assert_eq!(read(&desired.document().to_string()), Ok(desired));
    }

    #[test]
    fn a_setting_without_a_value_is_omitted_and_null_is_not() {
        let bare = "settings:\n  ttl: ~\n  synchronous_mode_strict: # true\n  backup:\n    retention_policy: # 365d\n    \
                    drill: null\n  postgresql:\n    parameters:\n      archive_command:\n";
        let written = "settings: {ttl: null, backup: {drill: null}, postgresql: {parameters: {}}}";
        assert_eq!(read(bare), read(written));
        assert_ne!(read(bare), read(&written.replace("drill: null", "")));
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
            (
                "databases: {d: {size: 1}}",
                "databases.d.size: unknown key; the keys are owner, encoding, locale, extensions, access, schemas",
            ),
            (
                "databases: {d: {access: }}",
                "databases.d.access: is empty; write its value, or remove the key",
            ),
            (
                "databases: {d: {schemas: {s: {access: {a: connect}}}}}",
                "databases.d.schemas.s.access.a: must be one of read, write",
            ),
            (
                "settings:\n#  ttl: 10",
                "settings: is empty, which would reset all settings; write them, or remove the key",
            ),
            (
                "settings: {ttl: 5, slots: }",
                "settings.slots: is empty; write its value, or remove the key",
            ),
            (
                "settings: {postgresql: {pg_hba: }}",
                "settings.postgresql.pg_hba: is empty; write its value, or remove the key",
            ),
            ("roles:", "roles: is empty; write its value, or remove the key"),
            (
                "roles:\n  a:\n    password: |\n      x\n",
                "roles.a.password: contains a line break or a zero byte; write the password on one line",
            ),
            (
                "roles: {a: {password: '${DB}'}}",
                "roles.a.password: looks like a variable, which Howdah does not expand; use password_file",
            ),
        ] {
            assert_eq!(read(text).unwrap_err(), message);
        }
    }
}
