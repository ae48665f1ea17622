//! The configuration file of each member of a new cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use howdah_config::cluster::INITIAL_HBA;
use howdah_config::{Config, ConfigError, Finding, HostPort};
use howdah_pki::Paths;
use howdah_pki::files::CA_KEY;

use super::install::HOME;
use super::{CONFIG, MemberArg, TLS, source, usage};
use crate::args::InitArgs;
use crate::failure::Failure;
use crate::member_file::{Address, MemberFile, quoted as yaml_text};

/// The end of the section `postgresql`, and the settings of the new cluster.
const TAIL: &str = "  # Lets psql find the local socket.
  system_socket: true
# Use the same values in every member's file. `howdah edit-config` changes them later.
bootstrap:
  # With these, `howdah backup enable` needs no restart of PostgreSQL.
  initdb: [{ set: archive_mode=always }, { set: archive_command=true }]
  # Clients log in over TLS with a password. On the local socket, operating system users can log in
  # only as the role with their own name. Existing data keeps its own lines instead.
  pg_hba:
";

/// Returns the configuration of each member.
pub(super) fn configurations(
    args: &InitArgs,
    members: &[MemberArg],
    source: Option<source::Source>,
    password: &str,
) -> Vec<String> {
    let mut tail = String::new();
    tail.extend(
        args.bin_dir.iter().map(|dir| format!("  bin_dir: {}\n", yaml_text(dir.display()))),
    );
    // Restored or copied data keeps the superuser's password.
    if let Some(source) = &source {
        tail += &source.authentication;
    } else if args.from_backup.is_none() {
        tail += &format!(
            "  # The superuser of new data gets this password. `howdah psql` uses it to reach other members.\n  \
             authentication: {{ superuser: {{ password: \"{password}\" }} }}\n"
        );
    }
    tail += TAIL;
    tail.extend(INITIAL_HBA.map(|line| format!("    - {line}\n")));
    tail.extend(source.map(|source| format!("  dcs:\n{}", source.settings)));
    members.iter().map(|member| yaml(args, members, member, &tail)).collect()
}

/// What a member with this host listens on. A name can have addresses of IPv4, of IPv6, or both.
pub(in crate::commands) fn all_addresses_for(host: &str) -> &'static str {
    match host.parse() {
        Ok(IpAddr::V4(_)) => "0.0.0.0",
        Ok(IpAddr::V6(_)) => "::",
        Err(_) => "*",
    }
}

fn yaml(args: &InitArgs, members: &[MemberArg], member: &MemberArg, tail: &str) -> String {
    let host_port = |host: &str, port| HostPort { host: host.to_owned(), port }.to_string();
    let wildcard = all_addresses_for(&member.host);
    let at = |port| Address {
        listen: host_port(wildcard, port),
        connect: host_port(&member.host, port),
    };
    let tls = Path::new(HOME).join(TLS);
    let ca_key = tls.join(CA_KEY);
    let others = members.iter().filter(|other| other.name != member.name);
    let file = MemberFile {
        head: "# Created by `howdah init`. docs/configuration.md describes all keys. To check this file, run\n\
               # `howdah config check`.\n"
            .to_owned(),
        scope: &args.scope,
        name: &member.name,
        tls: Paths::in_dir(&tls),
        ca_key: (!args.without_ca_key && !member.is_witness).then_some(&ca_key),
        raft_dir: &args.raft_dir,
        control: at(args.control_port),
        partners: others.map(|other| host_port(&other.host, args.control_port)).collect(),
        rest: at(args.rest_port),
        read_write: host_port(wildcard, args.write_port),
        read_only: host_port(wildcard, args.read_port),
        postgres: at(args.postgres_port),
        data_dir: &args.data_dir,
        tail,
    };
    let zone = args.zone.iter().find_map(|text| text.strip_prefix(&member.name)?.strip_prefix('='));
    let tags =
        zone.map(|zone| format!("tags:\n  zone: {}\n", yaml_text(zone.trim()))).unwrap_or_default();
    if member.is_witness {
        return file.yaml_of_witness() + &tags;
    }
    file.yaml() + &backup_section(args).unwrap_or_default() + &tags
}

/// The section `backup`.
fn backup_section(args: &InitArgs) -> Option<String> {
    let destination = args.backup.as_ref().or(args.from_backup.as_ref())?;
    let credentials = if destination.starts_with("s3://") {
        "  s3_credentials: { inherit_from_iam_role: true }\n"
    } else {
        ""
    };
    Some(format!(
        "# Add the endpoint, the credentials and the encryption key of the store: see docs/backups.md.\n\
         backup:\n  destination_path: {}\n{credentials}{}",
        yaml_text(destination),
        if args.from_backup.is_some() { first_data(args) } else { String::new() }
    ))
}

/// The section `backup.bootstrap`.
fn first_data(args: &InitArgs) -> String {
    let time = args.at.map_or("latest".to_owned(), |at| at.to_string());
    let archive = args
        .archive
        .as_ref()
        .map(|name| format!("    archive: {}\n", yaml_text(name)))
        .unwrap_or_default();
    let as_of = args
        .store_as_of
        .map(|at| format!("    store_as_of: {}\n", yaml_text(at.to_string())))
        .unwrap_or_default();
    format!("  bootstrap:\n    time: {}\n{archive}{as_of}", yaml_text(time))
}

/// Checks the configurations as `howdah config check --static` does on the members, and returns the warnings.
pub(in crate::commands) fn check_files(
    members: &[MemberArg],
    files: &[String],
) -> Result<Vec<String>, Failure> {
    // PostgreSQL's programs are on the members, not here.
    let variables = BTreeMap::from([("HOWDAH_POSTGRESQL_BIN_DIR".to_owned(), "/bin".to_owned())]);
    let mut all_warnings = Vec::new();
    for (member, text) in members.iter().zip(files) {
        let file = Path::new(&member.name).join(CONFIG);
        let warnings = match Config::from_text(&file, text, 0o600, &variables) {
            Ok((_, warnings)) => warnings,
            // These files are on the members, too.
            Err(error) if error.concerns_only_files() => Vec::new(),
            Err(error) => return Err(invalid(&member.name, &error)),
        };
        for warning in warnings {
            let text = without_position(&warning);
            if !all_warnings.contains(&text) {
                all_warnings.push(text);
            }
        }
    }
    Ok(all_warnings)
}

/// Formats an error or a warning without its position, because the file does not exist yet.
fn without_position(finding: &Finding) -> String {
    format!("{}: {}; {}", finding.key, finding.what, finding.remedy)
}

fn invalid(member: &str, error: &ConfigError) -> Failure {
    let errors: Vec<String> = match error {
        ConfigError::Invalid { findings, .. } => findings.iter().map(without_position).collect(),
        other => vec![other.to_string()],
    };
    let line = |error: &String| format!("invalid configuration for {member}: {error}");
    usage(errors.iter().map(line).collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::init::members;
    use crate::commands::{Cli, Command};

    fn args(words: &str) -> InitArgs {
        let words = ["howdah", "init"].into_iter().chain(words.split_whitespace());
        match Cli::try_parse_from(words).unwrap().command {
            Command::Init(args) => *args,
            other => panic!("{other:?}"),
        }
    }

    fn config(words: &str, index: usize) -> Config {
        let args = args(words);
        let members = members(&args).unwrap();
        let text = configurations(&args, &members, None, "secret").swap_remove(index);
        let variables = BTreeMap::from([("HOWDAH_POSTGRESQL_BIN_DIR".into(), "/bin".into())]);
        let (config, warnings) =
            Config::from_text(Path::new("t.yml"), &text, 0o600, &variables).unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
        config
    }

    #[test]
    fn configuration_contains_the_addresses_of_all_members() {
        let member = config("--scope main n1=10.0.0.1 n2=DB2.example.org n3=[fd00:0::3]", 0);
        assert_eq!((member.scope.as_str(), member.name.0.as_str()), ("main", "n1"));
        assert_eq!(member.raft.self_addr, "10.0.0.1:7432");
        assert_eq!(member.raft.partner_addrs, ["db2.example.org:7432", "[fd00::3]:7432"]);
        assert_eq!(member.raft.bind_addr.to_string(), "0.0.0.0:7432");
        assert_eq!(member.postgresql.connect_address.to_string(), "10.0.0.1:5432");
        assert_eq!(member.ca_key.as_deref(), Some(Path::new("/etc/howdah/tls/ca.key")));
        assert!(!member.insecure);
        let words = "--scope main --without-ca-key --postgres-port 6432 --data-dir /srv/a/data n1=10.0.0.1 n2=10.0.0.2 \
                     n3=fd00::3";
        let member = config(words, 2);
        assert_eq!(member.raft.bind_addr.to_string(), "[::]:7432");
        assert_eq!(member.postgresql.listen_hosts, ["::"]);
        assert_eq!(member.postgresql.connect_address.to_string(), "[fd00::3]:6432");
        assert_eq!(member.postgresql.data_dir, Path::new("/srv/a/data"));
        assert_eq!(member.ca_key, None);
    }

    #[test]
    fn the_files_have_the_safe_defaults() {
        for others in ["n2=b n3=c", "n2=b --witness n3=c"] {
            let settings = config(&format!("--scope main n1=a {others}"), 0).bootstrap.settings;
            assert_eq!(settings.synchronous_mode, howdah_core::cluster::sync::Mode::Quorum);
            assert!(settings.is_strict_unset(), "{others}");
        }
    }

    #[test]
    fn invalid_arguments_are_refused_with_a_hint() {
        for (words, expected) in [
            ("--scope main n1", "write NAME=HOST"),
            ("--scope main n1=", "invalid host"),
            ("--scope main n1=-oProxyCommand=x@10.0.0.1", "invalid user"),
            ("--scope main =10.0.0.1", "invalid name"),
            ("--scope a/b n1=10.0.0.1", "invalid name"),
            ("--scope main n1=10.0.0.1:7432", "invalid host"),
            ("--scope main n1=10.0.0.256", "invalid host"),
            ("--scope main n1=10.0.0.1 n1=10.0.0.2", "two members have the name"),
            ("--scope main n1=10.0.0.1 n2=10.0.0.1", "howdah demo"),
            ("--scope main n1=fd00::1 n2=[fd00:0::1]", "howdah demo"),
            ("--scope main n1=db.example.org n2=DB.example.org", "howdah demo"),
            ("--scope main pki=10.0.0.1", "choose another"),
            ("--scope main admin=10.0.0.1", "choose another"),
            ("--scope main ..=10.0.0.1", "choose another"),
            ("--scope main n@1=10.0.0.1", "use at most 46 letters"),
            ("--scope main n1=0.0.0.0", "write the address of this machine"),
            ("--scope main --data-dir data n1=10.0.0.1", "write an absolute path"),
            (
                "--scope main --data-dir /a/raft --raft-dir /a n1=10.0.0.1",
                "use separate directories",
            ),
            ("--scope main --rest-port 5432 n1=10.0.0.1", "use different ports"),
        ] {
            let args = args(words);
            let result = members(&args).and_then(|members| {
                let files: Vec<_> = configurations(&args, &members, None, "secret");
                check_files(&members, &files)
            });
            let error = result.expect_err(words);
            assert!(matches!(error, Failure::Usage(_)), "{words}: {error}");
            assert!(error.to_string().contains(expected), "{words}: {error}");
            // The configuration file does not exist, so the error must not contain a position in it.
            assert!(!error.to_string().contains(CONFIG), "{words}: {error}");
        }
    }

    #[test]
    fn two_members_cause_a_warning() {
        let args = args("--scope main n1=10.0.0.1 n2=10.0.0.2");
        let members = members(&args).unwrap();
        let files: Vec<_> = configurations(&args, &members, None, "secret");
        let all_warnings = check_files(&members, &files).unwrap();
        assert_eq!(all_warnings.len(), 1, "{all_warnings:?}");
        assert!(
            all_warnings[0]
                .contains("with two members, the standby does not take over automatically"),
            "{all_warnings:?}"
        );
    }
}
