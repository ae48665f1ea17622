//! Keeps the certificate of a separate proxy valid: loads new files, and asks the members for a renewal.

use std::time::{Duration, SystemTime};

use howdah_api::metrics::Metrics;
use howdah_config::SeparateProxyConfig;
use howdah_core::status::ProxySelfReport;
use howdah_core::text::{Diagnostic, plain};
use howdah_core::{WallTime, millis};
use howdah_os::spawn_blocking;
use howdah_pki::ca::CA_LIFETIME;
use howdah_pki::certificate_info::wall_clock;
use howdah_pki::foreign::ServerFiles;
use howdah_pki::{CertificateRequest, Identity, Paths, Role, TlsStore, derived, for_errors};
use howdah_proxy::Proxy;
use howdah_rpc::access::Access;
use howdah_rpc::channel;
use howdah_rpc::control::ViewerCertificate;
use howdah_rpc::control::control_client::ControlClient;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{ANSWER_TIMEOUT, CONNECT_TIMEOUT};

const INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Never returns.
pub(super) async fn keep_valid(
    access: &Access,
    members: impl Fn() -> Vec<String>,
    (metrics, report): (&Metrics, &watch::Sender<ProxySelfReport>),
    on_reload: impl Fn(),
) {
    let Access::Tls(store) = access else { return std::future::pending().await };
    let mut failure = None;
    // If the files cannot be written, a newer certificate is in use. The next start depends on these.
    let mut in_files = store.current();
    let mut last_attempt = None::<SystemTime>;
    loop {
        let reloading = store.clone();
        let known = in_files.cert.not_after;
        let is_unsaved = store.current().cert.not_after != known;
        let reload = move || {
            reloading.reload_if(|fresh| match is_unsaved && fresh.cert.not_after == known {
                true => Err("the certificate in use is newer".to_owned()),
                false => Ok(()),
            })
        };
        // A certificate from a password has no files. Until other files fit together, the previous ones stay in use.
        if let Ok(Ok(true)) = spawn_blocking(reload).await {
            tracing::info!("loaded new certificates");
            in_files = store.current();
            on_reload();
        }
        let now = wall_clock();
        let is_too_soon = last_attempt
            .is_some_and(|at| now.duration_since(at).is_ok_and(|age| age < RETRY_INTERVAL));
        if in_files.cert.is_due(now) && !is_too_soon {
            last_attempt = Some(now);
            match renew(store, members()).await {
                Ok(()) => in_files = store.current(),
                Err(why) => {
                    tracing::warn!(
                        "{} expires in {} days, and cannot be renewed ({}); correct this, or run `howdah proxy --install` again",
                        store.paths().cert.display(),
                        in_files.cert.remaining(now).as_secs() / 86_400,
                        plain(&why)
                    );
                    failure = Some(Diagnostic(why));
                }
            }
        }
        metrics.set_certificate_expiry(in_files.cert.not_after, in_files.ca.not_after);
        failure = failure.filter(|_| in_files.cert.is_due(now));
        let since_1970 =
            in_files.cert.not_after.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let state = (Some(WallTime(millis(since_1970))), failure.clone());
        report.send_if_modified(|report| {
            let has_changed =
                (report.certificate_ends, &report.renewal_failure) != (state.0, &state.1);
            (report.certificate_ends, report.renewal_failure) = state;
            has_changed
        });
        sleep(INTERVAL).await;
    }
}

/// Gives the proxy a certificate for its errors.
pub(super) fn encrypt_errors(config: &SeparateProxyConfig, proxy: &Proxy) {
    let in_files = config.tls.as_ref().filter(|_| config.password.is_none()).and_then(|paths| {
        let made = for_errors::certificate(paths.cert.parent()?, Some(&paths.ca));
        made.inspect_err(|why| tracing::debug!(%why, "cannot store the certificate for errors"))
            .ok()
    });
    let in_memory = || -> Result<_, Box<dyn std::error::Error>> {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
        let Some(password) = &config.password else {
            return for_errors::certificate(dir.path(), None);
        };
        // This secret suffices to issue any certificate anyway.
        let identity = Identity::new(&config.scope, Role::Member, &config.name)?;
        let request = CertificateRequest { identity, hosts: Vec::new(), lifetime: CA_LIFETIME };
        let paths = Paths::in_dir(dir.path());
        derived::authority(&config.scope, password.reveal())?.issue_into(&request, &paths)?;
        Ok(ServerFiles { cert: paths.cert, key: paths.key, clients: None }.load()?)
    };
    match in_files.map_or_else(in_memory, Ok) {
        Ok(certificate) => proxy.set_certificate(Some(&certificate)),
        Err(why) => {
            tracing::warn!("clients that require TLS cannot read this proxy's errors: {why}")
        }
    }
}

async fn renew(store: &TlsStore, members: Vec<String>) -> Result<(), String> {
    let mut result = Ok(());
    for address in members {
        if store.current().cert.is_due(wall_clock()) {
            result = ask(store, &address).await.map_err(|why| format!("{address}: {why}"));
        }
    }
    result?;
    let store = store.clone();
    spawn_blocking(move || store.save_certificate())
        .await
        .map_err(|why| why.to_string())?
        .map_err(|why| why.to_string())
}

async fn ask(store: &TlsStore, address: &str) -> Result<(), String> {
    let channel = channel::lazy(address, CONNECT_TIMEOUT, &Access::Tls(store.clone()))
        .map_err(|why| why.to_string())?;
    let mut client = ControlClient::new(channel);
    let pem = store.current().certificate();
    let answer = timeout(ANSWER_TIMEOUT, client.renew_certificate(ViewerCertificate { pem }))
        .await
        .map_err(|_| "no answer")?;
    let pem = answer.map_err(|status| channel::root_cause(&status))?.into_inner().pem;
    store.use_certificate(pem).map_err(|why| why.to_string())?;
    tracing::info!("{address} has renewed this proxy's certificate");
    Ok(())
}
