//! Plans and makes the changes for the keys `access` and `schemas`.

use std::collections::BTreeMap;

use howdah_core::provision::access::{
    Access, AccessChange, AccessLevel, Groups, KnownRoles, Rights, Schema, group_name,
    present_levels,
};
use howdah_core::provision::{Database, ObjectChange, Objects};
use howdah_pgdata::session::{Session, SessionError, get, identifier, literal};

use super::privileges::{self, Grant, Levels};
use super::rights::{self, GROUP_COMMENT};
use super::{ProvisionError, STATEMENT_LIMIT, Work};

/// A migration that stays open must not hold up the other tables. The end of the work waits for the disk and the standbys.
const FOR_GRANTS: &str = "SET lock_timeout = '1s'; SET synchronous_commit = off";
/// This many tables that are locked end the attempt.
const MAX_LOCKED: usize = 10;
const ATTEMPTS: usize = 5;
const LOCK_NOT_AVAILABLE: &str = "55P03";
/// PostgreSQL has no code of its own for "tuple concurrently updated".
const INTERNAL_ERROR: &str = "XX000";
/// The table or the schema was dropped or renamed meanwhile.
const GONE: [&str; 2] = ["42P01", "3F000"];

impl Work<'_> {
    /// Fails if a role of the user would be changed, or if a level would have no effect.
    pub(super) fn check_access(&self, present: &Objects) -> Result<(), ProvisionError> {
        for (name, database) in &self.wanted.databases {
            let refusal = |what| Err(ProvisionError::Database { name: name.clone(), what });
            for (schema, access) in database.places_with_access() {
                let role = |name: &String| self.wanted.roles.get(name).or(present.roles.get(name));
                let mut groups = AccessLevel::all_in(schema)
                    .iter()
                    .map(|level| group_name(name, schema, *level));
                if let Some(group) = groups.find(|group| role(group).is_some()) {
                    return refusal(format!(
                        "Howdah needs the name of role {group} for a group; rename that role"
                    ));
                }
                let lacks_inherit = |name: &&String| {
                    role(name).is_some_and(|role| !role.attributes.contains("inherit"))
                };
                if let Some(name) = access.keys().find(lacks_inherit) {
                    return refusal(format!(
                        "role {name} cannot have a level, because it has `inherit: false`; remove one of the two"
                    ));
                }
            }
        }
        Ok(())
    }

    pub(super) async fn access_changes(
        &self,
        present: &Objects,
    ) -> Result<Vec<ObjectChange>, SessionError> {
        let mut changes = Vec::new();
        if !self.wanted.databases.values().any(Database::has_rights) {
            return Ok(changes);
        }
        let (roles, groups) = (self.roles_after(present), rights::groups(&self.session).await?);
        let known = KnownRoles { roles: &roles, groups: &groups, own: self.reserved };
        for (name, database) in
            self.wanted.databases.iter().filter(|(_, database)| database.has_rights())
        {
            let rights = if present.databases.contains_key(name) {
                let session = self.session_in(name).await?;
                let rights = rights::read(&session).await?;
                let levels = Levels::new((name, database), &self.wanted.roles, &rights, &known);
                let (later, mut all) =
                    (levels.compare(&session, true).await?, levels.compare(&session, false).await?);
                all.missing.extend(later.missing);
                all.excess.extend(later.excess);
                let (missing, excess) =
                    (privileges::counted(&all.missing), privileges::by_group(&all.excess));
                Rights { missing, excess, ..rights }
            } else {
                let owner = self.reserved.first().copied().unwrap_or_default().to_owned();
                Rights { owner, is_open: true, ..Rights::default() }
            };
            let planned = database.access_changes(name, &rights, &known).into_iter();
            changes.extend(
                planned.map(|change| ObjectChange::Access { database: name.clone(), change }),
            );
        }
        Ok(changes)
    }

    fn roles_after(&self, present: &Objects) -> BTreeMap<String, howdah_core::provision::Role> {
        present.roles.clone().into_iter().chain(self.wanted.roles.clone()).collect()
    }

    async fn session_in(&self, database: &str) -> Result<Session, SessionError> {
        self.postgres.sessions.session_in(database, STATEMENT_LIMIT).await?.for_long_work().await
    }

    /// Returns the objects that another transaction has kept from being changed.
    pub(super) async fn change_access(
        &self,
        database: &str,
        change: &AccessChange,
        present: &Objects,
    ) -> Result<Vec<String>, SessionError> {
        let sql = match change {
            AccessChange::GrantOnObjects(_) => return self.change_privileges(database, present, false).await,
            AccessChange::RevokeExcess(_) => return self.change_privileges(database, present, true).await,
            AccessChange::CreateGroups { schema } => {
                let schema = schema.as_deref();
                let groups = Vec::from_iter(AccessLevel::all_in(schema).iter().map(|level| group_name(database, schema, *level)));
                let missing = "SELECT name FROM unnest($1::text[]) name WHERE to_regrole(quote_ident(name)) IS NULL";
                let create = |group: String| {
                    format!("CREATE ROLE {0}; COMMENT ON ROLE {0} IS {1};", identifier(&group), literal(GROUP_COMMENT))
                };
                for row in self.session.query(missing, &[&groups]).await? {
                    self.session.execute(&create(get(&row, 0, "a group")?)).await?;
                }
                return Ok(Vec::new());
            }
            AccessChange::SetLevel { role, schema, from, to } => {
                let schema = schema.as_deref();
                if let Some(level) = to {
                    let group = identifier(&group_name(database, schema, *level));
                    self.session.execute(&format!("GRANT {group} TO {}", identifier(role))).await?;
                }
                let others = AccessLevel::all_in(schema).iter().filter(|level| Some(**level) != *to);
                for level in others.filter(|level| Some(**level) <= *from) {
                    self.revoke(&group_name(database, schema, *level), role).await?;
                }
                return Ok(Vec::new());
            }
            AccessChange::CreateSchema { name, owner } => {
                format!("CREATE SCHEMA {} AUTHORIZATION {}", identifier(name), identifier(owner))
            }
            AccessChange::SetSchemaOwner { name, owner } => {
                format!("ALTER SCHEMA {} OWNER TO {}", identifier(name), identifier(owner))
            }
            // Before version 15, the schema belongs to the superuser.
            AccessChange::ClosePublicSchema { .. } => {
                "GRANT ALL ON SCHEMA public TO pg_database_owner; REVOKE CREATE ON SCHEMA public FROM PUBLIC".to_owned()
            }
            AccessChange::Close { .. } => format!("REVOKE CONNECT ON DATABASE {} FROM PUBLIC", identifier(database)),
        };
        self.session_in(database).await?.execute(&sql).await.map(|()| Vec::new())
    }

    /// Each object has a transaction of its own, because an open `GRANT` makes the application's `ALTER TABLE` fail.
    async fn change_privileges(
        &self,
        name: &str,
        present: &Objects,
        revokes: bool,
    ) -> Result<Vec<String>, SessionError> {
        let Some(database) = self.wanted.databases.get(name) else { return Ok(Vec::new()) };
        let (roles, groups) = (self.roles_after(present), rights::groups(&self.session).await?);
        let known = KnownRoles { roles: &roles, groups: &groups, own: self.reserved };
        let session = self.session_in(name).await?;
        let rights = rights::read(&session).await?;
        session.execute(FOR_GRANTS).await?;
        let mut locked = Vec::new();
        let levels = Levels::new((name, database), &self.wanted.roles, &rights, &known);
        for is_later in [true, false] {
            let differences = levels.compare(&session, is_later).await?;
            let grants = if revokes { differences.excess } else { differences.missing };
            let count = grants.len();
            for (index, grant) in grants.into_iter().enumerate() {
                // This commit flushes the earlier ones, too.
                if index + 1 == count {
                    session.execute("SET synchronous_commit = local").await?;
                }
                if locked.len() < MAX_LOCKED && !try_grant(&session, &grant).await? {
                    locked.push(grant.name());
                }
            }
            session.execute(FOR_GRANTS).await?;
        }
        Ok(locked)
    }
}

/// Returns false if another transaction is changing the object.
async fn try_grant(session: &Session, grant: &Grant) -> Result<bool, SessionError> {
    for _ in 0..ATTEMPTS {
        match session.execute(&grant.sql).await {
            Err(SessionError::Statement { code, .. }) if code == INTERNAL_ERROR => {}
            Err(SessionError::Statement { code, .. }) if code == LOCK_NOT_AVAILABLE => break,
            Err(SessionError::Statement { code, .. }) if GONE.contains(&code.as_str()) => {
                return Ok(true);
            }
            result => return result.map(|()| true),
        }
    }
    Ok(false)
}

/// Adds `access` and `schemas` to the description of a database, if it has Howdah's groups.
pub(super) fn describe(name: &str, database: &mut Database, rights: &Rights, groups: &Groups) {
    let access_in = |schema: Option<&str>| {
        let levels = present_levels(groups, name, schema).into_iter();
        let highest: Access =
            levels.filter_map(|(role, levels)| Some((role, *levels.last()?))).collect();
        groups.contains_key(&group_name(name, schema, AccessLevel::Read)).then_some(highest)
    };
    // The key would close a database that someone has opened again.
    database.access = access_in(None).filter(|_| !rights.is_open);
    for (schema, owner) in &rights.schemas {
        let access = access_in(Some(schema));
        if access.is_some() || database.access.is_some() && schema != "public" {
            let owner = Some(owner.clone()).filter(|owner| !owner.starts_with("pg_"));
            database.schemas.insert(schema.clone(), Schema { owner, access });
        }
    }
}
