//! Creates or changes the roles and databases that `howdah apply` describes.
//!
//! As in [`howdah_pgdata::roles`], only SCRAM verifiers are sent. A password is compared with the stored verifier here, so that a
//! repetition changes nothing.

mod access;
mod catalog;
mod passwords;
mod privileges;
mod rights;

use std::time::Duration;

use howdah_core::provision::access::{AccessChange, Rights};
use howdah_core::provision::{Database, ObjectChange, Objects};
use howdah_pgdata::roles::UNLOGGED;
use howdah_pgdata::session::{Session, SessionError, get, identifier, literal};
use howdah_pgdata::versions;

use crate::local::LocalPostgres;
pub use catalog::export;
pub use passwords::verifier;
pub use rights::GROUP_COMMENT;

/// The parameter with which a running migration marks the database and the roles that it has created.
pub const MIGRATION_MARK: &str = "howdah.migration";
/// How long a statement may make no progress. `CREATE DATABASE` can wait for a checkpoint.
const STATEMENT_LIMIT: Duration = Duration::from_secs(120);
/// Time limit for the standbys to receive the changes.
const REPLICATION_LIMIT: Duration = Duration::from_secs(15);
const PLANNING_LIMIT: Duration = Duration::from_secs(3);
/// The SQLSTATE of a transaction that needs more locks than the server has.
const OUT_OF_MEMORY: &str = "53200";

#[derive(Debug, thiserror::Error)]
pub enum ProvisionError {
    #[error("Howdah itself manages role {0}; remove it from the file")]
    Reserved(String),
    #[error("role {0} does not exist; add it to `roles`")]
    MissingRole(String),
    #[error(
        "extension {0} is not installed on the leader's machine; install it on all members, or correct the name"
    )]
    MissingExtension(String),
    #[error("database {name}: {what}")]
    Database { name: String, what: String },
    #[error("cannot read the roles and databases: {0}")]
    Read(#[from] SessionError),
    #[error("cannot {change}: {cause}")]
    Change { change: Box<ObjectChange>, cause: SessionError },
    #[error(
        "PostgreSQL has accepted the statement to {0}, but it has had no effect; make this change with SQL"
    )]
    NoEffect(ObjectChange),
    #[error(
        "cannot grant on {}, which an open transaction is changing; run `howdah apply` again when it has ended",
        .0.join(", ")
    )]
    Locked(Vec<String>),
    #[error(
        "the leader has the roles and databases, but too few standbys have confirmed them, so a failover can undo \
         them; see `howdah doctor`, and run `howdah apply` again"
    )]
    NotReplicated,
}

/// Returns the changes that were made, or would be. `reserved` are the roles that Howdah uses.
pub async fn provision(
    postgres: &LocalPostgres,
    wanted: &Objects,
    reserved: &[&str],
    dry_run: bool,
) -> Result<Vec<ObjectChange>, ProvisionError> {
    if let Some(name) = reserved.iter().find(|name| wanted.roles.contains_key(**name)) {
        return Err(ProvisionError::Reserved((*name).to_owned()));
    }
    let session = postgres.sessions.session(STATEMENT_LIMIT).await?.for_long_work().await?;
    session.execute(UNLOGGED).await?;
    let present = catalog::read(postgres, &session, wanted).await?;
    let mut changes = wanted.changes_from(&present);
    let work = Work { postgres, session, wanted, reserved };
    work.check(&present, &changes).await?;
    if dry_run {
        changes.extend(work.access_changes(&present).await?);
        // An earlier attempt may have made changes that only the leader has.
        let is_pending = changes.is_empty()
            && !postgres.probes.is_replicated(&work.session, PLANNING_LIMIT).await?;
        return Ok(if is_pending { vec![ObjectChange::Replicate] } else { changes });
    }
    work.take_over_roles().await?;
    for change in &changes {
        work.make(change).await?;
    }
    let present = catalog::read(postgres, &work.session, wanted).await?;
    if let Some(change) = wanted.changes_from(&present).into_iter().next() {
        return Err(ProvisionError::NoEffect(change));
    }
    // The rights in a new database depend on its template.
    changes.extend(work.make_access_changes(&present).await?);
    if !postgres.probes.is_replicated(&work.session, REPLICATION_LIMIT).await? {
        return Err(ProvisionError::NotReplicated);
    }
    Ok(changes)
}

/// Gives a database that was created again the levels that the members of its groups still have.
pub async fn restore_levels(
    postgres: &LocalPostgres,
    name: &str,
    reserved: &[&str],
) -> Result<(), ProvisionError> {
    let session = postgres.sessions.session_in(name, STATEMENT_LIMIT).await?;
    let present = Rights { is_open: false, ..rights::read(&session).await? };
    let mut database = Database::default();
    access::describe(name, &mut database, &present, &rights::groups(&session).await?);
    let wanted = Objects { databases: [(name.to_owned(), database)].into(), ..Objects::default() };
    provision(postgres, &wanted, reserved, false).await.map(drop)
}

struct Work<'a> {
    postgres: &'a LocalPostgres,
    session: Session,
    wanted: &'a Objects,
    /// The superuser comes first.
    reserved: &'a [&'a str],
}

impl Work<'_> {
    /// Finds what would fail, before anything changes.
    async fn check(
        &self,
        present: &Objects,
        changes: &[ObjectChange],
    ) -> Result<(), ProvisionError> {
        if let Some(name) = self.wanted.missing_role(present) {
            return Err(ProvisionError::MissingRole(name.clone()));
        }
        self.check_access(present)?;
        for (name, database) in &self.wanted.databases {
            if let Some(what) = self.obstacle_to(database, present, name).await? {
                return Err(ProvisionError::Database { name: name.clone(), what });
            }
        }
        for change in changes {
            let ObjectChange::CreateExtension { name, .. } = change else { continue };
            let sql = "SELECT FROM pg_available_extensions WHERE name::text = $1";
            if self.session.query(sql, &[name]).await?.is_empty() {
                return Err(ProvisionError::MissingExtension(name.clone()));
            }
        }
        self.rehearse(changes).await
    }

    /// A declared role no longer follows the source of the migration that has created it.
    async fn take_over_roles(&self) -> Result<(), SessionError> {
        let marked = format!(
            "SELECT pg_get_userbyid(setrole)::text FROM pg_db_role_setting, unnest(setconfig) entry \
             WHERE setdatabase = 0 AND starts_with(entry, '{MIGRATION_MARK}=')"
        );
        for role in catalog::names(&self.session, &marked).await? {
            if self.wanted.roles.contains_key(&role) {
                self.session
                    .execute(&format!("ALTER ROLE {} RESET {MIGRATION_MARK}", identifier(&role)))
                    .await?;
            }
        }
        Ok(())
    }

    /// Changes the roles in a transaction, and rolls it back.
    async fn rehearse(&self, changes: &[ObjectChange]) -> Result<(), ProvisionError> {
        self.session.execute("BEGIN").await?;
        for change in changes.iter().filter(|change| change.role().is_some()) {
            match self.make(change).await {
                Err(ProvisionError::Change {
                    cause: SessionError::Statement { code, .. }, ..
                }) if code == OUT_OF_MEMORY => break,
                other => other?,
            }
        }
        Ok(self.session.execute("ROLLBACK").await?)
    }

    /// Why the database cannot have the wanted encoding and locale.
    async fn obstacle_to(
        &self,
        wanted: &Database,
        present: &Objects,
        name: &str,
    ) -> Result<Option<String>, SessionError> {
        let mut encoding = None;
        if let Some(written) = &wanted.encoding {
            let sql = "SELECT pg_encoding_to_char(pg_char_to_encoding($1::text::name))::text";
            let row = self.session.query(sql, &[written]).await?.pop();
            encoding = row.map(|row| get::<String>(&row, 0, "an encoding")).transpose()?;
            if encoding.as_ref().is_none_or(String::is_empty) {
                return Ok(Some(format!(
                    "PostgreSQL has no encoding `{written}`; correct the name"
                )));
            }
        }
        let wanted = Database { encoding, ..wanted.clone() };
        if let Some(existing) = present.databases.get(name) {
            return Ok(unchangeable(&wanted, existing));
        }
        if let Some(locale) = &wanted.locale {
            let sql = "SELECT set_config('lc_monetary', $1, true)";
            if let Err(SessionError::Statement { .. }) = self.session.query(sql, &[locale]).await {
                return Ok(Some(format!(
                    "the locale `{locale}` does not exist on the leader's machine; install it on all members, or write \
                     one that `locale -a` shows"
                )));
            }
        }
        Ok(present.databases.get("template0").and_then(|template| mismatch(&wanted, template)))
    }

    async fn make(&self, change: &ObjectChange) -> Result<(), ProvisionError> {
        let sql = statement(change, self.wanted);
        let made = async {
            match change {
                ObjectChange::CreateExtension { database, .. } => {
                    let session = self.postgres.sessions.session_in(database, STATEMENT_LIMIT);
                    session.await?.for_long_work().await?.execute(&sql).await
                }
                ObjectChange::Revoke { role, group } => self.revoke(group, role).await,
                // The role may be the group's administrator already, which a plain GRANT would leave as it is.
                ObjectChange::Grant { role, .. }
                    if versions::has_several_grantors(self.postgres.install().major) =>
                {
                    let inherits = self
                        .wanted
                        .roles
                        .get(role)
                        .is_none_or(|role| role.attributes.contains("inherit"));
                    self.session.execute(&format!("{sql} WITH INHERIT {inherits}, SET TRUE")).await
                }
                _ => self.session.execute(&sql).await,
            }
        };
        made.await
            .map_err(|cause| ProvisionError::Change { change: Box::new(change.clone()), cause })
    }

    async fn revoke(&self, group: &str, role: &str) -> Result<(), SessionError> {
        let membership = format!("{} FROM {}", identifier(group), identifier(role));
        if !versions::has_several_grantors(self.postgres.install().major) {
            return self.session.execute(&format!("REVOKE {membership}")).await;
        }
        let query = format!(
            "SELECT pg_get_userbyid(grantor)::text, admin_option AND rolcreaterole FROM pg_auth_members m JOIN pg_authid a \
             ON a.oid = member WHERE rolname = $1 AND pg_get_userbyid(roleid) = $2 AND {}",
            catalog::IS_CHOSEN
        );
        for row in self.session.query(&query, &[&role, &group]).await? {
            let grant =
                format!("{membership} GRANTED BY {}", identifier(get(&row, 0, "a grantor")?));
            // The creator of a role stays its administrator.
            let sql = match get(&row, 1, "an option")? {
                true => format!("REVOKE INHERIT OPTION FOR {grant}; REVOKE SET OPTION FOR {grant}"),
                false => format!("REVOKE {grant}"),
            };
            self.session.execute(&sql).await?;
        }
        Ok(())
    }

    async fn make_access_changes(
        &self,
        present: &Objects,
    ) -> Result<Vec<ObjectChange>, ProvisionError> {
        let (changes, mut locked) = (self.access_changes(present).await?, Vec::new());
        for planned in &changes {
            let ObjectChange::Access { database, change } = planned else { continue };
            // Until the groups have their privileges, no role loses any.
            if matches!(change, AccessChange::Close { .. } | AccessChange::RevokeExcess(_))
                && !locked.is_empty()
            {
                continue;
            }
            let made = self.change_access(database, change, present).await;
            locked.extend(made.map_err(|cause| ProvisionError::Change {
                change: Box::new(planned.clone()),
                cause,
            })?);
        }
        if !locked.is_empty() {
            return Err(ProvisionError::Locked(locked));
        }
        if changes.is_empty() {
            return Ok(changes);
        }
        // The application can have created further tables meanwhile.
        let has_failed = |change: &ObjectChange| {
            use AccessChange::{GrantOnObjects, RevokeExcess};
            !matches!(
                change,
                ObjectChange::Access { change: GrantOnObjects(_) | RevokeExcess(_), .. }
            )
        };
        let failed = self.access_changes(present).await?.into_iter().find(has_failed);
        failed.map_or(Ok(changes), |change| Err(ProvisionError::NoEffect(change)))
    }
}

/// The C library accepts both `en_US.UTF-8` and `en_US.utf8`.
fn normalized(name: &str) -> String {
    name.to_ascii_lowercase().replace('-', "")
}

fn unchangeable(wanted: &Database, existing: &Database) -> Option<String> {
    let properties = [
        ("encoding", &wanted.encoding, &existing.encoding),
        ("locale", &wanted.locale, &existing.locale),
    ];
    properties.into_iter().find_map(|(what, wanted, existing)| {
        let existing = existing.as_deref().unwrap_or("a mixed one");
        (normalized(wanted.as_ref()?) != normalized(existing)).then(|| {
            format!(
                "its {what} is {existing}, and cannot change; correct the file, or copy the data to a new database"
            )
        })
    })
}

/// A locale for UTF-8 works only with that encoding, and for a superuser with `SQL_ASCII`.
fn mismatch(wanted: &Database, template: &Database) -> Option<String> {
    let encoding = wanted.encoding.as_ref().or(template.encoding.as_ref())?;
    let locale = wanted.locale.as_ref().or(template.locale.as_ref())?;
    (normalized(locale).contains(".utf8") && !["UTF8", "SQL_ASCII"].contains(&encoding.as_str()))
        .then(|| format!("the locale {locale} does not fit the encoding {encoding}; write both `encoding` and `locale`"))
}

fn statement(change: &ObjectChange, wanted: &Objects) -> String {
    let quoted = |name: &String| identifier(name);
    match change {
        // These have functions of their own.
        ObjectChange::Replicate | ObjectChange::Revoke { .. } | ObjectChange::Access { .. } => {
            String::new()
        }
        ObjectChange::CreateRole(role) => format!("CREATE ROLE {}", quoted(role)),
        ObjectChange::SetAttributes { role, keywords } => {
            format!("ALTER ROLE {} {}", quoted(role), keywords.join(" "))
        }
        ObjectChange::SetPassword(role) => {
            let password = wanted.roles.get(role).and_then(|role| role.password.as_ref());
            let value =
                password.map_or("NULL".to_owned(), |password| literal(&verifier(password).0));
            format!("ALTER ROLE {} PASSWORD {value}", quoted(role))
        }
        ObjectChange::Grant { role, group } => {
            format!("GRANT {} TO {}", quoted(group), quoted(role))
        }
        ObjectChange::CreateDatabase { name, owner } => {
            let Database { encoding, locale, .. } =
                wanted.databases.get(name).cloned().unwrap_or_default();
            let options = [
                owner.as_ref().map(|owner| format!(" OWNER {}", quoted(owner))),
                // Only this template can be copied with another encoding or locale.
                (encoding.is_some() || locale.is_some()).then(|| " TEMPLATE template0".to_owned()),
                encoding.map(|encoding| format!(" ENCODING {}", literal(&encoding))),
                locale.map(|locale| format!(" LOCALE {}", literal(&locale))),
            ];
            format!(
                "CREATE DATABASE {}{}",
                quoted(name),
                String::from_iter(options.into_iter().flatten())
            )
        }
        ObjectChange::SetOwner { database, owner } => {
            format!("ALTER DATABASE {} OWNER TO {}", quoted(database), quoted(owner))
        }
        // The agent's sessions would otherwise create it in pg_catalog.
        ObjectChange::CreateExtension { name, .. } => format!(
            "SET search_path = public; CREATE EXTENSION IF NOT EXISTS {} CASCADE",
            quoted(name)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_names() {
        let change = ObjectChange::Grant { role: "a\"; DROP".into(), group: "B".into() };
        assert_eq!(statement(&change, &Objects::default()), r#"GRANT "B" TO "a""; DROP""#);
    }

    #[test]
    fn encodings_and_locales_are_compared_by_their_meaning() {
        let database = |encoding: &str, locale: &str| Database {
            encoding: Some(encoding.to_owned()).filter(|name| !name.is_empty()),
            locale: Some(locale.to_owned()).filter(|name| !name.is_empty()),
            ..Database::default()
        };
        let existing = database("UTF8", "en_US.utf8");
        assert_eq!(unchangeable(&database("", "en_US.UTF-8"), &existing), None);
        assert!(unchangeable(&database("LATIN1", ""), &existing).is_some());
        assert!(mismatch(&database("LATIN1", ""), &existing).is_some());
        assert_eq!(mismatch(&database("LATIN1", "C"), &existing), None);
    }
}
