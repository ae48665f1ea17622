//! The method `ClientRules`, from which each proxy learns this member's `pg_hba`.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;

use howdah_core::options::client_rules::ClientRules;
use howdah_node::NodeHandle;
use howdah_rpc::control::ClientRulesResponse;

use crate::rule_watch::WAIT_LIMIT;

pub(crate) async fn answer(
    node: &NodeHandle,
    known_version: u64,
    from: Option<SocketAddr>,
) -> ClientRulesResponse {
    let version = |rules: &Option<ClientRules>| {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        rules.as_ref().map_or(0, |rules| hasher.hash_one(rules))
    };
    let mut changes = node.statuses.client_rules.subscribe();
    let differ = async { changes.wait_for(|rules| version(rules) != known_version).await.is_ok() };
    let is_new = tokio::time::timeout(WAIT_LIMIT, differ).await == Ok(true);
    let rules = changes.borrow();
    ClientRulesResponse {
        version: if is_new { version(&rules) } else { known_version },
        member: node.me.0.clone(),
        json: match &*rules {
            Some(rules) if is_new => serde_json::json!(rules).to_string(),
            _ => String::new(),
        },
        caller: from.map(|from| from.ip().to_canonical().to_string()).unwrap_or_default(),
    }
}
