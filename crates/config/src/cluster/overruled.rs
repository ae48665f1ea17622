//! Warns of cluster-wide parameters that the members would accept, but not use as they are written.

use howdah_core::Settings;
use howdah_core::cluster::sync::Mode;
use howdah_pgdata::conf::settings::{PgSettings, overruled, replaces_tls};
use howdah_pgdata::versions::OLDEST;

use super::edit::{PARAMETERS, PREFIX};
use crate::schema::reader::Report;
use crate::schema::value::Place;
use crate::sections::Config;

/// The reader of the parameters warns of these itself.
const WARNED: [&str; 3] = ["max_replication_slots", "max_wal_senders", "ssl_sni"];

pub(super) fn warn(settings: &Settings, config: Option<&Config>, report: &Report) {
    let warn = |name: &str, what: String, remedy: &str| {
        report.warn(&Place::Whole, &format!("{PREFIX}{PARAMETERS}{name}"), what, remedy);
    };
    let mut parameters = settings.parameters.clone();
    // Howdah combines these with its own values.
    parameters
        .retain(|name, _| !["restore_command", "unix_socket_directories"].contains(&name.as_str()));
    let server = PgSettings {
        major: OLDEST,
        synchronous: settings.synchronous_mode != Mode::Off,
        parameters,
        ..PgSettings::default()
    };
    for (name, ours) in overruled(&server).into_iter().filter(|(name, _)| !WARNED.contains(name)) {
        let remedy = match name {
            "synchronous_commit" => {
                "remove it, or set it for a role or a session; synchronous_mode needs it"
            }
            _ => "remove it",
        };
        warn(name, format!("has no effect, because Howdah sets `{ours}`"), remedy);
    }
    let has_member_certificate = config.is_some_and(|config| config.tls.is_some())
        && !settings.parameters.iter().any(|(name, value)| replaces_tls(name, value));
    for name in ["ssl_crl_file", "ssl_crl_dir"].into_iter().filter(|_| has_member_certificate) {
        if settings.parameters.get(name).is_some_and(|path| !path.is_empty()) {
            let what = "PostgreSQL then needs a CRL of each CA, and without one of the cluster's CA, no standby can connect";
            warn(
                name,
                what.to_owned(),
                "add such a CRL, or set ssl_cert_file and ssl_key_file, too",
            );
        }
    }
}
