//! `howdah proxy`: runs only the proxy.

mod install;
pub(super) mod members;

use std::time::Duration;

use howdah_config::{SeparateProxyConfig, Warning};
use howdah_pki::Role;
use tokio::signal::unix::{SignalKind, signal};

use super::agent::{AgentArgs, log_to_stderr};
use super::run::warn;
use crate::args::Global;
use crate::failure::{DONE, Failure};
use crate::proxy_machine::{EXPIRED, access, has_expired, load_for};
use crate::wait::{Seen, until};

const SECRET_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub struct ProxyArgs {
    /// Pause the PgBouncer in front of this proxy during planned maintenance: the directory of its socket, or its host, and its port
    #[arg(long, value_name = "ADDRESS", value_parser = pgbouncer_address)]
    pgbouncer: Option<String>,
    /// Set up the proxy as a service on an application's machine, through ssh, and print the connection string; without HOST, on this machine
    #[arg(long, value_name = "NAME[=[USER@]HOST]", conflicts_with = "pgbouncer")]
    install: Option<String>,
    #[command(flatten)]
    agent: AgentArgs,
}

fn pgbouncer_address(text: &str) -> Result<String, &'static str> {
    howdah_config::parse_pgbouncer_address(text)
        .map(|_| text.to_owned())
        .ok_or("write HOST:PORT, or for example /var/run/postgresql:6432")
}

pub(super) async fn run(global: &Global, args: &ProxyArgs) -> Result<u8, Failure> {
    if let Some(machine) = &args.install {
        return install::run(global, machine).await;
    }
    let listen = |kind| signal(kind).map_err(Failure::io("cannot handle signals"));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let (config, warnings) = load_with_secret(global, args.pgbouncer.as_deref()).await?;
    warn(&warnings);
    let access = (!has_expired(&config)).then(|| access(&config, Role::Viewer)).transpose()?;
    let log = log_to_stderr(args.agent.log_format, &config.log)?;
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    let result = match access {
        Some(access) => howdah_separate_proxy::run(&config, access, stop).await,
        None => {
            let reason = format!(
                "{EXPIRED}; run `howdah proxy --install` again, or replace it and restart the proxy"
            );
            howdah_separate_proxy::refuse(&config, &reason, stop).await
        }
    };
    log.finish();
    result.map(|()| DONE).map_err(|why| Failure::Error(why.to_string()))
}

/// Only members generate the shared secret, because only they know whether the cluster has had another one.
async fn load_with_secret(
    global: &Global,
    pgbouncer: Option<&str>,
) -> Result<(SeparateProxyConfig, Vec<Warning>), Failure> {
    until(SECRET_LIMIT, async || {
let loaded = load_for(global, pgbouncer)?;
let Some(file) = loaded.0.missing_secrets.first() else { return Ok(Seen::Done(loaded)) };
Ok(Seen::Stuck(Failure::Usage(format!(
            "no member has generated {}; start the members, or set HOWDAH_RAFT_PASSWORD to their secret",
file.display() )))) }).await
}
