//! What happens to the sessions of a connection string if a member's machine fails.

use super::{Route, Target};
use crate::args::DsnFormat;

const REMEDY: &str = "run `howdah proxy` on the application's machine, and use the string of \
                      `howdah dsn --proxy 127.0.0.1:5000`; see docs/applications.md";

/// Set if the driver cannot use the string at all.
pub fn refusal(format: DsnFormat, target: &Target) -> Option<String> {
    match format {
        DsnFormat::Node if target.hosts.len() > 1 => {
            Some(format!("node-postgres accepts only one host; {REMEDY}"))
        }
        DsnFormat::Node if target.dbname.contains(['?', '#']) => Some(
            "node-postgres cannot read this name from a string; pass --dbname '', and set PGDATABASE"
                .to_owned(),
        ),
        _ => None,
    }
}

/// Set if the driver cannot leave a failed machine within seconds.
pub fn warning(format: DsnFormat, target: &Target) -> Option<String> {
    let (driver, limit) = match format {
        _ if target.route == Route::LocalProxy => return None,
        DsnFormat::Libpq | DsnFormat::Sqlalchemy => return None,
        DsnFormat::Ruby if target.limits_sending => return None,
        DsnFormat::Ruby => ("with --bulk-load, Ruby's driver", "15 minutes or more"),
        DsnFormat::Asyncpg => ("asyncpg", "15 minutes or more"),
        DsnFormat::Node => ("node-postgres", "15 minutes or more"),
        DsnFormat::Uri => (
            "a URI has no limits for TCP, which not all drivers accept, so it",
            "15 minutes or more",
        ),
        DsnFormat::Jdbc => ("the JDBC driver", "15 minutes or more"),
        DsnFormat::Npgsql => ("Npgsql", "its Command Timeout"),
    };
    Some(format!(
        "{driver} cannot tell a failed machine from a long query, and a session can hang for {limit}; \
         to continue as soon as the cluster does, {REMEDY}"
    ))
}

/// For the formats of libpq.
pub fn note(target: &Target) -> Option<String> {
    (target.route != Route::LocalProxy && target.limits_sending).then(|| {
        format!(
            "sessions leave a failed machine within about {} s; for large loads and restores, add --bulk-load; \
             to continue as soon as the cluster does, {REMEDY}",
            target.limits.recovery_s()
        )
    })
}
