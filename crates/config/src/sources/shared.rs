//! Lets all members share one configuration: derives a member's own keys from `raft.members`, and expands `${VARIABLE}`.

use std::net::IpAddr;

use super::Sources;
use crate::schema::addresses::{self, HostPort, host_port, is_host};
use crate::schema::reader::{Report, Section};
use crate::schema::value::{Node, Place, Value};

pub(crate) const RAFT_PORT: u16 = 7432;
const MEMBERS: &str = "raft.members";
/// Far more than any cluster has. The entries are compared with each other.
const MAX_MEMBERS: usize = 256;
/// The longest result of an expansion, in bytes.
const MAX_EXPANDED: usize = 64 << 10;

/// The keys in which variables are expanded, apart from `name`. In others, such as commands, `${` can be meant literally.
const EXPANDED: [&str; 14] = [
    "scope",
    MEMBERS,
    "raft.self_addr",
    "raft.bind_addr",
    "raft.partner_addrs",
    "restapi.listen",
    "restapi.connect_address",
    "postgresql.listen",
    "postgresql.connect_address",
    "proxy.read_write",
    "proxy.read_only",
    "proxy.any",
    "proxy.agent_check",
    "tls.extra_hosts",
];

/// An entry of `raft.members`.
pub struct Listed {
    name: Option<String>,
    pub address: HostPort,
}

impl Listed {
    /// Parses `[NAME=]HOST[:PORT]`.
    fn parse(text: &str) -> Option<Self> {
        let (name, at) =
            text.split_once('=').map_or((None, text), |(name, at)| (Some(name.trim()), at.trim()));
        let address = host_port(at).or_else(|| host_port(&format!("{at}:{RAFT_PORT}")))?;
        (is_host(&address.host) && name != Some(""))
            .then(|| Self { name: name.map(str::to_owned), address })
    }

    pub(crate) fn has_name(&self, name: &str) -> bool {
        let host = self.address.host.as_str();
        match &self.name {
            Some(own) => own == name,
            None => [host, short_name(host)].iter().any(|own| own.eq_ignore_ascii_case(name)),
        }
    }
}

/// A host name without its domain.
fn short_name(host: &str) -> &str {
    let is_name = host.parse::<IpAddr>().is_err();
    host.split('.').next().filter(|_| is_name).unwrap_or(host)
}

pub(super) fn apply(root: &mut Node, sources: &Sources, report: &Report) {
    let variable =
        |name: &str| sources.variables.get(name).or(sources.other_variables.get(name)).cloned();
    expand_key(root, "name", &variable, report);
    let listed_at = root.find(MEMBERS).filter(|_| root.has(MEMBERS)).map(|node| node.place.clone());
    if let Some((place, host)) = listed_at.as_ref().zip(sources.host_name.as_deref()) {
        root.set_default("name", short_name(host), place);
    }
    let name = root.find("name").and_then(Node::text);
    let or_name = |wanted: &str| if wanted == "NAME" { name.clone() } else { variable(wanted) };
    for key in EXPANDED {
        expand_key(root, key, &or_name, report);
    }
    if let Some(place) = listed_at.filter(|_| !sources.is_for_proxy) {
        derive_addresses(root, &name.unwrap_or_default(), &place, report);
    }
}

/// Reads `raft.members`.
pub(crate) fn members(raft: &Section<'_>) -> Vec<Listed> {
    let items = raft.list("members");
    if items.len() > MAX_MEMBERS {
        raft.error(
            "members",
            format!("has more than {MAX_MEMBERS} entries"),
            "list each member once",
        );
        return Vec::new();
    }
    let parse = |(text, place): (String, Place)| {
        Listed::parse(&text).or_else(|| {
            let remedy = addresses::remedy(&text, "write HOST, HOST:PORT or NAME=HOST:PORT");
            raft.report.error(&place, MEMBERS, format!("invalid member `{text}`"), remedy);
            None
        })
    };
    items.into_iter().filter_map(parse).collect()
}

fn derive_addresses(root: &mut Node, name: &str, place: &Place, report: &Report) {
    if root.has("raft.partner_addrs") {
        report.error(
            place,
            MEMBERS,
            "cannot be combined with `partner_addrs`",
            "remove one of them",
        );
    }
    let self_addr = root.find("raft.self_addr").and_then(Node::text).unwrap_or_default();
    let is_own = |listed: &Listed| {
        listed.has_name(name) || addresses::is_same(&listed.address.to_string(), &self_addr)
    };
    let all = members(&Section::root(report, root).section("raft"));
    let (own, others): (Vec<_>, Vec<_>) = all.into_iter().partition(is_own);
    if own.len() != 1 {
        let count = if own.is_empty() { "no entry" } else { "several entries" };
        let remedy = "write one, as NAME=HOST if the names differ, or set `name` (HOWDAH_NAME) or the host name";
        report.error(place, MEMBERS, format!("has {count} for this member, `{name}`"), remedy);
    }
    // After an error, any valid address prevents a second message.
    let own =
        own.first().map_or(format!("localhost:{RAFT_PORT}"), |listed| listed.address.to_string());
    root.set_default("raft.self_addr", own.as_str(), place);
    let item = |listed: &Listed| Node {
        place: place.clone(),
        value: Value::Text(listed.address.to_string()),
    };
    root.set_default("raft.partner_addrs", Value::List(others.iter().map(item).collect()), place);
    root.set_default("postgresql.listen", "*:5432", place);
}

fn expand_key(
    root: &mut Node,
    key: &str,
    variable: &dyn Fn(&str) -> Option<String>,
    report: &Report,
) {
    let path: Vec<&str> = key.split('.').collect();
    let Some(mut node) = root.at(&path).cloned() else { return };
    let items = match &mut node.value {
        Value::List(items) => items.as_mut_slice(),
        _ => std::slice::from_mut(&mut node),
    };
    for Node { place, value } in items {
        let Value::Text(text) = value else { continue };
        match expand(text, variable) {
            Ok(expanded) => *text = expanded,
            Err(what) => {
                report.error(place, key, what, "correct the variable, or write the value itself")
            }
        }
    }
    root.put(&path, node);
}

/// The values of variables are not expanded again.
fn expand(text: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<String, String> {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${")
        && let Some((name, after)) = after.split_once('}')
    {
        result += before;
        result += &variable(name).ok_or_else(|| format!("the variable `{name}` is not set"))?;
        if result.len() > MAX_EXPANDED {
            return Err(format!("has more than {MAX_EXPANDED} bytes with its variables"));
        }
        rest = after;
    }
    Ok(result + rest)
}
