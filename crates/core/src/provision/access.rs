//! Who may use a database and its schemas (docs/access.md).
//!
//! The privileges belong to groups that Howdah creates, and a level is a membership in one of them. A change of level is therefore
//! one statement, and revokes nothing that a user has granted with SQL.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Database, Role};

/// PostgreSQL truncates longer names.
const MAX_NAME_BYTES: usize = 63;
/// The chart's PgBouncer looks up passwords with this role, but only in the database `postgres`.
const POOLER_ROLE: &str = "howdah_pooler";
/// A warning names this many roles.
const NAMED_ROLES: usize = 10;
const NAMED_OBJECTS: usize = 3;

/// Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessLevel {
    Connect,
    Read,
    Write,
}

impl AccessLevel {
    pub fn name(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Read => "read",
            Self::Write => "write",
        }
    }

    /// The levels of a schema, or of the whole database.
    pub fn all_in(schema: Option<&str>) -> &'static [Self] {
        match schema {
            Some(_) => &[Self::Read, Self::Write],
            None => &[Self::Connect, Self::Read, Self::Write],
        }
    }
}

/// The level of each role.
pub type Access = BTreeMap<String, AccessLevel>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Schema {
    /// `None` leaves the owner as it is; a new schema then belongs to the owner of the database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<Access>,
}

/// The members of each group that Howdah has created, by the group's name.
pub type Groups = BTreeMap<String, BTreeSet<String>>;

/// The name of a group, such as `shop:read` or `shop.billing:read`. If it would be too long or ambiguous, it gets a hash.
pub fn group_name(database: &str, schema: Option<&str>, level: AccessLevel) -> String {
    let parts: Vec<&str> = [database].into_iter().chain(schema).collect();
    let (mut place, level) = (parts.join("."), level.name());
    let is_ambiguous =
        parts.iter().any(|part| part.contains(['.', '~'])) || place.starts_with("pg_");
    if !is_ambiguous && place.len() + 1 + level.len() <= MAX_NAME_BYTES {
        return format!("{place}:{level}");
    }
    // FNV-1a. The names are stored, so this function must never change.
    let hash = parts.join("\0").bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    // PostgreSQL reserves the names that begin with `pg_`.
    if place.starts_with("pg_") {
        place.insert(0, '_');
    }
    let end = format!("~{hash:016x}:{level}");
    place.truncate(place.floor_char_boundary(MAX_NAME_BYTES - end.len()));
    place + &end
}

/// What the catalogs say about the rights in one database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    /// Whether the database exists.
    pub exists: bool,
    pub owner: String,
    /// The owner of each schema, except for those of the system and of extensions.
    pub schemas: BTreeMap<String, String>,
    /// Everyone may connect.
    pub is_open: bool,
    /// Everyone may create objects in the schema `public`.
    pub is_public_writable: bool,
    /// The roles that have the privilege `CONNECT` themselves.
    pub connectors: BTreeSet<String>,
    /// The number of sessions of each role.
    pub sessions: BTreeMap<String, u64>,
    /// `None` if the groups have all their privileges.
    pub missing: Option<MissingGrants>,
    /// The objects on which each group has a privilege beyond its level.
    pub excess: BTreeMap<String, Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingGrants {
    pub tables: usize,
    pub sequences: usize,
    /// The roles whose later objects would not be covered.
    pub creators: BTreeSet<String>,
}

/// `schema` is `None` for the whole database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    CreateGroups {
        schema: Option<String>,
    },
    CreateSchema {
        name: String,
        owner: String,
    },
    SetSchemaOwner {
        name: String,
        owner: String,
    },
    GrantOnObjects(MissingGrants),
    SetLevel {
        role: String,
        schema: Option<String>,
        from: Option<AccessLevel>,
        to: Option<AccessLevel>,
    },
    /// Revokes from each group what exceeds its level on these objects.
    RevokeExcess(BTreeMap<String, Vec<String>>),
    /// Revokes `CREATE` on the schema `public` from everyone but the owner of the database.
    ClosePublicSchema {
        is_new: bool,
    },
    /// Revokes `CONNECT` from everyone. These roles lose it, and have this many sessions.
    Close {
        locked_out: BTreeMap<String, u64>,
    },
}

/// What is the same for all databases.
pub struct KnownRoles<'a> {
    /// As they are after the changes of the roles.
    pub roles: &'a BTreeMap<String, Role>,
    pub groups: &'a Groups,
    /// Those that Howdah uses. They keep what they need.
    pub own: &'a [&'a str],
}

impl KnownRoles<'_> {
    pub fn has_attribute(&self, role: &str, attribute: &str) -> bool {
        self.roles.get(role).is_some_and(|role| role.attributes.contains(attribute))
    }

    /// Whether the role has the privileges of one of `others`.
    fn inherits_from(&self, role: &str, others: &BTreeSet<&str>) -> bool {
        let (mut open, mut seen) = (vec![role], BTreeSet::new());
        while let Some(name) = open.pop() {
            if others.contains(name) {
                return true;
            }
            if seen.insert(name) && self.has_attribute(name, "inherit") {
                open.extend(self.roles[name].in_roles.iter().map(String::as_str));
            }
        }
        false
    }
}

/// The levels of each role in one place. It has several only if someone has granted them with SQL.
pub fn present_levels(
    groups: &Groups,
    database: &str,
    schema: Option<&str>,
) -> BTreeMap<String, Vec<AccessLevel>> {
    let mut levels = BTreeMap::<_, Vec<_>>::new();
    for level in AccessLevel::all_in(schema) {
        for member in groups.get(&group_name(database, schema, *level)).into_iter().flatten() {
            levels.entry(member.clone()).or_default().push(*level);
        }
    }
    levels
}

impl Database {
    pub fn has_rights(&self) -> bool {
        self.access.is_some() || !self.schemas.is_empty()
    }

    /// The schemas that have `access`, and then the database as `None`, if it has.
    pub fn places_with_access(&self) -> impl Iterator<Item = (Option<&str>, &Access)> {
        let schemas = self.schemas.iter();
        let schemas = schemas
            .filter_map(|(name, schema)| Some((Some(name.as_str()), schema.access.as_ref()?)));
        schemas.chain(self.access.iter().map(|access| (None, access)))
    }

    pub(super) fn roles_with_rights(&self) -> impl Iterator<Item = &String> {
        let owners = self.schemas.values().filter_map(|schema| schema.owner.as_ref());
        owners.chain(self.places_with_access().flat_map(|(_, access)| access.keys()))
    }

    /// The owner of each schema after the changes.
    pub fn schema_owners<'a>(&'a self, present: &'a Rights) -> BTreeMap<&'a str, &'a str> {
        let mut owners: BTreeMap<&str, &str> =
            present.schemas.iter().map(|(name, owner)| (name.as_str(), owner.as_str())).collect();
        for (name, schema) in &self.schemas {
            let owner = owners.entry(name).or_insert(self.owner.as_ref().unwrap_or(&present.owner));
            *owner = schema.owner.as_deref().unwrap_or(*owner);
        }
        owners
    }

    /// The changes of the rights in the database `name`. Each right is granted before another one is revoked, so a role that keeps
    /// its access is not locked out at any moment.
    pub fn access_changes(
        &self,
        name: &str,
        present: &Rights,
        known: &KnownRoles<'_>,
    ) -> Vec<AccessChange> {
        let mut changes = Vec::new();
        for (schema, _) in self.places_with_access() {
            let exists =
                |level: &AccessLevel| known.groups.contains_key(&group_name(name, schema, *level));
            if !AccessLevel::all_in(schema).iter().all(exists) {
                changes.push(AccessChange::CreateGroups { schema: schema.map(str::to_owned) });
            }
        }
        let owners = self.schema_owners(present);
        for schema in self.schemas.keys() {
            let (name, owner) = (schema.clone(), owners[schema.as_str()].to_owned());
            match present.schemas.get(schema) {
                None => changes.push(AccessChange::CreateSchema { name, owner }),
                Some(present) if *present != owner => {
                    changes.push(AccessChange::SetSchemaOwner { name, owner })
                }
                Some(_) => {}
            }
        }
        // New groups and schemas lack privileges, too, which cannot be counted yet.
        let follows = !changes.is_empty() && self.places_with_access().next().is_some();
        let missing = present.missing.clone().or(follows.then(MissingGrants::default));
        changes.extend(missing.map(AccessChange::GrantOnObjects));
        let wanted = self.wanted_levels(present, known);
        let mut levels = level_changes(name, &wanted, known.groups);
        levels.sort_by_key(|change| matches!(change, AccessChange::SetLevel { to: None, .. }));
        changes.extend(levels);
        if !present.excess.is_empty() {
            changes.push(AccessChange::RevokeExcess(present.excess.clone()));
        }
        if self.access.is_some() && present.is_public_writable {
            changes.push(AccessChange::ClosePublicSchema { is_new: !present.exists });
        }
        // A new owner takes the privileges of the previous one.
        let changes_owner = self.owner.as_ref().is_some_and(|owner| *owner != present.owner);
        if self.access.is_some() && (present.is_open || changes_owner) {
            changes
                .push(AccessChange::Close { locked_out: self.locked_out(&wanted, present, known) });
        }
        changes
    }

    /// The owners of the schemas must be able to connect, even if they are not listed. With `access` for the database, no role has a
    /// level in a schema without that key.
    fn wanted_levels<'a>(
        &'a self,
        present: &'a Rights,
        known: &KnownRoles<'_>,
    ) -> Vec<(Option<&'a str>, Access)> {
        let mut wanted: Vec<_> =
            self.places_with_access().map(|(schema, access)| (schema, access.clone())).collect();
        if let Some((None, access)) = wanted.last_mut() {
            let database_owner = self.owner.as_ref().unwrap_or(&present.owner);
            for owner in self.schema_owners(present).into_values() {
                if owner != database_owner
                    && !owner.starts_with("pg_")
                    && !known.has_attribute(owner, "superuser")
                {
                    access.entry(owner.to_owned()).or_insert(AccessLevel::Connect);
                }
            }
            let lacks_key = |name: &&String| {
                self.schemas.get(*name).is_none_or(|schema| schema.access.is_none())
            };
            let others = present.schemas.keys().filter(lacks_key);
            wanted.extend(others.map(|name| (Some(name.as_str()), Access::new())));
        }
        wanted
    }

    fn locked_out(
        &self,
        wanted: &[(Option<&str>, Access)],
        present: &Rights,
        known: &KnownRoles<'_>,
    ) -> BTreeMap<String, u64> {
        if !present.exists {
            return BTreeMap::new();
        }
        let listed = wanted.iter().flat_map(|(_, access)| access.keys());
        let granted = present.connectors.iter().filter(|role| **role != present.owner);
        let owner = self.owner.as_ref().unwrap_or(&present.owner);
        let admitted: BTreeSet<&str> =
            listed.chain(granted).chain([owner]).map(String::as_str).collect();
        let sessions = |role: &String| present.sessions.get(role).copied().unwrap_or(0);
        let loses = |role: &&String| {
            (known.has_attribute(role, "login") || sessions(role) > 0)
                && !known.has_attribute(role, "superuser")
                && !known.own.contains(&role.as_str())
                && *role != POOLER_ROLE
                && !known.inherits_from(role, &admitted)
                && (present.is_open || known.inherits_from(role, &[present.owner.as_str()].into()))
        };
        known.roles.keys().filter(loses).map(|role| (role.clone(), sessions(role))).collect()
    }
}

fn level_changes(
    database: &str,
    wanted: &[(Option<&str>, Access)],
    groups: &Groups,
) -> Vec<AccessChange> {
    let mut changes = Vec::new();
    for (schema, access) in wanted {
        let present = present_levels(groups, database, *schema);
        for role in BTreeSet::from_iter(access.keys().chain(present.keys())) {
            let (levels, to) =
                (present.get(role).map_or(&[][..], Vec::as_slice), access.get(role).copied());
            if levels != to.as_slice() {
                let (role, schema) = (role.clone(), schema.map(str::to_owned));
                changes.push(AccessChange::SetLevel {
                    role,
                    schema,
                    from: levels.last().copied(),
                    to,
                });
            }
        }
    }
    changes
}

fn place(database: &str, schema: Option<&str>) -> String {
    match schema {
        Some(schema) => format!("schema {schema} of database {database}"),
        None => format!("database {database}"),
    }
}

impl AccessChange {
    pub(super) fn text(&self, database: &str) -> String {
        match self {
            Self::CreateGroups { schema } => {
                format!("create the groups for {}", place(database, schema.as_deref()))
            }
            Self::CreateSchema { name, owner } => {
                format!("create schema {name} in database {database} with the owner {owner}")
            }
            Self::SetSchemaOwner { name, owner } => {
                format!("change the owner of {} to {owner}", place(database, Some(name)))
            }
            Self::GrantOnObjects(MissingGrants { tables, sequences, creators }) => {
                let mut text = match (tables, sequences) {
                    (0, 0) => format!("grant the groups their privileges in database {database}"),
                    _ => format!(
                        "grant on {tables} tables and {sequences} sequences in database {database}"
                    ),
                };
                if !creators.is_empty() {
                    let creators = Vec::from_iter(creators.iter().map(String::as_str)).join(", ");
                    text += &format!(", and on later objects of {creators}");
                }
                text
            }
            Self::SetLevel { role, schema, to, .. } => {
                let place = place(database, schema.as_deref());
                match to {
                    Some(AccessLevel::Connect) => format!("let {role} connect to {place}"),
                    Some(level) => format!("let {role} {} in {place}", level.name()),
                    None => format!("end the access of {role} to {place}"),
                }
            }
            Self::RevokeExcess(_) => {
                format!("revoke what exceeds the levels in database {database}")
            }
            Self::ClosePublicSchema { .. } => {
                format!("let only the owner create objects in {}", place(database, Some("public")))
            }
            Self::Close { .. } => {
                format!("let only the listed roles and the owners connect to database {database}")
            }
        }
    }

    pub(super) fn warning(&self, database: &str) -> Option<String> {
        match self {
            Self::SetLevel { role, schema, from: Some(from), to } if *to < Some(*from) => {
                Some(format!(
                    "role {role} loses the level {} in {}",
                    from.name(),
                    place(database, schema.as_deref())
                ))
            }
            Self::RevokeExcess(excess) => {
                let of_group = |(group, objects): (&String, &Vec<String>)| {
                    let named = objects.len().min(NAMED_OBJECTS);
                    let others = objects.len() - named;
                    let more =
                        if others > 0 { format!(" and {others} more") } else { String::new() };
                    format!("{group} on {}{more}", objects[..named].join(", "))
                };
                let groups = Vec::from_iter(excess.iter().take(NAMED_ROLES).map(of_group));
                Some(format!(
                    "these groups lose privileges in database {database} that exceed their level: {}",
                    groups.join("; ")
                ))
            }
            Self::ClosePublicSchema { is_new: false } => Some(format!(
                "only the owner of database {database} can still create tables in its schema public"
            )),
            Self::Close { locked_out } if !locked_out.is_empty() => {
                let mut roles = Vec::from_iter(locked_out);
                roles.sort_by_key(|(_, sessions)| std::cmp::Reverse(**sessions));
                let name = |(role, sessions): &(&String, &u64)| match sessions {
                    0 => (*role).clone(),
                    1 => format!("{role} (1 session)"),
                    _ => format!("{role} ({sessions} sessions)"),
                };
                let in_use = roles.iter().filter(|(_, sessions)| **sessions > 0).count();
                let mut names: Vec<_> =
                    roles.iter().take(NAMED_ROLES.max(in_use)).map(name).collect();
                let others = roles.len() - names.len();
                names.extend((others > 0).then(|| format!("and {others} more")));
                Some(format!(
                    "these roles can no longer connect to database {database}: {}",
                    names.join(", ")
                ))
            }
            _ => None,
        }
    }
}
