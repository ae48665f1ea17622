//! Keeps the certificate of a separate proxy valid: loads new files, and asks the members for a renewal.

use std::time::{Duration, SystemTime};

use howdah_api::metrics::Metrics;
use howdah_core::text::plain;
use howdah_os::spawn_blocking;
use howdah_pki::TlsStore;
use howdah_pki::certificate_info::wall_clock;
use howdah_rpc::access::Access;
use howdah_rpc::channel;
use howdah_rpc::control::ViewerCertificate;
use howdah_rpc::control::control_client::ControlClient;
use tokio::time::{sleep, timeout};

use super::{ANSWER_TIMEOUT, CONNECT_TIMEOUT};

const INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Never returns.
pub(super) async fn keep_valid(
    access: &Access,
    members: impl Fn() -> Vec<String>,
    metrics: &Metrics,
) {
    let Access::Tls(store) = access else { return std::future::pending().await };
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
        }
        let now = wall_clock();
        let is_too_soon = last_attempt
            .is_some_and(|at| now.duration_since(at).is_ok_and(|age| age < RETRY_INTERVAL));
        if in_files.cert.is_due(now) && !is_too_soon {
            last_attempt = Some(now);
            match renew(store, members()).await {
                Ok(()) => in_files = store.current(),
                Err(why) => tracing::warn!(
                    "{} expires in {} days, and cannot be renewed ({}); correct this, or run `howdah pki renew` and copy the files here",
                    store.paths().cert.display(),
                    in_files.cert.remaining(now).as_secs() / 86_400,
                    plain(&why)
                ),
            }
        }
        metrics.set_certificate_expiry(in_files.cert.not_after, in_files.ca.not_after);
        sleep(INTERVAL).await;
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
