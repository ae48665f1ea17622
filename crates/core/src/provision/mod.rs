//! The roles and databases that `howdah apply` describes, and the changes that lead to them.

pub mod access;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display, Formatter, Result};

use serde::{Deserialize, Serialize};

use access::{Access, AccessChange, Schema};

/// Roles and databases, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Objects {
    pub roles: BTreeMap<String, Role>,
    pub databases: BTreeMap<String, Database>,
}

/// The attributes of a role that can be on or off, with their defaults. The names are PostgreSQL's keywords.
pub const ATTRIBUTES: [(&str, bool); 7] = [
    ("login", true),
    ("superuser", false),
    ("createdb", false),
    ("createrole", false),
    ("replication", false),
    ("bypassrls", false),
    ("inherit", true),
];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Role {
    /// Those of [`ATTRIBUTES`] that are on.
    pub attributes: BTreeSet<String>,
    /// `None` means no limit.
    pub connection_limit: Option<u32>,
    /// The roles of which it is a member.
    pub in_roles: BTreeSet<String>,
    /// `None` leaves the password as it is.
    pub password: Option<Password>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Password(pub String);

impl Password {
    /// Whether PostgreSQL stores this text as it is, because it has the form of a SCRAM verifier or of an MD5 hash.
    pub fn is_hashed(&self) -> bool {
        let is_md5 = |hash: &str| {
            hash.len() == 32 && hash.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        };
        self.0.starts_with("SCRAM-SHA-256$") || self.0.strip_prefix("md5").is_some_and(is_md5)
    }
}

impl Debug for Password {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str("Password(hidden)")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Database {
    /// `None` leaves the owner as it is; a new database then belongs to the superuser.
    pub owner: Option<String>,
    /// This and the locale cannot change. `None` accepts any; a new database then gets that of its template.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub extensions: BTreeSet<String>,
    /// With `None`, the rights in the database stay as they are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<Access>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub schemas: BTreeMap<String, Schema>,
}

/// No change drops a role, a database or an extension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectChange {
    /// Too few standbys have confirmed the present roles and databases.
    Replicate,
    CreateRole(String),
    /// The keywords of `ALTER ROLE`, such as `NOLOGIN`.
    SetAttributes {
        role: String,
        keywords: Vec<String>,
    },
    SetPassword(String),
    Grant {
        role: String,
        group: String,
    },
    Revoke {
        role: String,
        group: String,
    },
    CreateDatabase {
        name: String,
        owner: Option<String>,
    },
    SetOwner {
        database: String,
        owner: String,
    },
    CreateExtension {
        database: String,
        name: String,
    },
    Access {
        database: String,
        change: AccessChange,
    },
}

impl ObjectChange {
    /// The role that is created or changed.
    pub fn role(&self) -> Option<&String> {
        match self {
            Self::CreateRole(role)
            | Self::SetPassword(role)
            | Self::SetAttributes { role, .. }
            | Self::Grant { role, .. }
            | Self::Revoke { role, .. } => Some(role),
            _ => None,
        }
    }

    /// What an operator may have overlooked. A file takes from a role what it does not mention.
    pub fn warning(&self) -> Option<String> {
        match self {
            Self::Revoke { role, group } => {
                Some(format!("role {role} loses the rights of {group}"))
            }
            Self::SetAttributes { role, keywords } => {
                let lost: Vec<_> =
                    keywords.iter().filter_map(|keyword| keyword.strip_prefix("NO")).collect();
                let loses = (!lost.is_empty()).then(|| format!("loses {}", lost.join(", ")));
                let gains = keywords.iter().any(|keyword| keyword == "SUPERUSER");
                let what = loses.or(gains.then(|| "becomes a superuser".to_owned()))?;
                Some(format!("role {role} {what}"))
            }
            Self::Access { database, change } => change.warning(database),
            _ => None,
        }
    }
}

impl Objects {
    pub fn is_empty(&self) -> bool {
        self.roles.is_empty() && self.databases.is_empty()
    }

    /// A role that these objects refer to, but which neither they nor `present` contain.
    pub fn missing_role(&self, present: &Self) -> Option<&String> {
        let groups = self.roles.values().flat_map(|role| &role.in_roles);
        let owners = self.databases.values().filter_map(|database| database.owner.as_ref());
        let mut named = groups
            .chain(owners)
            .chain(self.databases.values().flat_map(Database::roles_with_rights));
        named.find(|name| !self.roles.contains_key(*name) && !present.roles.contains_key(*name))
    }

    /// The changes that turn `present` into these objects, in the order in which they must be made. In `present`, a role
    /// has the wanted password if its verifier matches, and otherwise none.
    pub fn changes_from(&self, present: &Self) -> Vec<ObjectChange> {
        let new = self.roles.keys().filter(|name| !present.roles.contains_key(*name));
        let mut changes: Vec<ObjectChange> = new.cloned().map(ObjectChange::CreateRole).collect();
        // What `CREATE ROLE` gives.
        let created = Role { attributes: ["inherit".to_owned()].into(), ..Role::default() };
        for (name, role) in &self.roles {
            changes.extend(role.changes_from(name, present.roles.get(name).unwrap_or(&created)));
        }
        for (name, database) in &self.databases {
            changes.extend(database.changes_from(name, present.databases.get(name)));
        }
        changes
    }

    /// Leaves out the roles and the passwords that these changes do not concern.
    #[must_use]
    pub fn reduced_to(mut self, changes: &[ObjectChange]) -> Self {
        let changed: BTreeSet<&String> = changes.iter().filter_map(ObjectChange::role).collect();
        self.roles.retain(|name, _| changed.contains(name));
        for (name, role) in &mut self.roles {
            role.password.take_if(|_| !changes.contains(&ObjectChange::SetPassword(name.clone())));
        }
        self
    }
}

impl Database {
    fn changes_from(&self, name: &str, present: Option<&Self>) -> Vec<ObjectChange> {
        let database = || name.to_owned();
        let owner = self.owner.clone();
        let first = match present {
            None => Some(ObjectChange::CreateDatabase { name: database(), owner }),
            Some(present) if present.owner == owner => None,
            Some(_) => owner.map(|owner| ObjectChange::SetOwner { database: database(), owner }),
        };
        let is_missing =
            |name: &&String| present.is_none_or(|database| !database.extensions.contains(*name));
        let missing = self.extensions.iter().filter(is_missing).cloned();
        let created =
            missing.map(|name| ObjectChange::CreateExtension { database: database(), name });
        first.into_iter().chain(created).collect()
    }
}

impl Role {
    fn changes_from(&self, name: &str, present: &Self) -> Vec<ObjectChange> {
        let keyword = |(attribute, _): (&str, bool)| {
            let is_on = self.attributes.contains(attribute);
            let keyword = format!("{}{}", if is_on { "" } else { "NO" }, attribute.to_uppercase());
            (is_on != present.attributes.contains(attribute)).then_some(keyword)
        };
        let mut keywords: Vec<String> = ATTRIBUTES.into_iter().filter_map(keyword).collect();
        if self.connection_limit != present.connection_limit {
            keywords
                .push(format!("CONNECTION LIMIT {}", self.connection_limit.map_or(-1, i64::from)));
        }
        let role = || name.to_owned();
        let mut changes = Vec::new();
        if !keywords.is_empty() {
            changes.push(ObjectChange::SetAttributes { role: role(), keywords });
        }
        if self.password.is_some() && self.password != present.password {
            changes.push(ObjectChange::SetPassword(role()));
        }
        let revoked = present.in_roles.difference(&self.in_roles).cloned();
        changes.extend(revoked.map(|group| ObjectChange::Revoke { role: role(), group }));
        let granted = self.in_roles.difference(&present.in_roles).cloned();
        changes.extend(granted.map(|group| ObjectChange::Grant { role: role(), group }));
        changes
    }
}

impl Display for ObjectChange {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::CreateRole(role) => write!(f, "create role {role}"),
            Self::SetAttributes { role, keywords } => {
                write!(f, "change role {role}: {}", keywords.join(", "))
            }
            Self::SetPassword(role) => write!(f, "set the password of role {role}"),
            Self::Grant { role, group } => write!(f, "grant {group} to {role}"),
            Self::Revoke { role, group } => write!(f, "revoke {group} from {role}"),
            Self::CreateDatabase { name, owner: None } => write!(f, "create database {name}"),
            Self::CreateDatabase { name, owner: Some(owner) } => {
                write!(f, "create database {name} with the owner {owner}")
            }
            Self::CreateExtension { database, name } => {
                write!(f, "create extension {name} in database {database}")
            }
            Self::Access { database, change } => f.write_str(&change.text(database)),
            Self::Replicate => f.write_str("wait until the standbys have the roles and databases"),
            Self::SetOwner { database, owner } => {
                write!(f, "change the owner of database {database} to {owner}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(attributes: &[&str], group: &str, owner: &str) -> Objects {
        let role = Role {
            attributes: attributes.iter().map(|name| (*name).to_owned()).collect(),
            in_roles: [group.to_owned()].into(),
            password: Some(Password("secret".into())),
            connection_limit: None,
        };
        let database = Database { owner: Some(owner.into()), ..Database::default() };
        Objects {
            roles: [("app".into(), role)].into(),
            databases: [("shop".into(), database)].into(),
        }
    }

    fn texts(wanted: &Objects, present: &Objects) -> Vec<String> {
        wanted.changes_from(present).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_differences_are_changed_and_nothing_is_dropped() {
        let wanted = objects(&["login", "inherit"], "readers", "app");
        let created = [
            "create role app",
            "change role app: LOGIN",
            "set the password of role app",
            "grant readers to app",
            "create database shop with the owner app",
        ];
        assert_eq!(texts(&wanted, &Objects::default()), created);
        let changed = [
            "change role app: LOGIN, NOSUPERUSER",
            "revoke writers from app",
            "grant readers to app",
            "change the owner of database shop to app",
        ];
        assert_eq!(texts(&wanted, &objects(&["superuser", "inherit"], "writers", "x")), changed);
        assert!(
            texts(&wanted, &wanted).is_empty() && texts(&Objects::default(), &wanted).is_empty()
        );
        assert_eq!(wanted.missing_role(&Objects::default()).unwrap(), "readers");
        assert!(!format!("{wanted:?}").contains("secret"));
    }

    #[test]
    fn lost_rights_are_warnings_and_only_new_passwords_remain() {
        let wanted = objects(&["login", "inherit"], "readers", "app");
        let changes = wanted.changes_from(&objects(&["replication", "inherit"], "writers", "app"));
        let warnings: Vec<_> = changes.iter().filter_map(ObjectChange::warning).collect();
        assert_eq!(
            warnings,
            ["role app loses REPLICATION", "role app loses the rights of writers"]
        );
        assert_eq!(wanted.clone().reduced_to(&changes).roles["app"].password, None);
        assert!(wanted.reduced_to(&[]).roles.is_empty());
    }
}
