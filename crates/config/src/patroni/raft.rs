//! Adds the section `raft`.

use std::net::SocketAddr;

use super::text_node;
use crate::check::network::{is_of_interface, resolve};
use crate::schema::addresses::{self, HostPort};
use crate::schema::value::{Node, Place, Value};
use crate::sources::shared::RAFT_PORT;

pub(super) const PASSWORD_FILE: &str = "/etc/howdah/raft.password";

fn with_port(host: &str) -> String {
    HostPort::parse(host)
        .unwrap_or_else(|| HostPort { host: host.to_owned(), port: RAFT_PORT })
        .to_string()
}

/// Which of the listed members is this one. `own` can be another name for it, or that of a load balancer.
fn position_of_own(own: Option<&str>, listed: &[String]) -> Option<usize> {
    let literal =
        listed.iter().position(|address| own.is_some_and(|own| addresses::is_same(own, address)));
    if literal.is_some() || listed.is_empty() {
        return literal;
    }
    let lookup = |text: &str| resolve(text).unwrap_or_default();
    let own = own.map(lookup).unwrap_or_default();
    let listed = listed.iter().map(|address| lookup(address)).collect::<Vec<_>>();
    let only = |is_it: &dyn Fn(&SocketAddr) -> bool| {
        let mut found = (0..listed.len()).filter(|nth| listed[*nth].iter().any(is_it));
        found.next().filter(|_| found.next().is_none())
    };
    only(&|address| own.contains(address))
        .or_else(|| only(&|address| !address.ip().is_loopback() && is_of_interface(address.ip())))
}

/// Adds the keys that are missing.
pub(super) fn add(root: &mut Node, partners: &[String]) {
    let host_in = |section| HostPort::parse(&root.at(&[section, "connect_address"])?.text()?);
    let derived =
        host_in("restapi").or_else(|| host_in("postgresql")).map(|at| with_port(&at.host));
    let own = root.at(&["raft", "self_addr"]).and_then(Node::text).or(derived);
    let mut partners: Vec<String> = partners.iter().map(|host| with_port(host)).collect();
    let own = position_of_own(own.as_deref(), &partners).map(|nth| partners.remove(nth)).or(own);
    let partners = Value::List(partners.iter().map(|address| text_node(address)).collect());
    let has_secret =
        [&["raft", "password"][..], &["tls"]].iter().any(|path| root.at(path).is_some());
    for (key, node) in [
        ("data_dir", Some(text_node("/var/lib/howdah/raft"))),
        ("self_addr", own.as_deref().map(text_node)),
        ("partner_addrs", Some(Node { place: Place::Whole, value: partners })),
        ("password_file", (!has_secret).then(|| text_node(PASSWORD_FILE))),
    ] {
        // Patroni's own Raft has another format, so its directory cannot be used.
        if let Some(node) = node.filter(|_| key == "data_dir" || root.at(&["raft", key]).is_none())
        {
            root.put(&["raft", key], node);
        }
    }
}
