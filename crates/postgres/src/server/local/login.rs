//! Opens the agent's sessions. Users can drop the database `postgres` or lock the superuser out, so the agent has a second
//! database, and the replication role as a second role.

use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::reason::Diagnostic;

use super::LocalPostgres;
use crate::server::problems::Detector;
use crate::server::session::{self, Account, DATABASES, Session, SessionError};

impl LocalPostgres {
    /// In the order of preference.
    fn accounts(&self) -> Vec<Account<'_>> {
        let (config, major) = (&self.config, self.install.major);
        let roles = [(&config.superuser, true), (&config.replication.username, false)];
        let accounts = roles.into_iter().flat_map(|(user, is_superuser)| {
            DATABASES.map(|database| Account { user, database, is_superuser, major })
        });
        accounts.collect()
    }

    /// Opens a session with the account that has worked last, or else with the first one that works. If none does, the
    /// error is that of the first account.
    pub async fn session(&self, limit: Duration) -> Result<Session, SessionError> {
        let (accounts, config) = (self.accounts(), &self.config);
        let last = self.account.load(Ordering::Relaxed);
        let mut refusal = None;
        for nth in (last > 0).then_some(last).into_iter().chain(0..accounts.len()) {
            let Some(account) = accounts.get(nth) else { continue };
            match session::connect(&config.socket_dir, config.port, *account, limit).await {
                Ok(session) => {
                    self.account.store(nth, Ordering::Relaxed);
                    self.needs_spare.store(false, Ordering::Relaxed);
                    if session.is_superuser || refusal.is_some() {
                        let cause = refusal.filter(|_| !session.is_superuser);
                        let problem = cause.map(|why: SessionError| {
                            Problem::SuperuserLoginFails(Diagnostic(why.to_string()))
                        });
                        self.problems.set(Detector::Superuser, problem);
                    }
                    return Ok(session);
                }
                Err(why) if !why.depends_on_account() => return Err(why),
                Err(why) if nth == 0 => refusal = Some(why),
                Err(_) => {}
            }
        }
        // Like a session in the second database, it must be short: it prevents DROP DATABASE.
        if let Some(session) = self.session_in_spare(accounts[1], limit).await {
            return Ok(session);
        }
        Err(refusal.unwrap_or(SessionError::Lost("no account can log in".to_owned())))
    }

    /// Lets the next session try the superuser again, if the last one could not use it.
    pub(crate) fn retry_superuser(&self) {
        if self.account.load(Ordering::Relaxed) >= DATABASES.len() {
            self.account.store(0, Ordering::Relaxed);
        }
    }
}
