//! The certificate with which a separate proxy encrypts its own errors.
//!
//! One from the cluster's CA would let the holder of a viewer's key pose as a server to each client with `verify-ca`. The proxy therefore
//! signs its own, which only the clients on its machine trust.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::ExtendedKeyUsagePurpose;
use rustls::ServerConfig;

use crate::ca::{CA_LIFETIME, CaError, LOCAL_NAMES, alternative_name, new_key, params};
use crate::certificate_info::{in_file, wall_clock};
use crate::files;
use crate::foreign::ServerFiles;

/// The file with the cluster's CAs and that certificate, beside the proxy's certificate.
pub fn file_for_clients(dir: &Path) -> PathBuf {
    dir.join("clients-ca.crt")
}

fn create(paths: &ServerFiles) -> Result<(), CaError> {
    let (key, mut params) = (new_key()?, params("howdah proxy", CA_LIFETIME));
    params.subject_alt_names =
        LOCAL_NAMES.into_iter().map(alternative_name).collect::<Result<_, _>>()?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    files::write(&paths.key, &key.serialize_pem(), 0o600)?;
    Ok(files::write(&paths.cert, &params.self_signed(&key)?.pem(), 0o644)?)
}

/// Loads the certificate in `dir`, or creates it. With the file of the cluster's CAs, also writes [`file_for_clients`].
///
/// # Errors
/// If a file cannot be read or written.
pub fn certificate(
    dir: &Path,
    ca: Option<&Path>,
) -> Result<Arc<ServerConfig>, Box<dyn std::error::Error>> {
    let paths =
        ServerFiles { cert: dir.join("errors.crt"), key: dir.join("errors.key"), clients: None };
    let is_valid =
        in_file(&paths.cert).is_ok_and(|all| all.iter().all(|info| !info.is_due(wall_clock())));
    if !is_valid || paths.load().is_err() {
        create(&paths)?;
    }
    if let Some(ca) = ca {
        let (file, text) = (
            file_for_clients(dir),
            format!("{}\n{}", files::read(ca)?.trim_end(), files::read(&paths.cert)?),
        );
        if !files::read(&file).is_ok_and(|present| present == text) {
            files::write(&file, &text, 0o644)?;
        }
    }
    Ok(paths.load()?)
}
