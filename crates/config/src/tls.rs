//! The section `tls`. [`super::Config::access`] reads the certificates.

use std::path::{Path, PathBuf};

use howdah_pki::Paths;

use super::reader::Section;
use super::{Config, paths};

/// Returns the paths of the certificates, and of the CA's key if this member renews its certificate. With `raft.password`,
/// `derived` is the data directory, beside which Howdah creates them.
pub(super) fn read(
    top: &Section<'_>,
    insecure: bool,
    derived: Option<&Path>,
) -> (Option<Paths>, Option<PathBuf>) {
    let Some(section) = top.section("tls") else {
        if let Some(data_dir) = derived {
            let dir = howdah_postgres::files::beside(data_dir, ".tls");
            return (Some(Paths::in_dir(&dir)), Some(dir.join(howdah_pki::ca::CA_KEY)));
        }
        if !insecure {
            let remedy = "set `raft.password`, or create certificates with `howdah pki` and configure them; or \
                          write `insecure: true` if anyone who can connect may control the cluster";
            top.error("tls", "is missing", remedy);
        }
        return (None, None);
    };
    if derived.is_some() {
        let what = "has no effect, because `tls` names the certificates";
        top.report.not_needed(
            &top.place_of("raft", "password"),
            "raft.password",
            what,
            "remove it",
        );
    }
    let files = [("ca", "ca.crt"), ("cert", "tls.crt"), ("key", "tls.key")];
    let [ca, cert, key] = files.map(|(name, usual)| {
        let remedy = format!("write the path of a file, for example /etc/howdah/tls/{usual}");
        file(&section, name, section.required(name, &remedy))
    });
    let ca_key = section.text("ca_key").and_then(|text| {
        if text.is_empty() {
            let remedy = "write the path of a file, or remove tls.ca_key and renew by hand";
            section.error("ca_key", "is empty", remedy);
        }
        file(&section, "ca_key", text)
    });
    section.finish();
    let paths = || Some(Paths { ca: ca?, cert: cert?, key: key? });
    (paths(), ca_key)
}

pub(super) fn file(section: &Section<'_>, key: &'static str, text: String) -> Option<PathBuf> {
    if text.contains("-----BEGIN") {
        // It can be a private key.
        section.error(key, "is the content of a file, not its path", "write an absolute path");
        return None;
    }
    if !text.is_empty() && !text.starts_with('/') {
        section.error(key, "is a relative path", "write an absolute path");
        return None;
    }
    (!text.is_empty()).then(|| paths::absolute(section, key, text))
}

/// Returns the effective value of a key.
pub(super) fn value(config: &Config, key: &str) -> Option<String> {
    let paths = config.tls.as_ref()?;
    let path = match key {
        "ca_key" => config.ca_key.as_ref()?,
        "ca" => &paths.ca,
        "cert" => &paths.cert,
        "key" => &paths.key,
        _ => return None,
    };
    Some(path.display().to_string())
}
