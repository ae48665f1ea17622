//! The parts of a member's file for `howdah init --standby-of`.

use howdah_config::HostPort;

use super::{host_of, usage};
use crate::args::InitArgs;
use crate::failure::Failure;
use crate::member_file::quoted;

const PASSWORD: &str = "PGPASSWORD";

pub(super) struct Source {
    /// A line of the section `postgresql`.
    pub authentication: String,
    /// Lines of the section `bootstrap.dcs`.
    pub settings: String,
}

/// The warning for a standby cluster without a slot.
pub(super) fn without_slot(args: &InitArgs) -> Option<String> {
    let text = "if the source removes WAL during a break of the link, all data is copied again; --standby-slot NAME makes \
                the source keep its WAL";
    (args.standby_user.is_some() && args.standby_slot.is_none()).then(|| text.to_owned())
}

/// `None` without `--standby-of`.
pub(super) fn of(args: &InitArgs) -> Result<Option<Source>, Failure> {
    let Some(user) = &args.standby_user else { return Ok(None) };
    let password = std::env::var(PASSWORD).ok().filter(|password| !password.is_empty());
    let password = password
        .ok_or_else(|| usage(format!("set the variable {PASSWORD} to the password of {user}")))?;
    let mut hosts = Vec::new();
    let mut ports = Vec::new();
    for text in &args.standby_of {
        let (host, port) = match (host_of(text), HostPort::parse(text)) {
            (Err(_), Some(HostPort { host, port })) => (host, port),
            (host, _) => (host?, 5432),
        };
        hosts.push(host);
        ports.push(port.to_string());
    }
    let user = quoted(user);
    let password = quoted(password);
    let slot = args
        .standby_slot
        .as_ref()
        .map(|name| format!(", primary_slot_name: {}", quoted(name)))
        .unwrap_or_default();
    Ok(Some(Source {
        authentication: format!(
            "  authentication: {{ replication: {{ username: {user}, password: {password} }} }}\n"
        ),
        settings: format!(
            "    # Remove this after `howdah promote`; see docs/standby-clusters.md.\n    standby_cluster: {{ host: {}, port: {}{slot} }}\n",
            quoted(hosts.join(",")),
            quoted(ports.join(","))
        ),
    }))
}
