//! `howdah init`: creates a directory with the CA, each member's configuration and certificate, and an administrator's
//! certificate, and prints the command that installs each member.
//!
//! Without `--install`, it works on local files only. Secrets are written with restrictive modes and never printed. The directory appears only
//! when it is complete: after a crash, a hidden directory `.howdah-init-…` beside it remains, which can be deleted.

mod configuration;
mod directory;
pub(super) mod install;
pub(super) mod remote;
mod source;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use howdah_config::HostPort;
use howdah_core::text::{shell_path, shell_word};
use howdah_pki::ca::{LIFETIME, check_host};
use howdah_pki::files::{self, CA_KEY, CERT, KEY};
use howdah_pki::{CertificateAuthority, CertificateRequest, Identity, Paths, Role};
use serde::Serialize;

use crate::args::{Global, InitArgs};
use crate::client::{self, Endpoints};
use crate::failure::{DONE, Failure};
use crate::output;
use configuration::configurations;
pub(super) use configuration::{all_addresses_for, check_files};
use directory::Directory;
use install::Installation;

/// The directory of the CA.
pub(super) const PKI: &str = "pki";
/// The directory of the administrator's certificate.
const ADMIN: &str = "admin";
/// Names in a member's directory.
pub(super) const CONFIG: &str = "howdah.yml";
pub(super) const TLS: &str = "tls";

/// The output for programs. Fields may be added, but not renamed.
#[derive(Debug, Serialize)]
pub struct InitView {
    scope: String,
    dir: PathBuf,
    members: Vec<MemberView>,
    /// The directory of the administrator's certificate, for `--keys`.
    keys: PathBuf,
    endpoint: String,
    /// The command that shows the state of the new cluster.
    #[serde(rename = "look")]
    list_command: String,
    /// Whether members renew their certificates themselves.
    renews: bool,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct MemberView {
    name: String,
    host: String,
    /// The shell command that installs and starts the member.
    install: String,
}

impl InitView {
    /// An example for docs/cli.md.
    pub(crate) fn example() -> Self {
        Self {
            scope: "main".into(),
            dir: "main".into(),
            members: vec![MemberView {
                name: "n1".into(),
                host: "10.0.0.1".into(),
                install: "tar -C main -cf - n1 | ssh root@10.0.0.1 '...'".into(),
            }],
            keys: "main/admin".into(),
            endpoint: "10.0.0.1:7432".into(),
            list_command: "howdah --keys main/admin --endpoint 10.0.0.1:7432 list".into(),
            renews: true,
            warnings: Vec::new(),
        }
    }
}

/// A member on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MemberArg {
    pub name: String,
    /// An IPv6 address has no brackets.
    pub host: String,
    /// The user for ssh.
    pub login: String,
    pub is_witness: bool,
}

impl MemberArg {
    /// Parses `NAME=[USER@]HOST`.
    pub fn parse(scope: &str, text: &str, is_witness: bool) -> Result<Self, Failure> {
        let (name, host) = text.split_once('=').ok_or_else(|| {
            usage(format!("invalid member `{text}`; write NAME=HOST, for example n1=10.0.0.1"))
        })?;
        Identity::new(scope, Role::Member, name).map_err(usage)?;
        // The name becomes a directory beside the CA's, and an argument of shell commands.
        if [PKI, ADMIN].contains(&name) || name.starts_with(['.', '-']) {
            return Err(usage(format!("a member cannot have the name `{name}`; choose another")));
        }
        let (login, host) = host.rsplit_once('@').unwrap_or(("root", host));
        if login.is_empty() || login.starts_with('-') || login.contains(char::is_control) {
            return Err(usage(format!(
                "invalid user in `{text}`; write NAME=USER@HOST, for example n1=admin@10.0.0.1"
            )));
        }
        Ok(Self {
            name: name.to_owned(),
            host: host_of(host)?,
            login: login.to_owned(),
            is_witness,
        })
    }

    /// Creates the member's directory `home`, with a certificate from the CA in `pki`.
    pub fn issue(
        &self,
        scope: &str,
        pki: &Path,
        home: &Path,
        with_ca_key: bool,
    ) -> Result<(), Failure> {
        let identity = Identity::new(scope, Role::Member, &self.name).map_err(error)?;
        let wanted =
            CertificateRequest { identity, hosts: vec![self.host.clone()], lifetime: LIFETIME };
        files::make_dir(home).map_err(error)?;
        let ca = CertificateAuthority::load(pki).map_err(error)?;
        ca.issue_into(&wanted, &Paths::in_dir(&home.join(TLS))).map_err(error)?;
        if with_ca_key {
            let key = files::read_key(&pki.join(CA_KEY)).map_err(error)?;
            files::write(&home.join(TLS).join(CA_KEY), &key, 0o600).map_err(error)?;
        }
        Ok(())
    }
}

fn usage(why: impl std::fmt::Display) -> Failure {
    Failure::Usage(why.to_string())
}

fn error(why: impl std::fmt::Display) -> Failure {
    Failure::Error(why.to_string())
}

pub(super) async fn run(global: &Global, args: &InitArgs) -> Result<u8, Failure> {
    let members = members(args)?;
    let password = format!("{:032x}", rand::random::<u128>());
    let files = configurations(args, &members, source::of(args)?, &password);
    let mut warnings = check_files(&members, &files)?;
    warnings.extend(source::without_slot(args));
    let dir = args.dir.clone().unwrap_or_else(|| PathBuf::from(&args.scope));
    let witnesses = members.iter().filter(|member| member.is_witness && !args.without_ca_key);
    warnings.extend(witnesses.map(|witness| renewal_by_hand(&dir, &witness.name)));
    let hash = howdah_pki::token::hash(&files.concat().replace(&password, ""))[..16].to_owned();
    let directory = Directory { path: &dir, args, members: &members, configurations: &files, hash };
    let purpose = directory.create_or_continue()?;
    warnings.iter().for_each(|warning| output::warn(warning));
    let view = view(args, dir.clone(), &members, warnings);
    if args.install {
        let all: Vec<_> = members.iter().map(|member| installation(args, &dir, member)).collect();
        remote::check(&all, purpose)?;
        remote::install(&all, purpose)?;
        directory.mark_installed()?;
        let addresses = view.endpoint.split(',').map(str::to_owned).collect();
        remote::wait_until_ready(&Endpoints::new(
            addresses,
            client::access_in_dir(&view.keys, Some(&args.scope))?,
        ))
        .await?;
    }
    output::print(&output::render(global.output, &view, || {
        for_people(&view, args.install.then(|| &members[0]))
    })?)?;
    Ok(DONE)
}

pub(super) fn renewal_by_hand(dir: &Path, name: &str) -> String {
    format!(
        "{name} does not get the CA's key, so its certificate ends after {} days, and `howdah doctor` says so in time; \
         `howdah pki renew {dir}/{name}/{TLS} --dir {dir}/{PKI}` renews it",
        LIFETIME.as_secs() / (24 * 3600),
        dir = shell_path(dir)
    )
}

/// Parses the arguments `NAME=HOST`.
fn members(args: &InitArgs) -> Result<Vec<MemberArg>, Failure> {
    let mut members: Vec<MemberArg> = Vec::new();
    let witnesses = args.witness.iter().map(|text| (text, true));
    for (text, is_witness) in args.members.iter().map(|text| (text, false)).chain(witnesses) {
        let member = MemberArg::parse(&args.scope, text, is_witness)?;
        let MemberArg { name, host, .. } = &member;
        for other in &members {
            if other.name == *name {
                return Err(usage(format!(
                    "two members have the name `{name}`; choose another for one of them"
                )));
            }
            if other.host == *host {
                return Err(usage(format!(
                    "{} and {name} have the same host `{host}`; each member needs its own machine (`howdah demo` runs a \
                     cluster on one machine)",
                    other.name
                )));
            }
        }
        members.push(member);
    }
    let mut zoned = Vec::new();
    for text in &args.zone {
        let (name, zone) = text.split_once('=').unwrap_or((text, ""));
        if zone.trim().is_empty()
            || members.iter().all(|member| member.name != name)
            || zoned.contains(&name)
        {
            return Err(usage(format!(
                "invalid zone `{text}`; write NAME=ZONE once for each member, for example --zone {}=east",
                members.first().map_or("n1", |member| &member.name)
            )));
        }
        zoned.push(name);
    }
    Ok(members)
}

/// Checks a host and normalizes it, so that hosts can be compared.
fn host_of(text: &str) -> Result<String, Failure> {
    let inner = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = inner.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    check_host(text).map_err(usage)?;
    if !howdah_config::is_host(text) {
        return Err(usage(format!("invalid host `{text}`; write a DNS name or an IP address")));
    }
    Ok(text.to_ascii_lowercase())
}

fn view(args: &InitArgs, dir: PathBuf, members: &[MemberArg], warnings: Vec<String>) -> InitView {
    let endpoint = |member: &MemberArg| {
        HostPort { host: member.host.clone(), port: args.control_port }.to_string()
    };
    let endpoint = members.iter().map(endpoint).collect::<Vec<_>>().join(",");
    let keys = dir.join(ADMIN);
    let quoted_keys = shell_word(&keys.display().to_string());
    let member = |member: &MemberArg| MemberView {
        name: member.name.clone(),
        host: member.host.clone(),
        install: installation(args, &dir, member).command(),
    };
    InitView {
        scope: args.scope.clone(),
        members: members.iter().map(member).collect(),
        list_command: format!(
            "howdah --keys {quoted_keys} --endpoint {} list",
            shell_word(&endpoint)
        ),
        dir,
        keys,
        endpoint,
        renews: !args.without_ca_key,
        warnings,
    }
}

fn installation(args: &InitArgs, dir: &Path, member: &MemberArg) -> Installation {
    let is_server = !member.is_witness;
    Installation {
        dir: dir.to_owned(),
        member: member.clone(),
        raft_dir: args.raft_dir.clone(),
        data_dir: is_server.then(|| args.data_dir.clone()),
        postgres_port: is_server.then_some(args.postgres_port),
        backups: args.from_backup.iter().filter(|_| is_server).cloned().collect(),
    }
}

/// `started` is a member with PostgreSQL, if the cluster has been installed.
fn for_people(view: &InitView, started: Option<&MemberArg>) -> String {
    let dir = view.dir.display();
    let count = view.members.len();
    let members = if count == 1 { "1 member".to_owned() } else { format!("{count} members") };
    let renewal = match view.renews {
        true => "the members renew their certificates themselves".to_owned(),
        false => format!(
            "certificates are valid for {} days; to renew one, run \
             `howdah pki renew {dir}/NAME/{TLS} --dir {dir}/{PKI}`, and copy {CERT} and {KEY} to the member",
            LIFETIME.as_secs() / (24 * 3600),
            dir = shell_path(&view.dir)
        ),
    };
    let lines: String = view.members.iter().map(|member| format!("{}\n", member.install)).collect();
    let next = match started {
        Some(MemberArg { login, host, .. }) => format!(
            "The cluster is ready. This command connects to the leader:\n\nssh -t {} {}howdah psql\n\nThis one shows the cluster.",
            shell_word(&format!("{login}@{host}")),
            if login == "root" { "" } else { "sudo " }
        ),
        None => format!(
            "Install and start the members with the following commands. PostgreSQL and the package postgresql-howdah\n\
             must be installed on them, and PostgreSQL must not be running:\n\n{lines}\nThen check the cluster."
        ),
    };
    format!(
        "Created {dir} for cluster {} with {members}; {renewal}.\n\n\
         {next} With `ui` instead of `list`, the command serves its web page on this machine.\n\n{}\n\n\
         PostgreSQL begins with its small defaults for memory; `howdah doctor` suggests values for these machines.\n\n\
         Protect {dir}/{PKI}/{CA_KEY}, which can create members and administrators, and {dir}/{ADMIN},\n\
         which is the certificate of an administrator.\n",
        view.scope, view.list_command
    )
}
