//! Compares the privileges of Howdah's groups with their levels, in both directions.

use std::collections::{BTreeMap, BTreeSet};

use howdah_core::provision::access::{AccessLevel, KnownRoles, MissingGrants, Rights, group_name};
use howdah_core::provision::{Database, Role};
use howdah_pgdata::session::{Session, SessionError, get, identifier};

use super::rights::SCHEMAS;

/// Each object, with pairs of a privilege and its grantee. A grant by another role than the owner is that role's to revoke. A grant
/// option, and a privilege on a column, are privileges of their own, which no level has.
const OBJECTS: &str = "objects(kind, schema, name, id, owner, acl) AS ( \
    SELECT 'DATABASE', '', quote_ident(datname), NULL::oid, datdba, datacl FROM pg_database WHERE datname = current_database() \
    UNION ALL SELECT 'SCHEMA', nspname::text, quote_ident(nspname), NULL, nspowner, nspacl FROM schemas \
    UNION ALL SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, nspname::text, \
        format('%I.%I', nspname, relname), c.oid, relowner, relacl FROM pg_class c JOIN schemas n ON n.oid = relnamespace \
        WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND NOT EXISTS (SELECT FROM pg_depend \
            WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))) \
    SELECT kind, schema, name, ARRAY(SELECT unnest(ARRAY[privilege, pg_get_userbyid(grantee)::text]) FROM ( \
            SELECT privilege_type, grantor, grantee FROM aclexplode(acl) \
            UNION ALL SELECT 'GRANT OPTION FOR ' || privilege_type, grantor, grantee FROM aclexplode(acl) WHERE is_grantable \
            UNION ALL SELECT format('%s (%I)', privilege_type, attname), grantor, grantee FROM pg_attribute, aclexplode(attacl) \
                WHERE attrelid = id AND attacl IS NOT NULL AND NOT attisdropped) held(privilege) \
        WHERE grantor = owner AND grantee <> 0 AND (grantee <> owner OR kind = 'DATABASE')) FROM objects";
/// The same for later objects. Their name is the role that creates them.
const DEFAULTS: &str = "SELECT CASE defaclobjtype WHEN 'r' THEN 'TABLE' WHEN 'S' THEN 'SEQUENCE' ELSE 'SCHEMA' END, \
        coalesce(nspname::text, ''), pg_get_userbyid(defaclrole)::text, \
        ARRAY(SELECT unnest(ARRAY[privilege_type, pg_get_userbyid(grantee)::text]) FROM aclexplode(defaclacl) WHERE grantee <> 0) \
    FROM pg_default_acl LEFT JOIN pg_namespace n ON n.oid = defaclnamespace WHERE defaclobjtype IN ('r', 'S', 'n')";

/// The kinds of objects, and the privileges on them, that each level adds to the lower ones.
const PRIVILEGES: [(AccessLevel, &str, &str); 8] = [
    (AccessLevel::Connect, "DATABASE", "CONNECT"),
    (AccessLevel::Read, "SCHEMA", "USAGE"),
    (AccessLevel::Read, "TABLE", "SELECT"),
    (AccessLevel::Read, "SEQUENCE", "SELECT"),
    (AccessLevel::Write, "TABLE", "INSERT"),
    (AccessLevel::Write, "TABLE", "UPDATE"),
    (AccessLevel::Write, "TABLE", "DELETE"),
    (AccessLevel::Write, "SEQUENCE", "USAGE"),
];

/// A role, and one of its privileges.
type Privilege = (String, String);

/// An existing object, or the later ones of a role.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Object {
    kind: String,
    /// Empty for the database, and for the later objects in all schemas.
    schema: String,
    name: String,
    is_later: bool,
}

/// The statements that one object needs.
pub(super) struct Grant {
    object: Object,
    grantees: BTreeSet<String>,
    pub sql: String,
}

impl Grant {
    fn new(object: &Object, is_revoked: bool, privileges: Vec<&Privilege>) -> Option<Self> {
        let Object { kind, schema, name, is_later } = object;
        let (verb, preposition) = if is_revoked { ("REVOKE", "FROM") } else { ("GRANT", "TO") };
        let (subject, on) = match (is_later, schema.as_str()) {
            (false, _) => (String::new(), format!("{kind} {name}")),
            (true, schema) => {
                let place = if schema.is_empty() {
                    String::new()
                } else {
                    format!("IN SCHEMA {}", identifier(schema))
                };
                (
                    format!("ALTER DEFAULT PRIVILEGES FOR ROLE {} {place} ", identifier(name)),
                    format!("{kind}S"),
                )
            }
        };
        // The group may have passed a privilege on.
        let end = if is_revoked { " CASCADE" } else { "" };
        let statement = |(role, name): &&Privilege| {
            format!("{subject}{verb} {name} ON {on} {preposition} {}{end};", identifier(role))
        };
        let sql = privileges.iter().map(statement).collect();
        let grantees = privileges.iter().map(|(role, _)| role.clone()).collect();
        (!privileges.is_empty()).then(|| Self { object: object.clone(), grantees, sql })
    }

    pub fn name(&self) -> String {
        let Object { name, is_later, .. } = &self.object;
        if *is_later { format!("later objects of {name}") } else { name.clone() }
    }
}

#[derive(Default)]
pub(super) struct Differences {
    pub missing: Vec<Grant>,
    pub excess: Vec<Grant>,
}

/// What the levels of one database give.
pub(super) struct Levels<'a> {
    /// By the kind of object, and the schema; that is empty for all schemas.
    privileges: BTreeMap<(&'a str, &'a str), BTreeSet<Privilege>>,
    /// The later objects that need default privileges.
    later: Vec<Object>,
    /// The groups that may have nothing else.
    limited: BTreeSet<&'a str>,
}

/// The roles whose later objects the groups of a place may use: the owners, and the declared roles that are their members. A
/// superuser also creates the objects of extensions, so it counts only as the owner of the database, or within its own schema.
fn creators<'a>(
    (of_database, of_schemas): (&'a str, &BTreeMap<&str, &'a str>),
    schema: Option<&str>,
    members: &BTreeMap<&str, Vec<&'a str>>,
    known: &KnownRoles<'_>,
) -> BTreeSet<&'a str> {
    let mut open = match schema {
        Some(schema) => Vec::from_iter(of_schemas.get(schema).copied()),
        None => of_schemas
            .values()
            .copied()
            .filter(|owner| !known.has_attribute(owner, "superuser"))
            .collect(),
    };
    open.retain(|owner| !owner.starts_with("pg_"));
    open.push(of_database);
    let mut creators = BTreeSet::new();
    while let Some(role) = open.pop() {
        if creators.insert(role) {
            open.extend(members.get(role).into_iter().flatten());
        }
    }
    creators
}

impl<'a> Levels<'a> {
    /// `declared` are the roles of the file.
    pub fn new(
        (name, wanted): (&str, &'a Database),
        declared: &'a BTreeMap<String, Role>,
        present: &'a Rights,
        known: &KnownRoles<'a>,
    ) -> Self {
        let mut members = BTreeMap::<&str, Vec<&str>>::new();
        for (member, role) in
            declared.iter().filter(|(_, role)| !role.attributes.contains("superuser"))
        {
            role.in_roles.iter().for_each(|group| members.entry(group).or_default().push(member));
        }
        let (owner, owners) =
            (wanted.owner.as_deref().unwrap_or(&present.owner), wanted.schema_owners(present));
        let (mut privileges, mut later) = (BTreeMap::<_, BTreeSet<_>>::new(), Vec::new());
        for (schema, _) in wanted.places_with_access() {
            for level in AccessLevel::all_in(schema) {
                for &(_, kind, privilege) in PRIVILEGES.iter().filter(|(least, ..)| least <= level)
                {
                    let only_in = schema.filter(|_| kind != "DATABASE").unwrap_or_default();
                    let privilege = (group_name(name, schema, *level), privilege.to_owned());
                    privileges.entry((kind, only_in)).or_default().insert(privilege);
                }
            }
            for creator in creators((owner, &owners), schema, &members, known) {
                let kinds =
                    ["TABLE", "SEQUENCE"].into_iter().chain(schema.is_none().then_some("SCHEMA"));
                later.extend(kinds.map(|kind| Object {
                    kind: kind.to_owned(),
                    schema: schema.unwrap_or_default().to_owned(),
                    name: creator.to_owned(),
                    is_later: true,
                }));
            }
        }
        // A membership has no effect for a role without INHERIT.
        let without_inherit = owners.values().filter(|role| !known.has_attribute(role, "inherit"));
        for role in known.own.iter().chain(without_inherit).filter(|_| wanted.access.is_some()) {
            if known.has_attribute(role, "login") && !known.has_attribute(role, "superuser") {
                let privilege = ((*role).to_owned(), "CONNECT".to_owned());
                privileges.entry(("DATABASE", "")).or_default().insert(privilege);
            }
        }
        let limited = limited_groups((name, wanted), present, known);
        Self { privileges, later, limited }
    }

    /// The default privileges come first, so that an object that is created meanwhile is covered by them or found afterwards.
    pub async fn compare(
        &self,
        session: &Session,
        is_later: bool,
    ) -> Result<Differences, SessionError> {
        let mut objects = BTreeMap::<Object, BTreeSet<Privilege>>::new();
        let sql = if is_later {
            DEFAULTS.to_owned()
        } else {
            format!("WITH schemas AS ({SCHEMAS}), {OBJECTS}")
        };
        for row in session.query(&sql, &[]).await? {
            let text = |column| get(&row, column, "an object");
            let object = Object { kind: text(0)?, schema: text(1)?, name: text(2)?, is_later };
            let held: Vec<&str> = get(&row, 3, "its privileges")?;
            let held = held.as_chunks::<2>().0.iter().map(|[name, role]| (*name, *role));
            objects.insert(
                object,
                held.map(|(name, role)| (role.to_owned(), name.to_owned())).collect(),
            );
        }
        let needs_defaults = BTreeSet::from_iter(self.later.iter().filter(|_| is_later));
        for object in &needs_defaults {
            objects.entry((*object).clone()).or_default();
        }
        let (mut differences, none) = (Differences::default(), BTreeSet::new());
        for (object, held) in &objects {
            let in_place =
                |schema| self.privileges.get(&(object.kind.as_str(), schema)).unwrap_or(&none);
            let (everywhere, here) = (in_place(""), in_place(&object.schema));
            let wanted = match is_later {
                true if needs_defaults.contains(object) => Vec::from_iter(here),
                true => Vec::new(),
                false => everywhere.union(here).collect(),
            };
            let missing = wanted.into_iter().filter(|privilege| !held.contains(*privilege));
            differences.missing.extend(Grant::new(object, false, missing.collect()));
            let exceeds = |privilege: &&Privilege| {
                self.limited.contains(privilege.0.as_str())
                    && !everywhere.contains(*privilege)
                    && !here.contains(*privilege)
            };
            differences.excess.extend(Grant::new(
                object,
                true,
                held.iter().filter(exceeds).collect(),
            ));
        }
        Ok(differences)
    }
}

/// With `access` for the database, these are all groups. Without it, a place that the file does not mention keeps what it has.
fn limited_groups<'a>(
    (name, wanted): (&str, &Database),
    present: &Rights,
    known: &KnownRoles<'a>,
) -> BTreeSet<&'a str> {
    let declared = BTreeSet::from_iter(wanted.places_with_access().map(|(schema, _)| schema));
    if declared.is_empty() {
        return BTreeSet::new();
    }
    let mut limited = BTreeSet::from_iter(known.groups.keys().map(String::as_str));
    let places = present.schemas.keys().map(|schema| Some(schema.as_str())).chain([None]);
    for schema in places.filter(|schema| wanted.access.is_none() && !declared.contains(schema)) {
        for level in AccessLevel::all_in(schema) {
            limited.remove(group_name(name, schema, *level).as_str());
        }
    }
    limited
}

/// `None` if there are none.
pub(super) fn counted(grants: &[Grant]) -> Option<MissingGrants> {
    let objects = || grants.iter().map(|grant| &grant.object);
    let count = |kind| objects().filter(|object| !object.is_later && object.kind == kind).count();
    (!grants.is_empty()).then(|| MissingGrants {
        tables: count("TABLE"),
        sequences: count("SEQUENCE"),
        creators: objects()
            .filter(|object| object.is_later)
            .map(|object| object.name.clone())
            .collect(),
    })
}

/// The objects of each group.
pub(super) fn by_group(grants: &[Grant]) -> BTreeMap<String, Vec<String>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for grant in grants {
        for group in &grant.grantees {
            groups.entry(group.clone()).or_default().push(grant.name());
        }
    }
    groups.values_mut().for_each(Vec::dedup);
    groups
}
