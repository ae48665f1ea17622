//! Reads the roles and databases that exist.

use std::collections::BTreeSet;

use howdah_core::provision::{ATTRIBUTES, Database, Objects, Role};
use howdah_pgdata::session::{Session, SessionError, get};

use super::passwords::is_stored_as;
use super::{STATEMENT_LIMIT, access, rights};
use crate::local::LocalPostgres;

/// Whether the membership `m` is a user's choice. Since version 16, PostgreSQL itself makes the creator of a role its administrator,
/// and with `createrole_self_grant` also lets the creator grant it to itself.
pub(super) const IS_CHOSEN: &str = "coalesce(((to_jsonb(m)->>'inherit_option')::bool OR (to_jsonb(m)->>'set_option')::bool) \
    AND (m.grantor <> m.member OR m.member = 10 OR to_jsonb(m)->>'set_option' IS NULL), true)";
/// The attributes are in the order of `ATTRIBUTES`.
const ROLES: &str = "SELECT rolname::text, ARRAY[rolcanlogin, rolsuper, rolcreatedb, rolcreaterole, rolreplication, \
    rolbypassrls, rolinherit], rolconnlimit, rolpassword";
const DATABASES: &str = "SELECT datname::text, pg_get_userbyid(datdba)::text, pg_encoding_to_char(encoding)::text, \
    CASE WHEN datcollate = datctype THEN datcollate::text END FROM pg_database";

/// Only the passwords in `wanted` are compared, and extensions are read only where it names some.
pub(super) async fn read(
    postgres: &LocalPostgres,
    session: &Session,
    wanted: &Objects,
) -> Result<Objects, SessionError> {
    let mut present = Objects::default();
    // The key `access` describes these roles and their members.
    let groups = rights::groups(session).await?;
    let roles = format!(
        "{ROLES}, ARRAY(SELECT pg_get_userbyid(roleid)::text FROM pg_auth_members m WHERE member = a.oid AND {IS_CHOSEN}) FROM pg_authid a"
    );
    for row in session.query(&roles, &[]).await? {
        let name: String = get(&row, 0, "a role")?;
        if groups.contains_key(&name) {
            continue;
        }
        let flags = ATTRIBUTES.iter().zip(get::<Vec<bool>>(&row, 1, "its attributes")?);
        let stored: Option<String> = get(&row, 3, "its password")?;
        let mut password = None;
        if let Some((wanted, stored)) =
            wanted.roles.get(&name).and_then(|role| role.password.clone()).zip(stored)
        {
            // The agent has only one thread for its tasks.
            let check = move || is_stored_as(&wanted, &stored).then_some(wanted);
            password = howdah_os::spawn_blocking(check).await.ok().flatten();
        }
        let role = Role {
            attributes: flags
                .filter(|(_, is_on)| *is_on)
                .map(|(attribute, _)| attribute.0.to_owned())
                .collect(),
            connection_limit: get::<i32>(&row, 2, "its limit")?.try_into().ok(),
            in_roles: get::<Vec<String>>(&row, 4, "its groups")?
                .into_iter()
                .filter(|name| !groups.contains_key(name))
                .collect(),
            password,
        };
        present.roles.insert(name, role);
    }
    for row in session.query(DATABASES, &[]).await? {
        let name: String = get(&row, 0, "a database")?;
        let is_needed =
            wanted.databases.get(&name).is_some_and(|database| !database.extensions.is_empty());
        let database = Database {
            owner: get(&row, 1, "its owner")?,
            encoding: get(&row, 2, "its encoding")?,
            locale: get(&row, 3, "its locale")?,
            extensions: if is_needed {
                extensions(postgres, &name).await?
            } else {
                BTreeSet::new()
            },
            ..Database::default()
        };
        present.databases.insert(name, database);
    }
    Ok(present)
}

async fn extensions(
    postgres: &LocalPostgres,
    database: &str,
) -> Result<BTreeSet<String>, SessionError> {
    let session = postgres.sessions.session_in(database, STATEMENT_LIMIT).await?;
    names(&session, "SELECT extname::text FROM pg_extension").await
}

pub(super) async fn names(session: &Session, sql: &str) -> Result<BTreeSet<String>, SessionError> {
    session.query(sql, &[]).await?.iter().map(|row| get(row, 0, "a name")).collect()
}

/// The roles and databases of the users, without passwords. `reserved` are the roles that Howdah uses.
pub async fn export(postgres: &LocalPostgres, reserved: &[&str]) -> Result<Objects, SessionError> {
    let session = postgres.sessions.session(STATEMENT_LIMIT).await?;
    let mut objects = read(postgres, &session, &Objects::default()).await?;
    let sql = "SELECT datname::text FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2";
    let open = names(&session, sql).await?;
    objects.roles.retain(|name, _| !name.starts_with("pg_") && !reserved.contains(&name.as_str()));
    objects.databases.retain(|name, _| open.contains(name));
    let groups = rights::groups(&session).await?;
    for (name, database) in &mut objects.databases {
        if !groups.is_empty() {
            let session = postgres.sessions.session_in(name, STATEMENT_LIMIT).await?;
            access::describe(name, database, &rights::read(&session).await?, &groups);
        }
        database.extensions = extensions(postgres, name).await?;
        database.extensions.remove("plpgsql");
    }
    objects.databases.retain(|name, database| {
        name != "postgres" || !database.extensions.is_empty() || database.has_rights()
    });
    Ok(objects)
}
