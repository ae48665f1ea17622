//! What clients connect to: the proxy, PgBouncer, HAProxy's agent check, and the virtual address.
//!
//! All ports are opened before the node starts, so that a port that is in use prevents the start of
//! the agent.

use std::sync::Arc;
use std::time::Duration;

use howdah_proxy::Proxy;
use howdah_proxy::route::Topology;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::context::Context;
use crate::pgbouncer::PgBouncers;
use crate::{agent_check, proxy_control, vip};
use howdah_config::Config;

/// How long a stopping member waits for the sessions that its proxy forwards to other members.
const DRAIN_LIMIT: Duration = Duration::from_secs(10);

pub struct ClientAccess {
    proxy: Option<Arc<Proxy>>,
    agent_check: Option<TcpListener>,
}

impl ClientAccess {
    /// Opens the configured ports. The proxy's threads are started only if it has a port.
    pub async fn open(config: &Config) -> Result<Self, String> {
        let agent_check = match config.proxy.agent_check {
            None => None,
            Some(address) => {
                let bound = TcpListener::bind(address).await;
                let why =
                    |error| format!("cannot listen on {address} (proxy.agent_check): {error}");
                Some(bound.map_err(why)?)
            }
        };
        let proxy = match config.proxy.listen.is_empty() {
            true => None,
            false => {
                let proxy = Proxy::open(&config.proxy.options());
                Some(Arc::new(proxy.map_err(|why| why.to_string())?))
            }
        };
        Ok(Self { proxy, agent_check })
    }

    /// Starts the tasks that serve the ports, PgBouncer and the virtual address.
    pub fn begin(&mut self, context: &Arc<Context>) -> Vec<JoinHandle<()>> {
        let pgbouncers = PgBouncers::start(&context.config.pgbouncer);
        let agent_check = self.agent_check.take();
        let has_vip = context.config.vip.is_some();
        if self.proxy.is_none() && pgbouncers.is_none() && agent_check.is_none() && !has_vip {
            return Vec::new();
        }
        if let Some(proxy) = &self.proxy {
            context.metrics.set_proxy(proxy.clone());
        }
        let (topologies, topology) = watch::channel(Topology::default());
        let updates =
            proxy_control::run(context.clone(), self.proxy.clone(), pgbouncers, topologies);
        let mut tasks = vec![tokio::spawn(updates)];
        if has_vip {
            tasks.push(tokio::spawn(vip::run(context.clone(), topology.clone())));
        }
        if let Some(listener) = agent_check {
            tasks.push(tokio::spawn(agent_check::serve(listener, context.me.clone(), topology)));
        }
        tasks
    }

    /// Waits until the sessions that the proxy forwards to other members have ended, and resets
    /// those that remain after [`DRAIN_LIMIT`].
    pub async fn drain(&self) {
        if let Some(proxy) = &self.proxy {
            proxy.drain(DRAIN_LIMIT).await;
        }
    }
}
