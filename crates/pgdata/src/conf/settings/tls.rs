//! TLS between the members' PostgreSQL servers, with the certificates that Howdah itself uses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use howdah_pki::Paths;

use super::SettingsError;
use crate::versions;

/// Parameters of a server that presents these certificates and requires certificates from members.
pub(crate) fn parameters(tls: &Paths) -> Result<[(&'static str, String); 4], SettingsError> {
    Ok([
        ("ssl", "on".to_owned()),
        ("ssl_ca_file", text(&tls.ca)?),
        ("ssl_cert_file", text(&tls.cert)?),
        ("ssl_key_file", text(&tls.key)?),
    ])
}

/// Defaults for parameters that the user does not set.
pub(super) const DEFAULTS: [(&str, &str); 2] = [
    ("ssl_min_protocol_version", "TLSv1.2"),
    // For TLS 1.2, only ciphers with forward secrecy and authenticated encryption.
    ("ssl_ciphers", "ECDHE+AESGCM:ECDHE+CHACHA20"),
];

/// libpq's options for a connection to another member. Before version 15, libpq compares only host
/// names with the certificate; for an IP address it accepts the certificate of any member.
pub(crate) fn conninfo_options(
    tls: &Paths,
    host: &str,
    major: u32,
) -> Result<[(&'static str, String); 4], SettingsError> {
    let by_address = host.parse::<IpAddr>().is_ok();
    let full = !by_address || versions::compares_ip_addresses(major);
    Ok([
        ("sslmode", if full { "verify-full" } else { "verify-ca" }.to_owned()),
        ("sslrootcert", text(&tls.ca)?),
        ("sslcert", text(&tls.cert)?),
        ("sslkey", text(&tls.key)?),
    ])
}

fn text(path: &Path) -> Result<String, SettingsError> {
    path.to_str().map(str::to_owned).ok_or_else(|| SettingsError::Path {
        what: "certificate file",
        path: path.display().to_string(),
    })
}

/// Whether this parameter of the user replaces Howdah's certificates, or switches TLS off.
pub fn replaces_tls(name: &str, value: &str) -> bool {
    match name.to_ascii_lowercase().as_str() {
        "ssl_cert_file" | "ssl_key_file" => true,
        "ssl" => super::boolean(value) == Some(false),
        _ => false,
    }
}

/// The user's parameters that name files for TLS which cannot be read, each with the cause. PostgreSQL does not start then.
pub fn unreadable_files(
    parameters: &BTreeMap<String, String>,
    data_dir: &Path,
) -> Vec<(&'static str, String)> {
    if parameters.get("ssl").is_some_and(|value| super::boolean(value) == Some(false)) {
        return Vec::new();
    }
    let unreadable = |name: &'static str| {
        let path = data_dir.join(parameters.get(name).filter(|value| !value.is_empty())?);
        let why = std::fs::File::open(&path).err()?;
        Some((name, format!("cannot read {}: {why}", path.display())))
    };
    // Howdah's certificates replace the user's CA.
    let has_own = parameters.iter().any(|(name, value)| replaces_tls(name, value));
    let names =
        ["ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file", "ssl_dh_params_file"];
    names.into_iter().skip(if has_own { 0 } else { 3 }).filter_map(unreadable).collect()
}

/// Whether these options of libpq permit no connection without TLS.
pub fn is_required(options: &[(&str, String)]) -> bool {
    options
        .iter()
        .any(|(name, mode)| *name == "sslmode" && (mode == "require" || mode.starts_with("verify")))
}
