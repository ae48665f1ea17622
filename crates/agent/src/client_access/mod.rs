//! What clients connect to: the proxy, PgBouncer, HAProxy's agent check, and the virtual address.
//!
//! All ports are opened before the node starts, so that a port that is in use prevents the start of
//! the agent.

pub mod orphans;
pub mod proxy_access;
pub mod vip;

use std::sync::Arc;
use std::time::Duration;

use howdah_config::Config;
use howdah_core::status::Detector;
use howdah_proxy::Proxy;
use howdah_proxy::route::Topology;
use howdah_routing::pgbouncer::{Controller, PgBouncer, PgBouncers, version};
use howdah_routing::{agent_check, proxy_control};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::context::Context;

pub struct ClientAccess {
    proxy: Option<Arc<Proxy>>,
    agent_check: Option<Arc<TcpListener>>,
    pgbouncers: Option<PgBouncers>,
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
                Some(Arc::new(bound.map_err(why)?))
            }
        };
        let proxy = match config.proxy.listen.is_empty() {
            true => None,
            false => {
                let proxy = Proxy::open(&config.proxy.options());
                Some(Arc::new(proxy.map_err(|why| why.to_string())?))
            }
        };
        Ok(Self { proxy, agent_check, pgbouncers: None })
    }

    /// Starts the tasks that serve the ports, PgBouncer and the virtual address.
    pub fn begin(&mut self, context: &Arc<Context>) {
        let node = &context.node;
        let tasks = &context.node.tasks;
        let pgbouncers =
            PgBouncers::start(&node.config.pgbouncer, Controller::Agent, |pgbouncer| {
                tasks.spawn(&format!("PgBouncer {}", pgbouncer.address), pgbouncer, PgBouncer::run);
            });
        if pgbouncers.is_some() {
            tasks.spawn("PgBouncer's version", node.clone(), |node| async move {
                let report = |problem| node.problems.set(Detector::PgBouncerVersion, problem);
                version::watch(&node.config.pgbouncer, report).await;
            });
        }
        self.pgbouncers.clone_from(&pgbouncers);
        let input = (context.clone(), self.proxy.clone());
        tasks.spawn("proxy access", input, |(context, proxy)| proxy_access::run(context, proxy));
        let agent_check = self.agent_check.clone();
        let has_vip = node.config.vip.is_some();
        if self.proxy.is_none() && pgbouncers.is_none() && agent_check.is_none() && !has_vip {
            return;
        }
        if let Some(proxy) = &self.proxy {
            context.metrics.set_proxy(proxy.clone());
            let input = (context.clone(), proxy.clone());
            tasks.spawn("pg_hba of the other members", input, |(context, proxy)| {
                proxy_access::follow_other_members(context, proxy)
            });
        }
        let (topologies, topology) = watch::channel(Topology::default());
        let input = (node.clone(), self.proxy.clone(), pgbouncers, topologies);
        tasks.spawn("proxy control", input, |(node, proxy, pgbouncers, topologies)| {
            proxy_control::run(node, proxy, pgbouncers, topologies)
        });
        if has_vip {
            let input = (context.clone(), topology.clone());
            tasks
                .spawn("virtual address", input, |(context, topology)| vip::run(context, topology));
        }
        if let Some(listener) = agent_check {
            let input = (listener, node.me.clone(), topology);
            tasks.spawn("agent check", input, |(listener, me, topology)| {
                agent_check::serve(listener, me, topology)
            });
        }
    }

    /// Resumes PgBouncer. Then waits until the sessions that the proxy forwards to other members
    /// have ended, and resets those that remain after `limit`.
    pub async fn drain(&self, limit: Duration) {
        if let Some(pgbouncers) = &self.pgbouncers {
            pgbouncers.release().await;
        }
        if let Some(proxy) = &self.proxy {
            proxy.drain(limit).await;
        }
    }
}
