//! Checks the member's certificates and keys.

use howdah_pki::files::FileError;
use howdah_pki::tls_store::check;
use howdah_pki::{Access, TlsStore, TlsStoreError};
use nix::unistd::User;

use super::Checker;
use crate::schema::error::Finding;
use crate::schema::reader::one_line;
use crate::sections::Config;

/// Returns the faults for which other members or PostgreSQL reject certificates that this member has loaded.
pub(super) fn rejected_by_others(config: &Config, store: &TlsStore) -> Vec<Finding> {
    let mut faults: Vec<TlsStoreError> = check::own_chain(store).err().into_iter().collect();
    if let Some(paths) = config.postgres_tls() {
        let files = [&paths.ca, &paths.cert, &paths.key];
        faults.extend(files.into_iter().filter_map(|file| check::pem_format(file).err()));
    }
    let mut findings: Vec<Finding> = faults.iter().map(|why| finding(config, why)).collect();
    findings.dedup();
    findings
}

fn finding(config: &Config, error: &TlsStoreError) -> Finding {
    let fallback = match error {
        TlsStoreError::File(FileError::Io { .. }) => {
            "correct the path or its permissions, or create the files with `howdah pki issue member`"
        }
        _ => {
            "use a certificate for this member, from `howdah pki issue member` or from your own CA"
        }
    };
    with_remedy(config, "tls", &error.to_string(), fallback)
}

/// The messages of `howdah-pki` contain their remedy after a semicolon, if they have one.
pub(super) fn with_remedy(config: &Config, key: &str, message: &str, fallback: &str) -> Finding {
    let (what, remedy) = message.split_once("; ").unwrap_or((message, fallback));
    config.finding(key, one_line(what), one_line(remedy))
}

impl Checker<'_> {
    /// Checks that the certificates belong to this member, and that the agent can read them.
    pub(super) fn certificates(&mut self, user: Option<&User>) {
        let config = self.config;
        // The agent creates or replaces these when it starts.
        if config.raft.password.is_some() {
            return;
        }
        let renewal = config.renewal();
        match config.access() {
            // The agent renews an expired certificate before it uses the certificate.
            Err(TlsStoreError::Expired { .. }) if renewal.is_some() => {}
            Err(why) => self.findings.push(finding(config, &why)),
            Ok(Access::Tls(store)) => self.findings.extend(rejected_by_others(config, &store)),
            Ok(_) => {}
        }
        if let Some(renewal) = &renewal {
            if let Err(why) = renewal.authority() {
                let remedy =
                    "use the private key of a CA in tls.ca, or remove tls.ca_key and renew by hand";
                self.findings.push(with_remedy(config, "tls.ca_key", &why.to_string(), remedy));
            }
            // A renewal creates new files in the directories of the certificate and its key.
            let cert = &renewal.paths.cert;
            let key = &renewal.paths.key;
            self.writable_parent("tls.ca_key", cert, user);
            if key.parent() != cert.parent() {
                self.writable_parent("tls.ca_key", key, user);
            }
        }
        let Some(user) = user else { return };
        let files = config.tls.iter().flat_map(|paths| [&paths.ca, &paths.cert, &paths.key]);
        for file in files.chain(&config.ca_key) {
            self.readable(file, user);
        }
    }
}
