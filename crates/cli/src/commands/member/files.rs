//! The files of a new machine: a certificate, and a copy of another member's configuration with the new addresses.

use std::fs::{self, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use howdah_config::cluster::from_yaml;
use howdah_config::{HostPort, common};
use howdah_core::cluster::sites::SITE;
use howdah_core::cluster::tags::ZONE;
use howdah_core::report::ClusterReport;
use howdah_pki::files;
use serde_json::{Value, json};

use super::origin::Origin;
use super::{FileArgs, FilesView};
use crate::args::Global;
use crate::commands::init::all_addresses_for;
use crate::commands::init::{self, CONFIG, MemberArg, TLS, install};
use crate::failure::Failure;

const HEAD: &str = "# Created by `howdah member`. docs/configuration.md describes all keys. To check this file, run\n\
                    # `howdah config check`.\n";
/// Addresses at which others reach the member.
const CONNECT: [&str; 3] =
    ["/raft/self_addr", "/restapi/connect_address", "/postgresql/connect_address"];
/// Addresses on which it listens.
const LISTEN: [&str; 7] = [
    "/raft/bind_addr",
    "/restapi/listen",
    "/postgresql/listen",
    "/proxy/read_write",
    "/proxy/read_only",
    "/proxy/any",
    "/proxy/agent_check",
];
const NOT_FOR_WITNESS: [&str; 6] =
    ["postgresql", "proxy", "pgbouncer", "vip", "backup", "bootstrap"];

pub(super) struct NewMember {
    pub installation: install::Installation,
    /// Of its gRPC port.
    pub address: String,
    scope: String,
    /// The directory of the CA.
    pki: PathBuf,
    document: Value,
    text: String,
    pub view: FilesView,
}

/// What a running member has told about its configuration.
pub(super) enum Running {
    Common(Value),
    /// With `--like`, only this section is copied.
    Backup(Option<Value>),
}

fn refused(text: String) -> Failure {
    Failure::Refused(text)
}

impl NewMember {
    /// Checks everything that can be checked here, and writes nothing.
    pub fn plan(
        global: &Global,
        args: &FileArgs,
        status: &ClusterReport,
        member: MemberArg,
        running: Running,
    ) -> Result<Self, Failure> {
        let origin = Origin::find(global, args, &status.scope)?;
        let like = origin.template(args, status, &member)?;
        let Origin { dir, pki, .. } = origin;
        let mut document = read(&like)?;
        if document["scope"] != *status.scope || document["witness"] == true && !member.is_witness {
            let text = format!(
                "{} is not the configuration of a server of cluster {}; use --like",
                like.display(),
                status.scope
            );
            return Err(refused(text));
        }
        let mut warnings = match running {
            Running::Common(mut common) => {
                NOT_FOR_WITNESS
                    .into_iter()
                    .filter(|_| member.is_witness)
                    .for_each(|section| remove(&mut common, "", section));
                common::take_over(&mut document, &common)
            }
            Running::Backup(Some(section))
                if document["backup"].is_null() && !member.is_witness =>
            {
                let mut copied = json!({});
                let warnings = common::take_over(&mut copied, &json!({ "backup": section }));
                document["backup"] = copied["backup"].take();
                warnings
            }
            Running::Backup(_) => Vec::new(),
        };
        adapt(&mut document, &member, status, args);
        let address = document["raft"]["self_addr"].as_str().unwrap_or_default();
        if let Some(other) = status
            .all_members()
            .find(|known| known.control_address == address && known.name.0 != member.name)
        {
            return Err(refused(format!(
                "{} has the address {address}; each member needs its own",
                other.name
            )));
        }
        let yaml =
            serde_saphyr::to_string(&document).map_err(|why| Failure::Error(why.to_string()))?;
        let text = format!("{HEAD}{yaml}");
        warnings
            .extend(init::check_files(std::slice::from_ref(&member), std::slice::from_ref(&text))?);
        if member.is_witness && document["tls"]["cert"].is_string() {
            warnings.push(init::renewal_by_hand(&dir, &member.name));
        }
        let address = address.to_owned();
        let installation = installation(&document, &dir, &member);
        let view = FilesView {
            dry_run: args.dry_run,
            name: member.name.clone(),
            dir: Some(dir.join(&member.name)),
            like: Some(like),
            install: Some(installation.command()),
            installed: false,
            warnings,
            outlook: None,
        };
        Ok(Self { installation, address, scope: status.scope.clone(), pki, document, text, view })
    }

    pub fn lacks_backup(&self) -> bool {
        !self.installation.member.is_witness && self.document["backup"].is_null()
    }

    /// The member's directory appears only when it is complete. An earlier one is kept as `.NAME.old`.
    pub fn write(&self) -> Result<(), Failure> {
        let dir = &self.installation.dir;
        let name = &self.installation.member.name;
        let failed = || Failure::io(dir.display());
        files::make_dir(dir).map_err(|why| Failure::Error(why.to_string()))?;
        let mut builder = tempfile::Builder::new();
        builder.prefix(".howdah-member-").permissions(Permissions::from_mode(0o700));
        let temporary = builder.tempdir_in(dir).map_err(failed())?;
        let home = temporary.path().join(name);
        let tls = &self.document["tls"];
        if tls["cert"].is_string() {
            self.installation.member.issue(
                &self.scope,
                &self.pki,
                &home,
                tls["ca_key"].is_string(),
            )?;
        }
        let written = files::make_dir(&home.join(TLS))
            .and_then(|()| files::write(&home.join(CONFIG), &self.text, 0o600));
        written.map_err(|why| Failure::Error(why.to_string()))?;
        let target = dir.join(name);
        let old = dir.join(format!(".{name}.old"));
        if target.exists() {
            if old.exists() {
                fs::remove_dir_all(&old).map_err(failed())?;
            }
            fs::rename(&target, &old).map_err(failed())?;
        }
        fs::rename(&home, &target).map_err(failed())?;
        fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed())
    }
}

fn installation(document: &Value, dir: &Path, member: &MemberArg) -> install::Installation {
    let text = |section: &str, key: &str| document[section][key].as_str();
    let port = text("postgresql", "listen")
        .and_then(|listen| howdah_config::HostList::parse(listen)?.port);
    install::Installation {
        dir: dir.to_owned(),
        member: member.clone(),
        raft_dir: text("raft", "data_dir").unwrap_or_default().into(),
        data_dir: text("postgresql", "data_dir").map(PathBuf::from),
        postgres_port: (!member.is_witness).then_some(port.unwrap_or(5432)),
        backups: [&document["backup"], &document["backup"]["second"]]
            .iter()
            .filter_map(|store| Some(store["destination_path"].as_str()?.to_owned()))
            .collect(),
    }
}

fn read(file: &Path) -> Result<Value, Failure> {
    let text = files::read(file).map_err(|why| Failure::Usage(why.to_string()))?;
    let document = from_yaml(file, &text).map_err(|why| Failure::Usage(why.to_string()))?;
    let is_section = |value: &Value| value.is_object() || value.is_null();
    if document["raft"]["self_addr"].is_string() && is_section(&document["tags"]) {
        return Ok(document);
    }
    Err(refused(format!(
        "{} has no raft.self_addr of its own; if the members share one configuration, add the member to it, and omit =HOST",
        file.display()
    )))
}

pub(super) fn host_of(address: &str) -> String {
    HostPort::parse(address).map(|address| address.host).unwrap_or_default()
}

/// Turns the configuration of another member, or of this member's old machine, into that of the new machine.
fn adapt(document: &mut Value, member: &MemberArg, status: &ClusterReport, args: &FileArgs) {
    if document["name"] != *member.name {
        remove(document, "", "tags");
    }
    document["name"] = json!(member.name);
    let site = super::site::tag(status, &member.name, args.site.as_deref());
    for (tag, value) in [(ZONE, args.zone.as_deref()), (SITE, site)] {
        if let Some(value) = value {
            document["tags"][tag] = json!(value);
        }
    }
    let others = status.all_members().filter(|known| known.name.0 != member.name);
    document["raft"]["partner_addrs"] =
        others.map(|member| json!(member.control_address)).collect();
    remove(document, "/raft", "members");
    remove(document, "/backup", "bootstrap");
    for (pointer, listens) in CONNECT
        .map(|pointer| (pointer, false))
        .into_iter()
        .chain(LISTEN.map(|pointer| (pointer, true)))
    {
        if let Some(Value::String(address)) = document.pointer_mut(pointer) {
            *address = moved(address, &member.host, listens);
        }
    }
    if member.is_witness {
        NOT_FOR_WITNESS.into_iter().for_each(|section| remove(document, "", section));
        remove(document, "/tls", "ca_key");
        document["witness"] = json!(true);
    }
}

fn remove(document: &mut Value, section: &str, key: &str) {
    if let Some(Value::Object(keys)) = document.pointer_mut(section) {
        keys.remove(key);
    }
}

/// Replaces the hosts in `HOST[,HOST...][:PORT]`. A member that listens on all addresses, or on the loopback, still does.
fn moved(address: &str, new: &str, listens: bool) -> String {
    let Some(old) = howdah_config::HostList::parse(address) else { return address.to_owned() };
    let replaced = |host: &String| match host.parse::<IpAddr>() {
        Ok(IpAddr::V4(ip)) if listens && ip.is_unspecified() => all_addresses_for(new).to_owned(),
        Ok(ip) if listens && ip.is_unspecified() => host.clone(),
        _ if listens && ["*", "localhost", "127.0.0.1", "::1"].contains(&host.as_str()) => {
            host.clone()
        }
        _ => new.to_owned(),
    };
    let bracketed = |host: String| if host.contains(':') { format!("[{host}]") } else { host };
    let mut hosts: Vec<String> = old.hosts.iter().map(replaced).map(bracketed).collect();
    hosts.dedup();
    hosts.join(",") + &old.port.map_or(String::new(), |port| format!(":{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_the_old_machine_change() {
        for (old, host, listens, new) in [
            ("10.0.0.1:7432", "db4", false, "db4:7432"),
            ("db1", "fd00::4", false, "[fd00::4]"),
            ("0.0.0.0:5432", "10.0.0.4", true, "0.0.0.0:5432"),
            ("0.0.0.0:5432", "fd00::4", true, "[::]:5432"),
            ("0.0.0.0:5432", "db4", true, "*:5432"),
            ("127.0.0.1,10.0.0.1:5432", "10.0.0.4", true, "127.0.0.1,10.0.0.4:5432"),
            ("*:5432", "10.0.0.4", true, "*:5432"),
        ] {
            assert_eq!(moved(old, host, listens), new);
        }
    }
}
