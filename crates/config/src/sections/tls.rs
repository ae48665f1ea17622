//! The section `tls`. [`super::Config::access`] reads the certificates.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use howdah_pki::{Container, Paths};

use crate::schema::keys;
use crate::schema::reader::Section;
use crate::schema::value::Place;

/// Returns the paths of the certificates, and of the CA's key if this member renews its certificate. With `raft.password`,
/// Howdah creates them beside the data directory.
pub(crate) fn read(top: &Section<'_>, data_dir: &Path) -> (Option<Paths>, Option<PathBuf>) {
    let section = top.section("tls");
    let raft = top.section("raft");
    match (names_files(top), raft.has("password") || raft.has("password_file")) {
        (false, true) => return derived(&section, data_dir),
        (false, false) if !top.value::<bool>("insecure") => {
            let remedy = "set `raft.password`, or create certificates with `howdah pki` and configure them; or \
                          write `insecure: true` if anyone who can connect may control the cluster";
            if top.report.container == Container::Image {
                let remedy = "set it, or HOWDAH_RAFT_PASSWORD_FILE, to the same secret on all members, such as the \
                              output of `head -c 32 /dev/urandom | base64`";
                top.report.error(
                    &Place::Env(keys::variable("raft.password")),
                    "",
                    "is not set",
                    remedy,
                );
            } else {
                top.error("tls", "is missing", remedy);
            }
        }
        (true, true) => {
            let what = "has no effect, because `tls` names the certificates";
            top.report.not_needed(&raft.place("password"), "raft.password", what, "remove it");
        }
        (_, false) => {}
    }
    if section.text("ca_key").is_some_and(|text| text.is_empty()) {
        let remedy = "write the path of a file, or remove tls.ca_key and renew by hand";
        section.error("ca_key", "is empty", remedy);
    }
    let [ca, cert, key, ca_key] =
        ["ca", "cert", "key", "ca_key"].map(|name| section.get::<PathBuf>(name));
    // Outside a container, such a key is refused when it is loaded.
    for (name, path) in [("key", &key), ("ca_key", &ca_key)] {
        if top.report.container.is_some() && path.as_deref().is_some_and(is_exposed) {
            section.exposed(name, "other users can access this file", "run `chmod 0600` on it");
        }
    }
    let paths = || Some(Paths { ca: ca?, cert: cert?, key: key? });
    (paths(), ca_key)
}

/// Whether the section is there to name certificates, and not only for `extra_hosts`.
pub(crate) fn names_files(top: &Section<'_>) -> bool {
    top.node("tls")
        .is_some_and(|node| !matches!(node.entries(), [only] if only.key == "extra_hosts"))
}

pub(super) fn extra_hosts(top: &Section<'_>) -> Vec<String> {
    const KEY: &str = "extra_hosts";
    let section = top.section("tls");
    let hosts: Vec<String> = section.list(KEY).into_iter().map(|(host, _)| host).collect();
    for host in hosts.iter().filter(|host| howdah_pki::ca::check_host(host).is_err()) {
        section.error(
            KEY,
            format!("invalid host `{host}`"),
            "write a DNS name or an IP address, without a port",
        );
    }
    if !hosts.is_empty() && names_files(top) {
        section.warn(
            KEY,
            "has no effect on the certificate in `tls.cert`",
            "issue it with `--host` for each name",
        );
    }
    hosts
}

fn is_exposed(file: &Path) -> bool {
    file.metadata().is_ok_and(|meta| !howdah_pki::files::is_private(meta.mode()))
}

fn derived(section: &Section<'_>, data_dir: &Path) -> (Option<Paths>, Option<PathBuf>) {
    let dir = howdah_pgdata::data::SideFile::Certificates.path(data_dir);
    let paths = Paths::in_dir(&dir);
    let ca_key = dir.join(howdah_pki::ca::CA_KEY);
    for (key, path) in
        [("ca", &paths.ca), ("cert", &paths.cert), ("key", &paths.key), ("ca_key", &ca_key)]
    {
        section.resolved(key, path.display());
    }
    (Some(paths), Some(ca_key))
}
