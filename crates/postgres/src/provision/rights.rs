//! Reads the rights in a database, and finds the privileges that Howdah's groups lack.

use std::collections::{BTreeMap, BTreeSet};

use howdah_core::provision::Database;
use howdah_core::provision::access::{
    AccessLevel, Groups, KnownRoles, MissingGrants, Rights, group_name,
};
use howdah_pgdata::session::{Session, SessionError, get};

use super::catalog::names;

/// This comment tells Howdah's groups from a user's roles. It is stored, so it must never change.
pub(super) const GROUP_COMMENT: &str = "Managed by howdah apply";

const GROUPS: &str = "SELECT rolname::text, ARRAY(SELECT pg_get_userbyid(member)::text FROM pg_auth_members \
    WHERE roleid = a.oid) FROM pg_authid a JOIN pg_shdescription d ON (d.objoid, d.classoid) = \
    (a.oid, 'pg_authid'::regclass) WHERE description = $1";
const SCHEMAS: &str = "SELECT n.* FROM pg_namespace n WHERE nspname !~ '^pg_' AND nspname <> 'information_schema' \
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_namespace'::regclass, n.oid, 'e'))";
const CONNECTORS: &str = "SELECT CASE grantee WHEN 0 THEN '' ELSE pg_get_userbyid(grantee)::text END \
    FROM pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba))) \
    WHERE datname = current_database() AND privilege_type = 'CONNECT'";
const PUBLIC_MAY_CREATE: &str = "SELECT nspname::text FROM pg_namespace, aclexplode(nspacl) \
    WHERE nspname = 'public' AND grantee = 0 AND privilege_type = 'CREATE'";
const SESSIONS: &str = "SELECT usename::text, count(*) FROM pg_stat_activity \
    WHERE datname = current_database() AND usename IS NOT NULL GROUP BY 1";
/// The parameters are the columns of [`Privilege`]. The grantee may not exist yet.
const WANTED: &str = "SELECT w.*, (SELECT oid FROM pg_authid WHERE rolname = w.grantee) AS grantee_oid \
    FROM unnest($1::text[], $2::text[], $3::text[], $4::text[], $5::text[]) w(grantee, creator, only_in, kind, privilege)";
const MISSING_ON_OBJECTS: &str = "objects(kind, schema, name, owner, acl) AS ( \
    SELECT 'DATABASE', NULL, quote_ident(datname), datdba, datacl FROM pg_database WHERE datname = current_database() \
    UNION ALL SELECT 'SCHEMA', nspname::text, quote_ident(nspname), nspowner, nspacl FROM schemas \
    UNION ALL SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, nspname::text, \
        format('%I.%I', nspname, relname), relowner, relacl FROM pg_class c JOIN schemas n ON n.oid = relnamespace \
        WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND NOT EXISTS (SELECT FROM pg_depend \
            WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))) \
    SELECT o.kind, o.name, string_agg(format('GRANT %s ON %s %s TO %I', privilege, o.kind, o.name, grantee), '; ') \
    FROM objects o JOIN wanted w ON w.kind = o.kind AND creator = '' AND (only_in = '' OR only_in = schema) \
    WHERE (acl @> makeaclitem(grantee_oid, owner, privilege, false)) IS NOT TRUE GROUP BY 1, 2 ORDER BY 1, 2";
const MISSING_DEFAULTS: &str = "SELECT 'DEFAULT', creator, format('ALTER DEFAULT PRIVILEGES FOR ROLE %I %s GRANT %s ON %sS TO %I', \
        creator, 'IN SCHEMA ' || quote_ident(nullif(only_in, '')), privilege, kind, grantee) \
    FROM wanted WHERE creator <> '' AND NOT EXISTS (SELECT FROM pg_default_acl WHERE pg_get_userbyid(defaclrole) = creator \
        AND coalesce((SELECT nspname::text FROM pg_namespace WHERE oid = defaclnamespace), '') = only_in \
        AND defaclobjtype::text = CASE kind WHEN 'TABLE' THEN 'r' WHEN 'SEQUENCE' THEN 'S' ELSE 'n' END \
        AND defaclacl @> makeaclitem(grantee_oid, defaclrole, privilege, false))";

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

/// An empty `creator` means the existing objects, and an empty `only_in` all schemas.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Privilege<'a> {
    grantee: String,
    creator: &'a str,
    only_in: &'a str,
    kind: &'static str,
    name: &'static str,
}

/// The statements that one object needs.
pub(super) struct Grant {
    kind: String,
    /// For default privileges, the role that creates the objects.
    pub object: String,
    pub sql: String,
}

pub(super) async fn groups(session: &Session) -> Result<Groups, SessionError> {
    let mut groups = Groups::new();
    for row in session.query(GROUPS, &[&GROUP_COMMENT]).await? {
        let members: Vec<String> = get(&row, 1, "its members")?;
        groups.insert(get(&row, 0, "a group")?, members.into_iter().collect());
    }
    Ok(groups)
}

/// `session` is in the database. The missing grants are not counted.
pub(super) async fn read(session: &Session) -> Result<Rights, SessionError> {
    let mut connectors = names(session, CONNECTORS).await?;
    let owner =
        "SELECT pg_get_userbyid(datdba)::text FROM pg_database WHERE datname = current_database()";
    let schemas =
        format!("SELECT nspname::text, pg_get_userbyid(nspowner)::text FROM ({SCHEMAS}) n");
    let mut rights = Rights {
        exists: true,
        owner: names(session, owner).await?.pop_first().unwrap_or_default(),
        is_open: connectors.remove(""),
        is_public_writable: !names(session, PUBLIC_MAY_CREATE).await?.is_empty(),
        connectors,
        ..Rights::default()
    };
    for row in session.query(&schemas, &[]).await? {
        rights.schemas.insert(get(&row, 0, "a schema")?, get(&row, 1, "its owner")?);
    }
    for row in session.query(SESSIONS, &[]).await? {
        let count: i64 = get(&row, 1, "its sessions")?;
        rights.sessions.insert(get(&row, 0, "a role")?, count.unsigned_abs());
    }
    Ok(rights)
}

/// The roles whose later objects the groups of a place may use. A superuser also creates the objects of extensions, so it
/// counts only as the owner of the database, or within its own schema.
fn creators<'a>(
    wanted: &'a Database,
    schema: Option<&str>,
    present: &'a Rights,
    known: &KnownRoles<'_>,
) -> BTreeSet<&'a str> {
    let owners: BTreeMap<_, _> = wanted.schema_owners(present);
    let counts = |(name, owner): &(&str, &str)| {
        schema.is_none_or(|schema| schema == *name)
            && !owner.starts_with("pg_")
            && (schema.is_some() || !known.has_attribute(owner, "superuser"))
    };
    let of_database = wanted.owner.as_deref().unwrap_or(&present.owner);
    owners.into_iter().filter(counts).map(|(_, owner)| owner).chain([of_database]).collect()
}

fn privileges<'a>(
    (name, wanted): (&str, &'a Database),
    present: &'a Rights,
    known: &KnownRoles<'_>,
) -> BTreeSet<Privilege<'a>> {
    let mut all = BTreeSet::new();
    for (schema, _) in wanted.places_with_access() {
        let creators = creators(wanted, schema, present, known);
        for level in AccessLevel::all_in(schema) {
            for &(_, kind, privilege) in PRIVILEGES.iter().filter(|(least, ..)| least <= level) {
                let only_in = schema.filter(|_| kind != "DATABASE").unwrap_or_default();
                let has_defaults = kind != "DATABASE" && !(kind == "SCHEMA" && schema.is_some());
                let creators = creators.iter().copied().filter(|_| has_defaults);
                for creator in creators.chain([""]) {
                    let grantee = group_name(name, schema, *level);
                    all.insert(Privilege { grantee, creator, only_in, kind, name: privilege });
                }
            }
        }
    }
    let needs_connect = |role: &&&str| {
        known.has_attribute(role, "login") && !known.has_attribute(role, "superuser")
    };
    // A membership has no effect for a role without INHERIT.
    let owners = wanted.schema_owners(present).into_values();
    let owners = Vec::from_iter(owners.filter(|role| !known.has_attribute(role, "inherit")));
    for role in
        known.own.iter().chain(&owners).filter(needs_connect).filter(|_| wanted.access.is_some())
    {
        let grantee = (*role).to_owned();
        all.insert(Privilege {
            grantee,
            creator: "",
            only_in: "",
            kind: "DATABASE",
            name: "CONNECT",
        });
    }
    all
}

/// The default privileges come first, so that an object that is created meanwhile is covered by them or found afterwards.
pub(super) async fn missing(
    session: &Session,
    database: (&str, &Database),
    (present, known): (&Rights, &KnownRoles<'_>),
    are_defaults: bool,
) -> Result<Vec<Grant>, SessionError> {
    let all = privileges(database, present, known);
    let column =
        |pick: for<'p> fn(&'p Privilege<'_>) -> &'p str| Vec::from_iter(all.iter().map(pick));
    let columns = [
        column(|privilege| &privilege.grantee),
        column(|privilege| privilege.creator),
        column(|privilege| privilege.only_in),
        column(|privilege| privilege.kind),
        column(|privilege| privilege.name),
    ];
    let sql = match are_defaults {
        true => format!("WITH wanted AS MATERIALIZED ({WANTED}) {MISSING_DEFAULTS}"),
        false => format!(
            "WITH wanted AS MATERIALIZED ({WANTED}), schemas AS ({SCHEMAS}), {MISSING_ON_OBJECTS}"
        ),
    };
    let [a, b, c, d, e] = &columns;
    let mut grants = Vec::new();
    for row in session.query(&sql, &[a, b, c, d, e]).await? {
        let text = |column| get(&row, column, "a missing privilege");
        grants.push(Grant { kind: text(0)?, object: text(1)?, sql: text(2)? });
    }
    Ok(grants)
}

/// `None` if there are none.
pub(super) fn counted(grants: &[Grant]) -> Option<MissingGrants> {
    let of_kind = |kind: &'static str| grants.iter().filter(move |grant| grant.kind == kind);
    (!grants.is_empty()).then(|| MissingGrants {
        tables: of_kind("TABLE").count(),
        sequences: of_kind("SEQUENCE").count(),
        creators: of_kind("DEFAULT").map(|grant| grant.object.clone()).collect(),
    })
}
