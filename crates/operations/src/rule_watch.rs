//! Gives a proxy the lines of `pg_hba` of each server, which can differ between the members.

use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::options::client_rules::ClientRules;
use howdah_proxy::{Proxy, ServerRules};
use howdah_rpc::access::Access;
use howdah_rpc::channel;
use howdah_rpc::control::control_client::ControlClient;
use howdah_rpc::control::{ClientRulesRequest, ClientRulesResponse};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tonic::Code;
use tonic::transport::Channel;

/// A member answers after this time if its lines have not changed.
pub const WAIT_LIMIT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that has vanished is noticed after this time. Its successor at the same address may have other lines.
const SILENCE_LIMIT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// One task for each member that is asked. Dropping this ends them.
pub struct RuleWatch {
    proxy: Arc<Proxy>,
    access: Access,
    tasks: JoinSet<()>,
    asked: BTreeMap<String, AbortHandle>,
}

impl RuleWatch {
    pub fn new(proxy: Arc<Proxy>, access: Access) -> Self {
        Self { proxy, access, tasks: JoinSet::new(), asked: BTreeMap::new() }
    }

    /// From now on, asks the members at these gRPC addresses.
    pub fn ask(&mut self, addresses: &[String]) {
        let ended = self.asked.extract_if(.., |address, _| !addresses.contains(address));
        ended.for_each(|(_, task)| task.abort());
        while self.tasks.try_join_next().is_some() {}
        for address in addresses {
            if self.asked.contains_key(address) {
                continue;
            }
            match channel::with_silence_limit(address, CONNECT_TIMEOUT, SILENCE_LIMIT, &self.access)
            {
                Ok(channel) => {
                    let task = follow(ControlClient::new(channel), self.proxy.clone());
                    self.asked.insert(address.clone(), self.tasks.spawn(task));
                }
                Err(why) => tracing::warn!("{why}"),
            }
        }
    }
}

/// Asks one member, and never returns.
pub async fn follow(mut client: ControlClient<Channel>, proxy: Arc<Proxy>) {
    let mut known_version = 0;
    loop {
        let call = client.client_rules(ClientRulesRequest { known_version });
        match timeout(WAIT_LIMIT + SILENCE_LIMIT, call).await {
            Ok(Ok(answer)) => {
                known_version = answer.get_ref().version;
                take_in(answer.into_inner(), &proxy);
                continue;
            }
            // A member of 0.6.0 lacks the method, and tells a viewer that it needs the role admin. Its own proxy admits all
            // clients, too. The lines of any newer member still count.
            Ok(Err(status))
                if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) =>
            {
                proxy.set_rules(MemberName::default(), ServerRules::default());
            }
            Ok(Err(status)) => tracing::debug!(%status, "cannot get the lines of pg_hba"),
            Err(_) => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn take_in(answer: ClientRulesResponse, proxy: &Proxy) {
    if answer.json.is_empty() {
        return;
    }
    let member = MemberName(answer.member);
    match serde_json::from_str::<ClientRules>(&answer.json) {
        Ok(rules) => {
            // Only an address of this machine can be bound.
            let is_translated =
                |ip: &IpAddr| !ip.is_loopback() && UdpSocket::bind((*ip, 0)).is_err();
            let translated = answer.caller.parse().ok().filter(is_translated);
            proxy.set_rules(member, ServerRules::new(rules, translated));
        }
        Err(why) => {
            tracing::warn!(%member, %why, "cannot read the lines of pg_hba; upgrade this proxy")
        }
    }
}
