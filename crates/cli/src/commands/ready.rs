//! `howdah ready`: the health check of a container. Docker knows only the exit codes 0 and 1, so a member that does not
//! answer is not ready, rather than an error.

use std::net::SocketAddr;
use std::time::Duration;

use howdah_config::Config;
use howdah_rpc::access::Access;
use howdah_rpc::channel::SOCKET_PREFIX;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

use crate::args::{Global, duration};
use crate::client::{self, Endpoints};
use crate::failure::{DONE, Failure, REFUSED};
use crate::output;
use crate::own_files::config_file;

const PAUSE: Duration = Duration::from_millis(250);
const HTTP_LIMIT: Duration = Duration::from_secs(3);
const MAX_RESPONSE_BYTES: u64 = 4096;

#[derive(Debug, clap::Args)]
pub struct ReadyArgs {
    /// Wait up to this many seconds until it is ready
    #[arg(long, value_name = "SECONDS", value_parser = duration, default_value = "0")]
    pub wait: Duration,
}

/// The output for programs, which is also the document of `GET /ready`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadyView {
    pub ready: bool,
    pub not_ready_because: Option<String>,
}

pub(super) async fn run(global: &Global, args: &ReadyArgs) -> Result<u8, Failure> {
    let began = Instant::now();
    let mut why_not = ask(global).await?;
    while why_not.is_some() && began.elapsed() < args.wait {
        sleep(PAUSE).await;
        why_not = ask(global).await?;
    }
    let text = why_not.as_ref().map_or("ready\n".to_owned(), |why| format!("not ready: {why}\n"));
    let view = ReadyView { ready: why_not.is_none(), not_ready_because: why_not };
    output::print(&output::render(global.output, &view, || text)?)?;
    Ok(if view.ready { DONE } else { REFUSED })
}

/// Returns why the member or the proxy is not ready.
async fn ask(global: &Global) -> Result<Option<String>, Failure> {
    if global.endpoint.is_some() {
        let all = client::endpoints(global)?;
        for address in &all.addresses {
            if let Some(why) =
                ask_member(&Endpoints { addresses: vec![address.clone()], ..all.clone() }).await
            {
                return Ok(Some(format!("{address}: {why}")));
            }
        }
        return Ok(None);
    }
    let socket = Config::load(&config_file(global)).map(|(config, _)| config.control_socket());
    match (socket, crate::proxy_machine::load(global)) {
        (Ok(socket), proxy) if socket.exists() || proxy.is_err() => {
            let address = format!("{SOCKET_PREFIX}{}", socket.display());
            Ok(ask_member(&Endpoints::new(vec![address], Access::Insecure)).await)
        }
        (Err(why), Err(_)) => Err(Failure::Usage(why.to_string())),
        (_, proxy) => {
            let mut address = proxy?.0.rest_listen;
            // A container can have IPv6 without its loopback address.
            if address.ip().is_unspecified() {
                address.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
            }
            let view = timeout(HTTP_LIMIT, get_ready(address)).await.ok().flatten();
            Ok(view.map_or(Some(format!("Howdah does not answer at {address}")), |ready| {
                ready.not_ready_because
            }))
        }
    }
}

pub(super) async fn ask_member(endpoint: &Endpoints) -> Option<String> {
    let status = match client::reach(endpoint).await {
        Ok(reached) => reached.status,
        Err(why) => return Some(why.to_string()),
    };
    let Some(own) = status.any_member(status.answered_by.as_str()) else {
        return Some(status.reason.to_string());
    };
    let why = own
        .not_ready
        .as_ref()
        .map_or("it does not report its readiness".to_owned(), ToString::to_string);
    (!own.is_ready).then(|| format!("{why} ({})", status.reason))
}

async fn get_ready(address: SocketAddr) -> Option<ReadyView> {
    let mut stream = tokio::net::TcpStream::connect(address).await.ok()?;
    let mut text = String::new();
    stream.write_all(b"GET /ready HTTP/1.0\r\nHost: localhost\r\n\r\n").await.ok()?;
    stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut text).await.ok()?;
    let view: ReadyView = serde_json::from_str(text.split_once("\r\n\r\n")?.1).ok()?;
    (view.ready == view.not_ready_because.is_none()).then_some(view)
}
