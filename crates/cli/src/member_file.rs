//! The text of a member's configuration file, for `howdah init` and `howdah demo`.

use std::fmt::Write as _;
use std::path::Path;

use howdah_pki::Paths;

/// The address on which the member listens, and the one at which others reach it.
#[derive(Clone, Debug)]
pub(crate) struct Address {
    pub(crate) listen: String,
    pub(crate) connect: String,
}

pub(crate) struct MemberFile<'a> {
    /// Complete lines for the beginning of the file.
    pub(crate) head: String,
    pub(crate) scope: &'a str,
    pub(crate) name: &'a str,
    pub(crate) tls: Paths,
    /// If set, the member renews its certificate itself.
    pub(crate) ca_key: Option<&'a Path>,
    pub(crate) raft_dir: &'a Path,
    pub(crate) control: Address,
    /// The `control` addresses of the other members.
    pub(crate) partners: Vec<String>,
    pub(crate) rest: Address,
    /// The address of the proxy's read-write port.
    pub(crate) read_write: String,
    /// The address of the proxy's read-only port.
    pub(crate) read_only: String,
    pub(crate) postgres: Address,
    pub(crate) data_dir: &'a Path,
    /// Complete lines for the end of the section `postgresql`, and for further sections.
    pub(crate) tail: &'a str,
}

/// JSON's quotation is valid in YAML, too.
pub(crate) fn quoted(text: impl std::fmt::Display) -> String {
    serde_json::Value::from(text.to_string()).to_string()
}

impl MemberFile<'_> {
    pub(crate) fn yaml(&self) -> String {
        format!(
            "{}proxy: {{ read_write: {}, read_only: {} }}\n\
             postgresql:\n  listen: {}\n  connect_address: {}\n  data_dir: {}\n{}",
            self.without_server(),
            quoted(&self.read_write),
            quoted(&self.read_only),
            quoted(&self.postgres.listen),
            quoted(&self.postgres.connect),
            quoted(self.data_dir.display()),
            self.tail
        )
    }

    pub(crate) fn yaml_of_witness(&self) -> String {
        self.without_server() + "witness: true\n"
    }

    fn without_server(&self) -> String {
        let path = |path: &Path| quoted(path.display());
        let mut text =
            format!("{}scope: {}\nname: {}\n", self.head, quoted(self.scope), quoted(self.name));
        let tls = &self.tls;
        let _ = writeln!(
            text,
            "tls:\n  ca: {}\n  cert: {}\n  key: {}",
            path(&tls.ca),
            path(&tls.cert),
            path(&tls.key)
        );
        if let Some(key) = self.ca_key {
            let _ = writeln!(text, "  ca_key: {}", path(key));
        }
        let partners: Vec<String> = self.partners.iter().map(quoted).collect();
        let _ = write!(
            text,
            "raft:\n  data_dir: {}\n  self_addr: {}\n  bind_addr: {}\n  partner_addrs: [{}]\n\
             restapi: {{ listen: {}, connect_address: {}, patroni_version: {} }}\n",
            path(self.raft_dir),
            quoted(&self.control.connect),
            quoted(&self.control.listen),
            partners.join(", "),
            quoted(&self.rest.listen),
            quoted(&self.rest.connect),
            howdah_config::PATRONI_VERSION,
        );
        text
    }
}
