//! Lets PostgreSQL load the user's files for TLS again when they have changed, and checks the certificate that it then presents.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::PathBuf;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_core::status::problem::Validity;
use howdah_core::text::Diagnostic;
use howdah_pgdata::session::{Session, TLS_REQUEST};
use howdah_pki::certificate_info::{CertificateInfo, in_file, wall_clock};
use howdah_pki::files::{Stamps, stamps};

use crate::check_results::TlsFiles;
use crate::error::RequestError;
use crate::local::LocalPostgres;

const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);
/// The last three are Howdah's while PostgreSQL presents the member's certificate.
const FILES: &str = "SELECT setting FROM pg_settings, unnest(ARRAY['ssl_crl_file', 'ssl_crl_dir', 'ssl_dh_params_file', \
    'ssl_ca_file', 'ssl_key_file', 'ssl_cert_file']) WITH ORDINALITY w (wanted, nth) \
    WHERE name = wanted AND current_setting('ssl') = 'on' ORDER BY nth";

pub(super) async fn in_force(
    postgres: &LocalPostgres,
    session: &Session,
) -> Result<TlsFiles, RequestError> {
    let rows = session.query(FILES, &[]).await?;
    let mut names: Vec<String> = rows.iter().filter_map(|row| row.try_get(0).ok()).collect();
    let path = |name: &String| postgres.data_dir().join(name);
    let mut certificate = names.last().map(path);
    let mut client_ca = None;
    if postgres.configuration.uses_member_certificate() {
        names.truncate(names.len().saturating_sub(3));
        (certificate, client_ca) = (None, postgres.configuration.client_ca());
    }
    let all = names.iter().filter(|name| !name.is_empty()).map(path).chain(client_ca).collect();
    Ok(TlsFiles { all, certificate })
}

#[derive(Default)]
pub(super) struct TlsWatch {
    /// The files at the last check.
    seen: Stamps,
    /// The files at the last reload.
    loaded: Stamps,
    /// A postmaster, the certificate that it presents, and why that is not the one in the file.
    presented: Option<(i32, CertificateInfo, Option<String>)>,
}

impl TlsWatch {
    pub async fn check(&mut self, postgres: &LocalPostgres) -> Result<(), RequestError> {
        let TlsFiles { all, certificate } = postgres.checks.tls_files.borrow().clone();
        let now = if all.is_empty() {
            Stamps::new()
        } else {
            howdah_os::spawn_blocking(move || stamps(&all)).await?
        };
        // A program that renews a certificate replaces one file after the other.
        if std::mem::replace(&mut self.seen, now) != self.seen {
            return Ok(());
        }
        if self.loaded != self.seen {
            postgres.configuration.reload_files_of_user().await?;
            tracing::info!("PostgreSQL reads its files for TLS again");
            (self.loaded, self.presented) = (self.seen.clone(), None);
            return Ok(());
        }
        let problem = match certificate {
            Some(file) => self.problem_of(postgres, file).await?,
            None => None,
        };
        postgres.context.problems.set(Detector::ServerCertificate, problem);
        Ok(())
    }

    async fn problem_of(
        &mut self,
        postgres: &LocalPostgres,
        path: PathBuf,
    ) -> Result<Option<Problem>, RequestError> {
        let postmaster = postgres.server.postmaster().await?;
        let file = path.display().to_string();
        let is_settled =
            |(pid, _, cause): &(i32, _, Option<String>)| *pid == postmaster && cause.is_none();
        let (_, presented, cause) = match self.presented.take().filter(is_settled) {
            Some(known) => self.presented.insert(known),
            None => {
                let listen = postgres.context.config.postgresql.listen_hosts.join(",");
                let port = postgres.context.config.postgresql.port;
                let asking = move || {
                    presented(&listen, port)
                        .map(|certificate| (difference(&certificate, &path), certificate))
                };
                let answer = howdah_os::spawn_blocking(asking).await?;
                let (cause, presented) =
                    answer.map_err(|why| RequestError::Unknown(why.to_string()))?;
                self.presented.insert((postmaster, presented, cause))
            }
        };
        if let Some(cause) = cause {
            let cause = format!("{cause}; the one in use expires on {}", presented.last_day());
            return Ok(Some(Problem::OwnCertificateNotLoaded { file, cause: Diagnostic(cause) }));
        }
        let validity = Validity::Ends(presented.last_day());
        Ok(presented
            .is_overdue(wall_clock())
            .then_some(Problem::OwnCertificateEnds { file, validity }))
    }
}

/// `None` if the file begins with this certificate.
fn difference(presented: &CertificateInfo, file: &std::path::Path) -> Option<String> {
    match in_file(file) {
        Ok(all) if all.first() == Some(presented) => None,
        Ok(_) => Some("PostgreSQL has refused it, and its log says why".to_owned()),
        Err(why) => Some(why.to_string()),
    }
}

/// The certificate that a client gets. PostgreSQL offers no TLS on its Unix socket.
fn presented(listen: &str, port: u16) -> io::Result<CertificateInfo> {
    let host = match listen.split(',').next().unwrap_or_default().trim() {
        "*" | "0.0.0.0" => "127.0.0.1",
        "::" => "::1",
        host => host,
    };
    let address = (host, port).to_socket_addrs()?.min_by_key(std::net::SocketAddr::is_ipv6);
    let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let mut stream = TcpStream::connect_timeout(&address, HANDSHAKE_LIMIT)?;
    stream.set_read_timeout(Some(HANDSHAKE_LIMIT))?;
    stream.write_all(&TLS_REQUEST)?;
    let mut answer = [0];
    stream.read_exact(&mut answer)?;
    if answer != *b"S" {
        return Err(io::Error::other("the server offers no TLS"));
    }
    howdah_pki::unverified::presented_certificate(&mut stream, address.ip())
}
