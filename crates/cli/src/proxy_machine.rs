//! The configuration and the certificates on the machine of a separate proxy.

use howdah_config::{SeparateProxyConfig, Sources, Warning};
use howdah_pki::ca::CA_LIFETIME;
use howdah_pki::{CertificateRequest, Identity, Paths, Role, TlsStore, TlsStoreError, derived};
use howdah_rpc::access::Access;

use crate::args::Global;
use crate::failure::Failure;
use crate::own_files::{config_file, scratch_dir};

pub(crate) const EXPIRED: &str = "the proxy's certificate has expired";

pub(super) fn load(global: &Global) -> Result<(SeparateProxyConfig, Vec<Warning>), Failure> {
    load_for(global, None)
}

pub(crate) fn load_for(
    global: &Global,
    pgbouncer: Option<&str>,
) -> Result<(SeparateProxyConfig, Vec<Warning>), Failure> {
    let loaded = Sources::for_listening(&config_file(global))
        .and_then(|sources| SeparateProxyConfig::with_pgbouncer(sources, pgbouncer));
    loaded.map_err(|error| Failure::Usage(error.to_string()))
}

/// The configuration, if this is the machine of a separate proxy, and not that of a member.
pub(crate) fn on_this_machine(global: &Global) -> Option<SeparateProxyConfig> {
    load(global).ok().map(|(config, _)| config).filter(|config| !config.is_of_member)
}

pub(crate) fn is_file_of_proxy(file: &std::path::Path) -> bool {
    Sources::for_listening(file).is_ok_and(|sources| SeparateProxyConfig::is_meant_by(&sources))
}

/// With `raft.password`, the certificate gets this role.
pub(crate) fn access(config: &SeparateProxyConfig, role: Role) -> Result<Access, Failure> {
    certificates(config, role).map_err(|why| Failure::Usage(format!("tls: {why}")))
}

pub(crate) fn has_expired(config: &SeparateProxyConfig) -> bool {
    let paths = config.tls.clone().filter(|_| config.password.is_none());
    paths.is_some_and(|paths| {
        matches!(TlsStore::load(paths, Some(&config.scope)), Err(TlsStoreError::Expired { .. }))
    })
}

fn certificates(
    config: &SeparateProxyConfig,
    role: Role,
) -> Result<Access, Box<dyn std::error::Error>> {
    let load = |paths| Ok(Access::Tls(TlsStore::load(paths, Some(&config.scope))?));
    let Some(password) = &config.password else {
        return config.tls.clone().map_or(Ok(Access::Insecure), load);
    };
    // The key remains only in this process, so the certificate needs no renewal.
    let dir = scratch_dir()?;
    let identity = Identity::new(&config.scope, role, &config.name)?;
    let request = CertificateRequest { identity, hosts: Vec::new(), lifetime: CA_LIFETIME };
    let paths = Paths::in_dir(dir.path());
    derived::authority(&config.scope, password.reveal())?.issue_into(&request, &paths)?;
    load(paths)
}
