//! Reads the rights in a database.

use howdah_core::provision::access::{Groups, Rights};
use howdah_pgdata::session::{Session, SessionError, get};

use super::catalog::names;

/// This comment tells Howdah's groups from a user's roles. It is stored, so it must never change.
pub const GROUP_COMMENT: &str = "Managed by howdah apply";

const GROUPS: &str = "SELECT rolname::text, ARRAY(SELECT pg_get_userbyid(member)::text FROM pg_auth_members \
    WHERE roleid = a.oid) FROM pg_authid a JOIN pg_shdescription d ON (d.objoid, d.classoid) = \
    (a.oid, 'pg_authid'::regclass) WHERE description = $1";
pub(super) const SCHEMAS: &str = "SELECT n.* FROM pg_namespace n WHERE nspname !~ '^pg_' AND nspname <> 'information_schema' \
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_namespace'::regclass, n.oid, 'e'))";
const CONNECTORS: &str = "SELECT CASE grantee WHEN 0 THEN '' ELSE pg_get_userbyid(grantee)::text END \
    FROM pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba))) \
    WHERE datname = current_database() AND privilege_type = 'CONNECT'";
const PUBLIC_MAY_CREATE: &str = "SELECT nspname::text FROM pg_namespace, aclexplode(nspacl) \
    WHERE nspname = 'public' AND grantee = 0 AND privilege_type = 'CREATE'";
const SESSIONS: &str = "SELECT usename::text, count(*) FROM pg_stat_activity \
    WHERE datname = current_database() AND usename IS NOT NULL GROUP BY 1";

pub(super) async fn groups(session: &Session) -> Result<Groups, SessionError> {
    let mut groups = Groups::new();
    for row in session.query(GROUPS, &[&GROUP_COMMENT]).await? {
        let members: Vec<String> = get(&row, 1, "its members")?;
        groups.insert(get(&row, 0, "a group")?, members.into_iter().collect());
    }
    Ok(groups)
}

/// `session` is in the database. The privileges of the groups are not compared.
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
