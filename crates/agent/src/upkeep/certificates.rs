//! Reloads the certificates while the agent runs, renews this member's certificate if the CA's key
//! is available, and reports certificates that are about to expire.
//!
//! The task runs if `tls` is configured. [`renew_at_start`] runs before the certificates are
//! loaded, because a member that was off for months can have an expired one. If the files do not
//! match each other, a problem is reported and the last valid certificates stay in use. A reload
//! closes only connections of clients whose CA is no longer trusted. A renewal replaces the
//! certificate and its key atomically.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use howdah_api::metrics::Metrics;
use howdah_config::Config;
use howdah_core::status::problem::Validity;
use howdah_core::status::{Authorities, Detector};
use howdah_core::text::Diagnostic;
use howdah_core::{ClusterState, Problem, WallTime};
use howdah_node::NodeHandle;
use howdah_pki::certificate_info::{CertificateInfo, in_file, wall_clock};
use howdah_pki::files::{Stamps, stamps};
use howdah_pki::tls_store::{Loaded, TlsStoreError, check};
use howdah_pki::{Identity, Renewal, Role, TlsStore};
use howdah_postgres::local::LocalPostgres;

/// The files are checked this often, so that no command is required after they were replaced.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// An expiring CA is reported this early, because replacing it takes longer than renewing a
/// certificate.
const CA_NOTICE: Duration = Duration::from_secs(60 * 24 * 3600);
/// A failed renewal is tried again after this time, and immediately if one of its files has
/// changed.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Renews this member's certificate, if that is due, before it is loaded. Problems with the files
/// are reported when they are loaded.
pub fn renew_at_start(config: &Config) {
    let Some(renewal) = config.renewal() else { return };
    let certificates = in_file(&renewal.paths.cert).unwrap_or_default();
    let own = Identity::new(&config.scope, Role::Member, &config.name.0);
    // The certificate of another member, installed by mistake, is rejected later, and must not be
    // renewed.
    let Some(cert) = certificates.first().filter(|cert| cert.identity == own) else { return };
    if !cert.is_due(wall_clock()) {
        return;
    }
    match renewal.renew(cert) {
        Ok(()) => tracing::info!("renewed this member's certificate"),
        Err(why) => tracing::warn!(%why, "cannot renew this member's certificate"),
    }
}

/// Runs until the agent ends.
pub async fn run(
    tls_store: TlsStore,
    node: Arc<NodeHandle>,
    metrics: Arc<Metrics>,
    postgres: Option<Arc<LocalPostgres>>,
) {
    let renewal = node.config.renewal();
    let mut keeper = CertificateKeeper {
        tls_store,
        node,
        metrics,
        postgres,
        renewal,
        load_failed: false,
        unreadable: None,
        last_attempt: None,
    };
    loop {
        let problem = match keeper.reload().await {
            Ok(()) => {
                let expiry = keeper.maintain().await;
                let unreadable = keeper.unreadable.clone().map(Diagnostic);
                unreadable.map(Problem::CertificatesNotLoaded).or(expiry)
            }
            Err(why) => Some(Problem::CertificatesNotLoaded(Diagnostic(why))),
        };
        keeper.node.problems.set(Detector::Certificates, problem);
        let state = keeper.node.state();
        let leads = state.first_upstream() == Some(&keeper.node.me);
        keeper.node.problems.set(
            Detector::Tokens,
            expiring_token(&state, howdah_node::clock::wall()).filter(|_| leads),
        );
        tokio::time::sleep_until(howdah_node::clock::next_tick(CHECK_INTERVAL)).await;
    }
}

struct CertificateKeeper {
    tls_store: TlsStore,
    node: Arc<NodeHandle>,
    metrics: Arc<Metrics>,
    /// `None` on a witness.
    postgres: Option<Arc<LocalPostgres>>,
    renewal: Option<Renewal>,
    /// The files could not be loaded at the last check.
    load_failed: bool,
    /// Why PostgreSQL cannot read the files, although Howdah has loaded them.
    unreadable: Option<String>,
    last_attempt: Option<RenewalAttempt>,
}

#[derive(Debug)]
struct RenewalAttempt {
    at: SystemTime,
    /// Why it failed, or why it had no effect.
    why: String,
    files: Stamps,
}

impl CertificateKeeper {
    /// Loads the certificates from the files, if they have changed.
    async fn reload(&mut self) -> Result<(), String> {
        let tls_store = self.tls_store.clone();
        let renewal = self.renewal.clone();
        // The files are small, but their disk can hang.
        let node = self.node.clone();
        let read = move || {
            (
                reload_with_others(&tls_store, &node),
                renewal.as_ref().map(file_stamps).unwrap_or_default(),
            )
        };
        let read = howdah_os::spawn_blocking(read).await;
        let failed_before =
            std::mem::replace(&mut self.load_failed, !matches!(read, Ok((Ok(_), _))));
        let (read, files) = read.map_err(|why| why.to_string())?;
        // A changed file may have removed the reason for a failed renewal.
        self.last_attempt = self.last_attempt.take().filter(|attempt| attempt.files == files);
        let last_valid = self.load_failed.then(|| self.tls_store.current());
        if let Some(postgres) = &self.postgres
            && let Err(why) = postgres.configuration.keep_certificates(last_valid).await
        {
            tracing::warn!(%why, "cannot give PostgreSQL the last valid certificates");
        }
        let is_new = matches!(read, Ok(true));
        match read {
            Ok(true) => {
                let loaded = self.tls_store.current();
                tracing::info!(ends = %day(loaded.cert.not_after), "loaded new certificates");
                // PostgreSQL uses the same certificates.
                if let Some(postgres) = &self.postgres
                    && let Err(why) = postgres.configuration.reload_certificates().await
                {
                    tracing::debug!(
                        %why,
                        "cannot reload PostgreSQL, which reads the certificates when it starts"
                    );
                }
            }
            Ok(false) => {}
            // Reported only if the next check fails, too: an operator may be replacing the files
            // one after the other.
            Err(why) if !failed_before => {
                tracing::debug!(%why, "cannot load the certificates yet")
            }
            Err(why) => return Err(why.to_string()),
        }
        if is_new || self.unreadable.is_some() {
            self.unreadable = self.check_for_others(is_new).await.err();
        }
        Ok(())
    }

    /// Checks whether the other members and PostgreSQL accept the files. A running PostgreSQL keeps
    /// its old certificates, so a fault would otherwise be noticed only when it does not start.
    async fn check_for_others(&self, is_new: bool) -> Result<(), String> {
        let tls_store = self.tls_store.clone();
        let of_postgres =
            self.postgres.as_ref().and_then(|postgres| postgres.configuration.settings().tls);
        let checked = howdah_os::spawn_blocking(move || {
            // Only a warning: an operator may be replacing the files one after the other.
            if is_new && let Err(why) = check::own_chain(&tls_store) {
                tracing::warn!("{why}");
            }
            let mut files =
                of_postgres.iter().flat_map(|paths| [&paths.ca, &paths.cert, &paths.key]);
            files.try_for_each(|file| check::pem_format(file)).map_err(|why| why.to_string())
        });
        checked.await.map_err(|why| why.to_string())?
    }

    /// Renews this member's certificate if necessary. Returns a problem that needs an operator.
    async fn maintain(&mut self) -> Option<Problem> {
        let loaded = self.tls_store.current();
        self.metrics.set_certificate_expiry(loaded.cert.not_after, loaded.ca.not_after);
        match todo(
            &loaded.cert,
            &loaded.ca,
            self.renewal.is_some(),
            self.last_attempt.as_ref(),
            wall_clock(),
        ) {
            Todo::Nothing => None,
            Todo::Report(problem) => Some(problem),
            // An operator may be replacing the files.
            Todo::Renew if self.load_failed => None,
            Todo::Renew => self.renew(&loaded.cert).await,
        }
    }

    async fn renew(&mut self, cert: &CertificateInfo) -> Option<Problem> {
        let renewal = self.renewal.clone()?;
        let old = cert.clone();
        let renew = move || (renewal.renew(&old), file_stamps(&renewal));
        let (renewed, files) = match howdah_os::spawn_blocking(renew).await {
            Ok((renewed, files)) => (renewed.map_err(|why| why.to_string()), files),
            Err(why) => (Err(why.to_string()), Stamps::new()),
        };
        let problem = renewed.as_ref().err().map(|why| not_renewed(cert, why, wall_clock()));
        if renewed.is_ok() {
            tracing::info!("renewed this member's certificate");
        }
        // This is set even after a success, so that the renewal is not repeated endlessly if the
        // new certificate cannot be loaded.
        let why = renewed.err().unwrap_or_else(|| "the new certificate was not loaded".to_owned());
        self.last_attempt = Some(RenewalAttempt { at: wall_clock(), why, files });
        problem
    }
}

/// Loads changed files only if most members accept their CAs, or will do so with the files that they have.
fn reload_with_others(tls_store: &TlsStore, node: &NodeHandle) -> Result<bool, TlsStoreError> {
    let mut in_files = None;
    let result = tls_store.reload_if(|fresh| {
        let refusing = node.with_view(|view| view.members_refusing(in_files.insert(authorities(fresh))));
        refusing.is_empty().then_some(()).ok_or_else(|| {
            let members = howdah_core::text::list(&refusing);
            format!("the files of {members} have other CAs, so this member would be cut off; all members must trust a CA before one uses it")
        })
    });
    node.statuses
        .publish_authorities(in_files.unwrap_or_else(|| authorities(&tls_store.current())));
    result
}

fn authorities(loaded: &Loaded) -> Authorities {
    let all = check::authorities(loaded);
    let issuers = all.iter().filter(|(_, is_issuer)| *is_issuer).map(|(hash, _)| *hash).collect();
    Authorities { trusted: all.into_iter().map(|(hash, _)| hash).collect(), issuers }
}

fn file_stamps(renewal: &Renewal) -> Stamps {
    let Renewal { paths, ca_key } = renewal;
    let files = [&paths.ca, &paths.cert, &paths.key, ca_key].map(|path| path.as_path());
    // The directories are included, because a missing write permission may have prevented the
    // renewal.
    stamps(files.into_iter().chain(files.iter().filter_map(|path| path.parent())))
}

#[derive(Debug, PartialEq, Eq)]
enum Todo {
    Nothing,
    /// Renew this member's certificate.
    Renew,
    /// Report a problem that needs an operator.
    Report(Problem),
}

/// Decides what to do. `renews`: this member has the CA's key. `last_attempt`: the last renewal,
/// unless one of its files has changed since.
fn todo(
    cert: &CertificateInfo,
    ca: &CertificateInfo,
    renews: bool,
    last_attempt: Option<&RenewalAttempt>,
    now: SystemTime,
) -> Todo {
    let recent = |attempt: &&RenewalAttempt| {
        now.duration_since(attempt.at).is_ok_and(|since| since < RETRY_INTERVAL)
    };
    match last_attempt.filter(recent) {
        _ if !cert.is_due(now) => {}
        _ if !renews => {
            return Todo::Report(Problem::CertificateEnds(validity(cert, now)));
        }
        Some(attempt) => return Todo::Report(not_renewed(cert, &attempt.why, now)),
        None => return Todo::Renew,
    }
    if ca.remaining(now) < CA_NOTICE.min(ca.lifetime() / 3) {
        let subject = ca.subject.clone();
        let on = day(ca.not_after);
        return Todo::Report(Problem::CaExpires { subject, on });
    }
    Todo::Nothing
}

/// The token that expires first, if its user should get a new one now.
fn expiring_token(state: &ClusterState, now: WallTime) -> Option<Problem> {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let due = state.tokens.iter().filter_map(|(name, token)| {
        let end = token.expires.filter(|end| *end > now)?;
        let lifetime = end.since(token.made);
        (lifetime >= 8 * DAY && end.since(now) < (lifetime / 3).min(30 * DAY))
            .then_some((end, name))
    });
    let (end, name) = due.min()?;
    Some(Problem::TokenExpires {
        name: name.clone(),
        on: day(SystemTime::UNIX_EPOCH + Duration::from_millis(end.0)),
    })
}

fn validity(cert: &CertificateInfo, now: SystemTime) -> Validity {
    match cert.not_before > now {
        true => Validity::Begins(day(cert.not_before)),
        false => Validity::Ends(day(cert.not_after)),
    }
}

fn not_renewed(cert: &CertificateInfo, why: &str, now: SystemTime) -> Problem {
    Problem::CertificateNotRenewed {
        validity: validity(cert, now),
        cause: Diagnostic(why.to_owned()),
        retry_min: RETRY_INTERVAL.as_secs() / 60,
    }
}

fn day(at: SystemTime) -> String {
    jiff::Timestamp::try_from(at)
        .map_or_else(|_| "?".to_owned(), |at| at.strftime("%Y-%m-%d").to_string())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_token_is_reported_in_its_last_weeks() {
        let at = |day: u64| WallTime(day * 86_400_000);
        for (days, today, is_reported) in [
            (365, 330, false),
            (365, 340, true),
            (365, 366, false),
            (30, 15, false),
            (30, 21, true),
            (7, 6, false),
        ] {
            let (role, mut state) = (howdah_core::TokenRole::Viewer, ClusterState::default());
            let token = howdah_core::Token {
                role,
                hash: String::new(),
                by: String::new(),
                made: at(0),
                expires: Some(at(days)),
            };
            state.tokens.insert("grafana".to_owned(), token);
            assert_eq!(
                expiring_token(&state, at(today)).is_some(),
                is_reported,
                "day {today} of {days}"
            );
        }
    }

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn at(day: u32) -> SystemTime {
        SystemTime::UNIX_EPOCH + DAY * day
    }

    fn certificate(from_day: u32, to_day: u32) -> CertificateInfo {
        CertificateInfo {
            common_name: None,
            identity: Identity::new("demo", Role::Member, "n1"),
            hosts: Vec::new(),
            subject: "CN=ca".into(),
            issuer: "CN=ca".into(),
            not_before: at(from_day),
            not_after: at(to_day),
            is_ca: false,
        }
    }

    #[test]
    fn action_depends_on_the_dates_and_the_last_attempt() {
        let (cert, ca) = (certificate(0, 90), certificate(0, 3650));
        let tried = |before: Duration, now: SystemTime| RenewalAttempt {
            at: now - before,
            why: "the disk is full".into(),
            files: Stamps::new(),
        };
        let soon = Duration::from_secs(30);
        // Day, whether the member has the CA's key, time since the last attempt, and the expected
        // result: `renew`, or a part of the problem.
        let table = [
            (60, false, None, ""),
            (60, true, None, ""),
            (60, true, Some(soon), ""),
            (61, false, None, "1970-04-01: renew it with `howdah pki renew`"),
            (61, true, None, "renew"),
            (
                61,
                true,
                Some(soon),
                "its renewal failed (the disk is full): make sure that Howdah can",
            ),
            (61, true, Some(RETRY_INTERVAL - Duration::from_secs(1)), "the disk is full"),
            (61, true, Some(RETRY_INTERVAL), "renew"),
            (200, false, None, "expires on 1970-04-01"),
            (200, true, None, "renew"),
            (200, true, Some(soon), "the disk is full"),
        ];
        for (day, renews, ago, wanted) in table {
            let now = at(day);
            let tried = ago.map(|ago| tried(ago, now));
            let found = todo(&cert, &ca, renews, tried.as_ref(), now);
            let problem = match &found {
                Todo::Nothing => String::new(),
                Todo::Renew => "renew".to_owned(),
                Todo::Report(problem) => problem.to_string(),
            };
            let fits =
                if wanted.is_empty() { problem.is_empty() } else { problem.contains(wanted) };
            assert!(fits, "day {day}, renews {renews}, tried {ago:?}: {found:?}");
        }
        // Issued while the clock was ahead: not valid yet.
        let early = certificate(100, 190);
        assert_eq!(todo(&early, &ca, true, None, at(60)), Todo::Renew);
        let problem = todo(&early, &ca, false, None, at(60));
        assert!(
            matches!(&problem, Todo::Report(Problem::CertificateEnds(Validity::Begins(day)))
                if day == "1970-04-11"),
            "{problem:?}"
        );
        // If the clock was set back, the last attempt does not delay the next one.
        let later = RenewalAttempt { at: at(62), ..tried(soon, at(61)) };
        assert_eq!(todo(&cert, &ca, true, Some(&later), at(61)), Todo::Renew);
    }

    #[test]
    fn expiring_ca_is_reported_with_and_without_its_key() {
        for renews in [false, true] {
            let (cert, ca) = (certificate(3580, 3700), certificate(0, 3650));
            let found = todo(&cert, &ca, renews, None, at(3600));
            assert!(matches!(found, Todo::Report(Problem::CaExpires { .. })), "{found:?}");
            assert_eq!(todo(&cert, &certificate(0, 3900), renews, None, at(3600)), Todo::Nothing);
        }
    }

    #[test]
    fn changed_file_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let renewal = Renewal {
            paths: howdah_pki::Paths::in_dir(dir.path()),
            ca_key: dir.path().join("ca.key"),
        };
        let before = file_stamps(&renewal);
        assert_eq!(file_stamps(&renewal), before);
        fs::write(&renewal.ca_key, "x").unwrap();
        let written = file_stamps(&renewal);
        assert_ne!(written, before);
        fs::rename(&renewal.ca_key, dir.path().join("away")).unwrap();
        assert_ne!(file_stamps(&renewal), written);
    }
}
