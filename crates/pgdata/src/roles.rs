//! Creates PostgreSQL's roles for replication, pg_rewind and monitoring.
//!
//! The agent does so on the primary: after each promotion, after its own start, and when a password
//! changes. A repetition changes only the salts of the passwords. Passwords never reach a log, a
//! statistics view or the WAL: only SCRAM verifiers are sent, and the session does not log its
//! statements.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};

use crate::conf::passfile::Secret;
use crate::session::{Session, SessionError, identifier, literal};
use crate::versions;

/// Functions that pg_rewind calls on its source.
const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_catalog.pg_ls_dir(text, boolean, boolean)",
    "pg_catalog.pg_stat_file(text, boolean)",
    "pg_catalog.pg_read_binary_file(text)",
    "pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// Keeps the session's statements out of the log and of the views that `pg_monitor` can read.
pub const UNLOGGED: &str = "SET log_statement = 'none'; SET log_min_duration_statement = -1; \
                        SET log_min_error_statement = 'panic'; SET log_duration = off; \
                        SET log_min_duration_sample = -1; SET log_transaction_sample_rate = 0; \
                        SET track_activities = off; SET pg_stat_statements.track = 'none'; SET pgaudit.log = 'none'";

/// Attributes of a role that can always log in.
const UNLIMITED: &str = "LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity'";

/// A role and its new password. `None` keeps the current password.
#[derive(Clone, Debug)]
pub struct Login<'a> {
    pub name: &'a str,
    pub password: Option<&'a Secret>,
    /// Howdah has generated the password.
    pub is_generated: bool,
}

/// Creates or updates both roles. Requires a superuser's session on the primary.
pub async fn ensure_roles(
    session: &Session,
    major: u32,
    replication: &Login<'_>,
    rewind: &Login<'_>,
) -> Result<(), SessionError> {
    session.execute(UNLOGGED).await?;
    ensure(session, replication, &format!("{UNLIMITED} REPLICATION")).await?;
    // If one role serves both purposes, it keeps the attributes from above.
    ensure(session, rewind, UNLIMITED).await?;
    let role = identifier(rewind.name);
    // The agent uses the replication role if the superuser cannot log in. A base backup can read all data anyway.
    let deputy = identifier(replication.name);
    let mut grants = format!(
        "BEGIN; GRANT CONNECT ON DATABASE {} TO {role}, {deputy}; GRANT pg_monitor TO {deputy};",
        session.database
    );
    for function in REWIND_FUNCTIONS {
        grants.push_str(&format!("GRANT EXECUTE ON FUNCTION {function} TO {role};"));
    }
    if versions::has_checkpoint_role(major) {
        grants.push_str(&format!("GRANT pg_checkpoint TO {role}, {deputy};"));
    }
    if versions::has_reserved_connections(major) {
        // A rewind must be able to connect even if clients use all other connections.
        grants.push_str(&format!("GRANT pg_use_reserved_connections TO {role}, {deputy};"));
    }
    grants.push_str("COMMIT");
    session.execute(&grants).await
}

/// What [`ensure_roles`] has set for all databases. It differs after someone else has changed or dropped one of the roles.
/// Also returns whether the roles have their rights in the session's database, which changes when a user drops or copies it.
pub async fn fingerprint(
    session: &Session,
    names: [&str; 2],
) -> Result<(Secret, bool), SessionError> {
    let [replication, rewind] = names.map(literal);
    let sql = format!(
        "SELECT coalesce(string_agg(concat_ws(' ', rolname, rolpassword, rolcanlogin, rolreplication, rolconnlimit, \
         rolvaliduntil, pg_has_role(oid, 'pg_monitor', 'USAGE')), ' ' ORDER BY oid), ''), \
         coalesce(bool_and(has_database_privilege(oid, current_database(), 'CONNECT') \
           AND (rolname <> {rewind} OR has_function_privilege(oid, '{}', 'EXECUTE'))), false) \
         FROM pg_authid WHERE rolname IN ({replication}, {rewind})",
        REWIND_FUNCTIONS[0],
    );
    let row = session.row(&session.repeated(&[&sql]).await?).await?;
    Ok((Secret::new(row.text(0, "the roles")?), row.flag(1, "the roles")?))
}

/// Creates or updates the role for monitoring. Requires a superuser's session on the primary.
pub async fn ensure_monitoring(
    session: &Session,
    monitoring: &Login<'_>,
) -> Result<(), SessionError> {
    session.execute(UNLOGGED).await?;
    ensure(session, monitoring, "LOGIN").await?;
    session.execute(&format!("GRANT pg_monitor TO {}", identifier(monitoring.name))).await
}

/// Sets the password of an existing role, if there is one.
pub async fn set_password(session: &Session, login: &Login<'_>) -> Result<(), SessionError> {
    if login.password.is_none() {
        return Ok(());
    }
    session.execute(UNLOGGED).await?;
    ensure(session, login, "LOGIN").await
}

async fn ensure(session: &Session, login: &Login<'_>, rights: &str) -> Result<(), SessionError> {
    let rows = session.query("SELECT FROM pg_roles WHERE rolname = $1", &[&login.name]).await?;
    let verb = if rows.is_empty() { "CREATE" } else { "ALTER" };
    let mut sql = format!("{verb} ROLE {} {rights}", identifier(login.name));
    if let Some(password) = login.password {
        let verifier = match login.is_generated {
            true => verifier_of_generated(password),
            false => postgres_protocol::password::scram_sha_256(password.reveal().as_bytes()),
        };
        sql.push_str(&format!(" PASSWORD {}", literal(&verifier)));
    }
    session.execute(&sql).await
}

/// A verifier with one iteration (RFC 5802). Iterations only slow down guessing, which cannot succeed against 192 random
/// bits, and they would delay the standby for whose login the writes wait after a promotion.
fn verifier_of_generated(password: &Secret) -> String {
    let (salt, mut salted): ([u8; 16], _) = (rand::random(), [0; 32]);
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        NonZeroU32::MIN,
        &salt,
        password.reveal().as_bytes(),
        &mut salted,
    );
    let key = |name: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), name);
    let stored = digest::digest(&digest::SHA256, key(b"Client Key").as_ref());
    let [salt, stored, server] = [&salt[..], stored.as_ref(), key(b"Server Key").as_ref()]
        .map(|bytes| STANDARD.encode(bytes));
    format!("SCRAM-SHA-256$1:{salt}${stored}:{server}")
}
