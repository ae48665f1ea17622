//! The section `tls`. [`super::Config::access`] reads the certificates.

use std::path::{Path, PathBuf};

use howdah_pki::Paths;

use super::reader::Section;

/// Returns the paths of the certificates, and of the CA's key if this member renews its certificate. With `raft.password`,
/// Howdah creates them beside the data directory.
pub(super) fn read(top: &Section<'_>, data_dir: &Path) -> (Option<Paths>, Option<PathBuf>) {
    let (section, raft) = (top.section("tls"), top.section("raft"));
    match (top.has("tls"), raft.has("password") || raft.has("password_file")) {
        (false, true) => return derived(&section, data_dir),
        (false, false) if !top.value::<bool>("insecure") => {
            let remedy = "set `raft.password`, or create certificates with `howdah pki` and configure them; or \
                          write `insecure: true` if anyone who can connect may control the cluster";
            top.error("tls", "is missing", remedy);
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
    let [ca, cert, key, ca_key] = ["ca", "cert", "key", "ca_key"].map(|name| section.get(name));
    let paths = || Some(Paths { ca: ca?, cert: cert?, key: key? });
    (paths(), ca_key)
}

fn derived(section: &Section<'_>, data_dir: &Path) -> (Option<Paths>, Option<PathBuf>) {
    let dir = howdah_postgres::files::beside(data_dir, ".tls");
    let (paths, ca_key) = (Paths::in_dir(&dir), dir.join(howdah_pki::ca::CA_KEY));
    for (key, path) in
        [("ca", &paths.ca), ("cert", &paths.cert), ("key", &paths.key), ("ca_key", &ca_key)]
    {
        section.resolved(key, path.display());
    }
    (Some(paths), Some(ca_key))
}
