//! Creates or changes the roles and databases that `howdah apply` describes.
//!
//! As in [`super::roles`], only SCRAM verifiers are sent. A password is compared with the stored verifier here, so that a
//! repetition changes nothing.

use std::num::NonZeroU32;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use howdah_core::provision::{ATTRIBUTES, Change, Database, Objects, Password, Role};
use ring::{hmac, pbkdf2};

use crate::server::local::LocalPostgres;
use crate::server::roles::UNLOGGED;
use crate::server::session::{Session, SessionError, get, identifier, literal};

/// Time limit for each statement. `CREATE DATABASE` copies the template.
const STATEMENT_LIMIT: Duration = Duration::from_secs(120);
/// Time limit for the standbys to receive the changes.
const REPLICATION_LIMIT: Duration = Duration::from_secs(15);
const PLANNING_LIMIT: Duration = Duration::from_secs(3);
/// A verifier with more iterations is replaced, because any role can choose its own, and thereby the time of the check.
const MAX_ITERATIONS: u32 = 100_000;

#[derive(Debug, thiserror::Error)]
pub enum ProvisionError {
    #[error("Howdah itself manages role {0}; remove it from the file")]
    Reserved(String),
    #[error("role {0} does not exist; add it to `roles`")]
    MissingRole(String),
    #[error("cannot read the roles and databases: {0}")]
    Read(#[from] SessionError),
    #[error("cannot {change}: {cause}; correct the cause, and run `howdah apply` again")]
    Change { change: Change, cause: SessionError },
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
) -> Result<Vec<Change>, ProvisionError> {
    if let Some(name) = reserved.iter().find(|name| wanted.roles.contains_key(**name)) {
        return Err(ProvisionError::Reserved((*name).to_owned()));
    }
    let session = postgres.sessions.session(STATEMENT_LIMIT).await?;
    session.execute(UNLOGGED).await?;
    let present = read(&session, wanted).await?;
    if let Some(name) = wanted.missing_role(&present) {
        return Err(ProvisionError::MissingRole(name.clone()));
    }
    let changes = wanted.changes_from(&present);
    for change in changes.iter().filter(|_| !dry_run) {
        let made = session.execute(&statement(change, wanted)).await;
        made.map_err(|cause| ProvisionError::Change { change: change.clone(), cause })?;
    }
    if dry_run {
        // An earlier attempt may have made changes that only the leader has.
        let is_pending =
            changes.is_empty() && !postgres.probes.is_replicated(&session, PLANNING_LIMIT).await?;
        return Ok(if is_pending { vec![Change::Replicate] } else { changes });
    }
    if !postgres.probes.is_replicated(&session, REPLICATION_LIMIT).await? {
        return Err(ProvisionError::NotReplicated);
    }
    Ok(changes)
}

async fn read(session: &Session, wanted: &Objects) -> Result<Objects, SessionError> {
    // In the order of `ATTRIBUTES`.
    let sql = "SELECT rolname::text, ARRAY[rolcanlogin, rolsuper, rolcreatedb, rolcreaterole, rolreplication, \
               rolbypassrls, rolinherit], rolconnlimit, rolpassword, \
               ARRAY(SELECT pg_get_userbyid(roleid)::text FROM pg_auth_members WHERE member = a.oid) FROM pg_authid a";
    let mut present = Objects::default();
    for row in session.query(sql, &[]).await? {
        let name: String = get(&row, 0, "a role")?;
        let flags = ATTRIBUTES.iter().zip(get::<Vec<bool>>(&row, 1, "its attributes")?);
        let verifier: Option<String> = get(&row, 3, "its password")?;
        let password = wanted.roles.get(&name).and_then(|role| role.password.clone());
        // The agent has only one thread for its tasks.
        let checked = tokio::task::spawn_blocking(move || {
            password.filter(|it| verifier.is_some_and(|stored| matches(&stored, it) == Some(true)))
        });
        let role = Role {
            attributes: flags.filter(|(_, is_on)| *is_on).map(|(it, _)| it.0.to_owned()).collect(),
            connection_limit: get::<i32>(&row, 2, "its limit")?.try_into().ok(),
            in_roles: get::<Vec<String>>(&row, 4, "its groups")?.into_iter().collect(),
            password: checked.await.ok().flatten(),
        };
        present.roles.insert(name, role);
    }
    let sql = "SELECT datname::text, pg_get_userbyid(datdba)::text FROM pg_database";
    for row in session.query(sql, &[]).await? {
        let owner = get(&row, 1, "its owner")?;
        present.databases.insert(get(&row, 0, "a database")?, Database { owner });
    }
    Ok(present)
}

/// Whether the verifier `SCRAM-SHA-256$ITERATIONS:SALT$STORED:SERVER` belongs to the password (RFC 5802). `None` if it has
/// another form.
fn matches(verifier: &str, password: &Password) -> Option<bool> {
    let (parameters, keys) = verifier.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
    let (iterations, salt) = parameters.split_once(':')?;
    let iterations =
        iterations.parse::<NonZeroU32>().ok().filter(|it| it.get() <= MAX_ITERATIONS)?;
    let (salt, server_key) =
        (STANDARD.decode(salt).ok()?, STANDARD.decode(keys.split_once(':')?.1).ok()?);
    let normalized = stringprep::saslprep(&password.0).unwrap_or(password.0.as_str().into());
    let mut salted = [0; 32];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        iterations,
        &salt,
        normalized.as_bytes(),
        &mut salted,
    );
    let key = hmac::Key::new(hmac::HMAC_SHA256, &salted);
    Some(hmac::verify(&key, b"Server Key", &server_key).is_ok())
}

fn statement(change: &Change, wanted: &Objects) -> String {
    let quoted = |name: &String| identifier(name);
    match change {
        Change::Replicate => String::new(),
        Change::CreateRole(role) => format!("CREATE ROLE {}", quoted(role)),
        Change::SetAttributes { role, keywords } => {
            format!("ALTER ROLE {} {}", quoted(role), keywords.join(" "))
        }
        Change::SetPassword(role) => {
            let password = wanted.roles.get(role).and_then(|role| role.password.as_ref());
            let verifier =
                password.map(|it| postgres_protocol::password::scram_sha_256(it.0.as_bytes()));
            let value = verifier.map_or("NULL".to_owned(), |verifier| literal(&verifier));
            format!("ALTER ROLE {} PASSWORD {value}", quoted(role))
        }
        Change::Grant { role, group } => format!("GRANT {} TO {}", quoted(group), quoted(role)),
        Change::Revoke { role, group } => format!("REVOKE {} FROM {}", quoted(group), quoted(role)),
        Change::CreateDatabase { name, owner } => {
            let owner = owner.as_ref().map(|owner| format!(" OWNER {}", quoted(owner)));
            format!("CREATE DATABASE {}{}", quoted(name), owner.unwrap_or_default())
        }
        Change::SetOwner { database, owner } => {
            format!("ALTER DATABASE {} OWNER TO {}", quoted(database), quoted(owner))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verifier_matches_only_its_password() {
        for text in ["secret", "gr\u{fc}n\u{a0}", "\u{7}"] {
            let verifier = postgres_protocol::password::scram_sha_256(text.as_bytes());
            assert_eq!(matches(&verifier, &Password(text.into())), Some(true), "{text:?}");
            assert_eq!(matches(&verifier, &Password("other".into())), Some(false));
        }
        assert_eq!(matches("md5abc", &Password("secret".into())), None);
    }

    #[test]
    fn names_stay_names() {
        let change = Change::Grant { role: "a\"; DROP".into(), group: "B".into() };
        assert_eq!(statement(&change, &Objects::default()), r#"GRANT "B" TO "a""; DROP""#);
    }
}
