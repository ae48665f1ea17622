//! Admits clients with certificates of the user's CA, while PostgreSQL presents the member's certificate.
//!
//! PostgreSQL has one file of trusted CAs for all lines of `pg_hba`, so it gets a bundle of the cluster's CAs and the user's.

use std::path::PathBuf;

use howdah_pgdata::conf::adopted_hba;
use howdah_pgdata::conf::settings::PgSettings;
use howdah_pgdata::data::SideFile;
use howdah_pgdata::files;
use howdah_pki::foreign::certificates_in;

use super::Configuration;
use crate::error::RequestError;

pub(super) const PARAMETER: &str = "ssl_ca_file";
const BUNDLE: &str = "ca-bundle.crt";
/// The user's CAs as they were last read. A file that has become unreadable then locks out no client.
const LAST_VALID: &str = "client-ca.crt";

impl Configuration {
    /// The user's file, unless no line of `pg_hba` can ask for a client's certificate.
    pub(crate) fn client_ca(&self) -> Option<PathBuf> {
        let name = self.parameters().remove(PARAMETER).filter(|name| !name.is_empty())?;
        let data_dir = self.context.data_dir();
        let adopted = adopted_hba::lines(&data_dir, "pg_hba.conf").ok().flatten();
        let adopted = adopted.filter(|_| self.may_use_adopted_hba());
        let lines = adopted.unwrap_or_else(|| self.configured_hba());
        let is_used = lines.iter().any(|line| may_ask_for_certificate(line));
        (is_used && self.uses_member_certificate()).then(|| data_dir.join(name))
    }

    /// Writes the bundle, and lets `settings` name it.
    pub(super) fn admit_client_ca(&self, settings: &mut PgSettings) -> Result<(), RequestError> {
        let Some(tls) = &settings.tls else { return Ok(()) };
        let Some(of_user) = self.client_ca() else { return Ok(()) };
        let dir = SideFile::Certificates.path(&settings.data_dir);
        // Refusals report an unreadable file. An unreadable CA of the cluster is not this function's problem.
        let of_user = certificates_in(&of_user).or_else(|_| certificates_in(&dir.join(LAST_VALID)));
        let (Ok(of_cluster), Ok(of_user)) = (certificates_in(&tls.ca), of_user) else {
            return Ok(());
        };
        let further: String =
            of_user.iter().filter(|authority| !of_cluster.contains(authority)).cloned().collect();
        if further.is_empty() {
            return Ok(());
        }
        howdah_pki::files::make_dir(&dir).map_err(|why| RequestError::Failed(why.to_string()))?;
        files::write_if_changed(&dir.join(LAST_VALID), of_user.concat().as_bytes(), 0o600)?;
        files::write_if_changed(
            &dir.join(BUNDLE),
            (of_cluster.concat() + &further).as_bytes(),
            0o600,
        )?;
        settings.ca_bundle = Some(dir.join(BUNDLE));
        Ok(())
    }
}

fn may_ask_for_certificate(line: &str) -> bool {
    let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
    words.any(|word| word == "cert" || word.contains("clientcert=") || word.starts_with("include"))
}
