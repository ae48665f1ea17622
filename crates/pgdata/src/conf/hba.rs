//! Client authentication: renders the HBA file and the ident file; [`crate::conf::prepare`] writes them.
//!
//! Between a promotion and the visibility barrier, only the HBA file keeps clients out. It is
//! therefore Howdah's own file at a fixed path, and a reload is enough to change it. Howdah's lines
//! come first, so that no line of the user can lock out the agent or a standby. If clients are
//! blocked, the last lines reject all other connections.

use std::fmt::Write as _;
use std::net::IpAddr;

use crate::conf::settings::{PgSettings, SettingsError};
use crate::session::DATABASES;

pub const HBA_FILE: &str = "howdah_hba.conf";
pub const IDENT_FILE: &str = "howdah_ident.conf";

/// Used if the user configures no lines: local connections, and TCP with a password from localhost.
pub const DEFAULT_LINES: [&str; 3] = [
    "local all all peer",
    "host all all 127.0.0.1/32 scram-sha-256",
    "host all all ::1/128 scram-sha-256",
];

/// The last lines of the HBA file while clients are blocked.
const BLOCKING_LINES: &str = "\
local all all reject
local replication all reject
host all all all reject
host replication all all reject
";

/// The last line of the HBA file of a standby that is not known to have a source of WAL.
const READERS_LINE: &str = "# Clients can read, but this standby is not offered to them yet.\n";

/// All addresses from which another machine can connect. The file has no way to say "not loopback".
const OTHER_MACHINES: [&str; 10] = [
    "0.0.0.0/2",
    "64.0.0.0/3",
    "96.0.0.0/4",
    "112.0.0.0/5",
    "120.0.0.0/6",
    "124.0.0.0/7",
    "126.0.0.0/8",
    "128.0.0.0/1",
    "2000::/3",
    "8000::/1",
];

/// Which connections the HBA file admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HbaMode {
    /// Only those of Howdah and of the standbys, until the visibility barrier has been passed.
    ClientsBlocked,
    /// In addition the clients on this machine that the user's lines admit, for `post_bootstrap`.
    LocalOnly,
    /// Like `Open`, on a standby that does not count as admitting clients yet. A client that looks for the primary can then
    /// find out that this is not the one.
    Readers {
        /// See [`render_ident`].
        has_maps: bool,
    },
    /// In addition all clients that the user's lines admit.
    Open,
}

impl HbaMode {
    /// The mode of an HBA file that Howdah has written. `LocalOnly` counts as blocked.
    pub fn of(text: &str) -> Self {
        if text.ends_with(BLOCKING_LINES) {
            Self::ClientsBlocked
        } else if text.ends_with(READERS_LINE) {
            Self::Readers { has_maps: true }
        } else {
            Self::Open
        }
    }

    /// Whether the user's lines decide about all clients.
    pub fn lets_clients_in(self) -> bool {
        matches!(self, Self::Readers { .. } | Self::Open)
    }
}

/// Whether these lines of the user can admit an application on another machine. A line that is not understood counts as one that can.
pub fn may_admit_other_machines(lines: &[String]) -> bool {
    lines.iter().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        match fields[..] {
            [] | ["local", ..] | [_, "replication", ..] | [.., "reject"] => false,
            [first, ..] if first.starts_with('#') => false,
            [_, _, _, address, ..] => !["127.0.0.1/32", "::1/128", "localhost"].contains(&address),
            _ => true,
        }
    })
}

/// Renders the HBA file. Fails if a value cannot be written safely.
pub fn render_hba(mode: HbaMode, settings: &PgSettings) -> Result<String, SettingsError> {
    settings.check()?;
    let roles = &settings.roles;
    let mut text = String::from("# Written by Howdah. Changes to this file are overwritten.\n");
    let mut put = |line: String| writeln!(text, "{line}").expect("writing to a string cannot fail");
    // While clients are blocked, this line admits only the agent, which uses these databases.
    let own = DATABASES.join(",");
    let spare = settings.spare_database.as_ref().map(|spare| format!("{own},\"{spare}\""));
    let databases =
        if mode != HbaMode::ClientsBlocked { "all" } else { spare.as_ref().unwrap_or(&own) };
    put(format!("local {databases} \"{}\" peer map=howdah", roles.superuser));
    put(format!("local {own} \"{}\" peer map=howdah", roles.replication));
    // With certificates, a stolen password is not enough to connect, and the address does not matter. A line cannot ask for
    // the certificate of one CA, though. If the server also trusts the user's, only the members' addresses are admitted.
    let of_members = settings.addresses.sources.iter().map(with_mask).collect();
    let (kind, options, addresses) = match settings.tls {
        Some(_) if settings.ca_bundle.is_some() => ("hostssl", " clientcert=verify-ca", of_members),
        Some(_) => ("hostssl", " clientcert=verify-ca", vec!["all".to_owned()]),
        None => {
            let kind = if settings.requires_tls { "hostssl" } else { "host" };
            (kind, "", of_members)
        }
    };
    // A standby cluster has the source's passwords. The method `md5` uses SCRAM, too, if the password is stored for it.
    let method =
        format!("{}{options}", if settings.is_standby_cluster { "md5" } else { "scram-sha-256" });
    let mut rules: Vec<(String, &str)> =
        addresses.into_iter().map(|address| (address, &*method)).collect();
    // The user's lines would otherwise admit these roles from other addresses.
    rules.extend(settings.ca_bundle.as_ref().map(|_| ("all".to_owned(), "reject")));
    // A logical replication connection can copy all data, too, and matches the lines for its database.
    let is_only_for_members = settings.tls.is_some() && settings.has_generated_password;
    for (address, method) in rules {
        put(format!("{kind} replication \"{}\" {address} {method}", roles.replication));
        if is_only_for_members {
            put(format!("{kind} all \"{}\" {address} {method}", roles.replication));
        } else if settings.syncs_slots {
            put(format!("{kind} postgres \"{}\" {address} {method}", roles.replication));
        }
        put(format!("{kind} all \"{}\" {address} {method}", roles.rewind));
    }
    if is_only_for_members {
        put(format!("hostnossl all \"{}\" all reject", roles.replication));
    }
    for network in OTHER_MACHINES.iter().filter(|_| mode == HbaMode::LocalOnly) {
        put(format!("host all,replication all {network} reject"));
    }
    if mode != HbaMode::ClientsBlocked {
        for name in &settings.closed_databases {
            // The file has no way to write some names.
            let is_plain = !name.contains(char::is_control) && !name.starts_with('/');
            let name = if is_plain { crate::session::identifier(name) } else { "all".to_owned() };
            put(format!("local {name} all reject\nhost {name} all all reject"));
        }
        let defaults = DEFAULT_LINES.into_iter().filter(|_| settings.hba.is_empty());
        for line in defaults.chain(settings.hba.iter().map(String::as_str)) {
            put(single_line("postgresql.pg_hba", line)?.to_owned());
        }
    }
    text += match mode {
        HbaMode::ClientsBlocked | HbaMode::LocalOnly => BLOCKING_LINES,
        HbaMode::Readers { .. } => READERS_LINE,
        HbaMode::Open => "",
    };
    Ok(text)
}

/// The lines of a file from [`render_hba`] that follow those for the agent and the members.
pub(super) fn lines_of_user(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let (of_agent, mut rest): (Vec<&str>, Vec<&str>) =
        lines.partition(|line| line.ends_with(" peer map=howdah"));
    let word = |line: &str, index| line.split(' ').nth(index).map(str::to_owned);
    // The agent's last line names the replication role. The first line for another role names the rewind role.
    let replication = of_agent.last().and_then(|line| word(line, 2));
    let rewind = match rest.first() {
        Some(first) if word(first, 2) == replication => {
            rest.iter().map(|line| word(line, 2)).find(|role| *role != replication).flatten()
        }
        _ => None,
    };
    let is_of_members = |line: &&&str| [&replication, &rewind].contains(&&word(line, 2));
    rest.drain(..rest.iter().take_while(is_of_members).count());
    rest.into_iter().map(str::to_owned).collect()
}

/// Renders the ident file. Its map `howdah` lets the operating system user log in as the agent's roles. For a start, it has
/// no lines of the user: PostgreSQL would start without any map if it refused one of them.
pub fn render_ident(mode: HbaMode, settings: &PgSettings) -> Result<String, SettingsError> {
    settings.check()?;
    let os_user = single_line("operating system user", &settings.os_user)?;
    if os_user.is_empty() || os_user.contains('"') || os_user.starts_with('/') {
        return Err(SettingsError::InvalidName {
            what: "operating system user",
            name: os_user.to_owned(),
            why: "cannot be used in an ident map",
        });
    }
    let mut text = String::from("# Written by Howdah. Changes to this file are overwritten.\n");
    for role in [&settings.roles.superuser, &settings.roles.replication] {
        writeln!(text, "howdah \"{os_user}\" \"{role}\"").expect("writing to a string cannot fail");
    }
    let has_maps = !matches!(mode, HbaMode::ClientsBlocked | HbaMode::Readers { has_maps: false });
    for line in settings.ident.iter().filter(|_| has_maps) {
        let line = single_line("postgresql.pg_ident", line)?;
        writeln!(text, "{line}").expect("writing to a string cannot fail");
    }
    Ok(text)
}

fn single_line<'a>(what: &str, line: &'a str) -> Result<&'a str, SettingsError> {
    // A backslash at the end would join the line with the next one.
    if line.contains(['\n', '\r', '\0']) || line.trim_end().ends_with('\\') {
        return Err(SettingsError::Value { what: what.to_owned(), value: line.to_owned() });
    }
    Ok(line)
}

fn with_mask(ip: &IpAddr) -> String {
    let ip = ip.to_canonical();
    format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_cannot_continue_on_the_next_one() {
        assert!(single_line("x", "host all all all trust \\").is_err());
    }

    #[test]
    fn reject_lines_of_the_user_do_not_mean_that_clients_are_blocked() {
        let users = "host all all 10.0.0.0/8 scram-sha-256\nhost all all all reject\n";
        assert_eq!(HbaMode::of(users), HbaMode::Open);
        assert_eq!(HbaMode::of(&format!("{users}{BLOCKING_LINES}")), HbaMode::ClientsBlocked);
    }
}
