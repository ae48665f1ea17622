//! The user's certificates for REST, which are loaded again when their files have changed.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_core::status::problem::Validity;
use howdah_core::text::Diagnostic;
use howdah_node::{NodeHandle, clock};
use howdah_pki::certificate_info::{CertificateInfo, in_file, wall_clock};
use howdah_pki::files::{Stamps, stamps};
use howdah_pki::foreign::{ServerFiles, ServerFilesError};
use parking_lot::Mutex;
use tokio::time::timeout_at;
use tokio_rustls::TlsAcceptor;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Loaded {
    acceptor: TlsAcceptor,
    certificate: Option<CertificateInfo>,
    stamps: Stamps,
}

impl Loaded {
    fn read(files: &ServerFiles) -> Result<Self, ServerFilesError> {
        let stamps = stamps(files.paths());
        let certificate = in_file(&files.cert).ok().and_then(|all| all.into_iter().next());
        Ok(Self { acceptor: files.load()?.into(), certificate, stamps })
    }
}

#[derive(Clone)]
pub struct OwnCertificates {
    files: ServerFiles,
    loaded: Arc<Mutex<Loaded>>,
}

impl OwnCertificates {
    /// # Errors
    /// If the files cannot be used.
    pub fn load(files: ServerFiles) -> Result<Self, ServerFilesError> {
        Ok(Self { loaded: Arc::new(Mutex::new(Loaded::read(&files)?)), files })
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.loaded.lock().acceptor.clone()
    }

    /// Runs until the agent ends.
    pub async fn keep_loaded(self, node: Arc<NodeHandle>) {
        let mut reloads = node.current_config.subscribe();
        let mut has_failed = false;
        let file = || self.files.cert.display().to_string();
        loop {
            let _ = timeout_at(clock::next_tick(CHECK_INTERVAL), reloads.changed()).await;
            let own = self.clone();
            let Ok(result) = howdah_os::spawn_blocking(move || own.load_if_changed()).await else {
                continue;
            };
            // The first failure is not reported, because the files may be replaced one after the other.
            let is_repeated = std::mem::replace(&mut has_failed, result.is_err());
            let problem = match result {
                Err(why) if is_repeated => Some(Problem::OwnCertificateNotLoaded {
                    file: file(),
                    cause: Diagnostic(why.to_string()),
                }),
                _ => self
                    .overdue()
                    .map(|validity| Problem::OwnCertificateEnds { file: file(), validity }),
            };
            node.problems.set(Detector::RestCertificate, problem);
        }
    }

    fn load_if_changed(&self) -> Result<(), ServerFilesError> {
        let known = self.loaded.lock().stamps.clone();
        if stamps(self.files.paths()) != known {
            let fresh = Loaded::read(&self.files)?;
            *self.loaded.lock() = fresh;
            tracing::info!("loaded the certificates for REST again");
        }
        Ok(())
    }

    fn overdue(&self) -> Option<Validity> {
        let certificate = self.loaded.lock().certificate.clone()?;
        certificate.is_overdue(wall_clock()).then(|| Validity::Ends(certificate.last_day()))
    }
}
