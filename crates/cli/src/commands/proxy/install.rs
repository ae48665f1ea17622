//! `howdah proxy --install`: gives an application's machine the certificate, the file and the service of a proxy.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use howdah_core::report::ClusterReport;
use howdah_core::text::shell_word;
use howdah_pki::ca::LIFETIME;
use howdah_pki::{CertificateAuthority, CertificateRequest, Identity, Paths, Role, derived};

use crate::args::Global;
use crate::client;
use crate::commands::dsn::local_config;
use crate::commands::init::MemberArg;
use crate::commands::init::remote::write_files;
use crate::failure::{DONE, Failure};
use crate::own_files::{local_ca_dir, scratch_dir};

const ON_MACHINE: &str = include_str!("on_machine.sh");

fn error(why: impl ToString) -> Failure {
    Failure::Error(why.to_string())
}

fn authority(global: &Global, scope: &str) -> Result<CertificateAuthority, Failure> {
    let dir = global.keys.as_deref().and_then(client::ca_beside).or_else(|| local_ca_dir(global));
    match (dir, local_config(global).and_then(|config| config.raft.password)) {
        (Some(dir), _) => CertificateAuthority::load(&dir).map_err(error),
        (None, Some(password)) => derived::authority(scope, password.reveal()).map_err(error),
        (None, None) => Err(Failure::Refused(
            "the proxy needs a certificate, but the CA's key is not here; run this where you have run `howdah init`, with \
             --keys SCOPE/admin, or as root on a member"
                .to_owned(),
        )),
    }
}

/// The default port of the page is also that of some applications.
fn configuration(status: &ClusterReport) -> String {
    let members = Vec::from_iter(status.members.iter().map(|member| &member.control_address));
    format!(
        "# The proxy remembers the present members, so this list may become outdated.\n\
         scope: {}\n\
         raft: {{ members: {} }}\n\
         tls: {{ ca: /etc/howdah/tls/ca.crt, cert: /etc/howdah/tls/tls.crt, key: /etc/howdah/tls/tls.key }}\n\
         proxy: {{ read_write: 127.0.0.1:5000, read_only: 127.0.0.1:5001 }}\n\
         restapi: {{ listen: 127.0.0.1:5008 }}\n",
        serde_json::json!(status.scope),
        serde_json::json!(members)
    )
}

/// sudo asks for a password on the terminal, so the script can arrive on the input.
fn run_here(script: &str) -> Result<bool, Failure> {
    let is_root = nix::unistd::Uid::effective().is_root();
    let mut command = Command::new(if is_root { "sh" } else { "sudo" });
    command.args((!is_root).then_some("sh")).stdin(Stdio::piped());
    let mut shell = command.spawn().map_err(Failure::io("cannot start a shell as root"))?;
    let is_sent = shell.stdin.take().is_some_and(|mut to| to.write_all(script.as_bytes()).is_ok());
    Ok(shell.wait().map_err(Failure::io("cannot wait for the shell"))?.success() && is_sent)
}

pub(super) async fn run(global: &Global, machine: &str) -> Result<u8, Failure> {
    let status = client::reach(&client::endpoints(global)?).await?.status;
    let scope = &status.scope;
    let remote =
        machine.contains('=').then(|| MemberArg::parse(scope, machine, false)).transpose()?;
    let name = remote.as_ref().map_or(machine, |remote| &remote.name);
    let identity =
        Identity::new(scope, Role::Viewer, name).map_err(|why| Failure::Usage(why.to_string()))?;
    let dir = scratch_dir().map_err(Failure::io("cannot create a temporary directory"))?;
    let request = CertificateRequest { identity, hosts: Vec::new(), lifetime: LIFETIME };
    authority(global, scope)?
        .issue_into(&request, &Paths::in_dir(&dir.path().join("tls")))
        .map_err(error)?;
    howdah_pki::files::write(&dir.path().join("howdah.yml"), &configuration(&status), 0o644)
        .map_err(error)?;
    let files = write_files(dir.path(), Path::new("."))
        .map_err(Failure::io("cannot read the new files"))?;
    // The key would remain if the user interrupts the command.
    drop(dir);
    // The call comes last, so a script that arrives incomplete does nothing.
    let script = format!(
        "{ON_MACHINE}name={}\nwrite_files() {{\n{}\n}}\ninstall_proxy </dev/null\n",
        shell_word(name),
        files.join("\n")
    );
    let has_succeeded = match &remote {
        Some(remote) => remote.run_as_root(&script, io::stdout())?,
        None => run_here(&script)?,
    };
    match has_succeeded {
        true => Ok(DONE),
        false => {
            Err(error("the proxy is not ready; correct the error above, and repeat the command"))
        }
    }
}
