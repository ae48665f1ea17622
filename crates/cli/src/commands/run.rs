//! `howdah run`: becomes the guard of this member.
//!
//! The configuration is read first, so that an error in it ends the program (exit code 64) before anything is started.
//! The guard must begin before any thread or runtime exists, because it forks and sets attributes that its children
//! inherit. It starts the agent as `/proc/self/exe agent`. The agent reads the configuration again, as the user to
//! which privileges were dropped.

mod user_name;

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use howdah_config::{Config, Warning};
use howdah_guard::{AgentCommand, CgroupMode, GuardOptions};
use howdah_pki::TlsStoreError;
use howdah_rpc::access::Access;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Uid, User};

use crate::args::{Global, LogFormat};
use crate::failure::{Failure, INTERNAL};
use crate::own_files::config_file;

#[derive(Debug, clap::Args)]
pub struct RunArgs {
    /// Do not restart the agent when it ends
    #[arg(long)]
    pub no_agent_restart: bool,
    /// Format of the log on stderr; overrides `log.type`
    #[arg(long, value_enum)]
    pub log_format: Option<LogFormat>,
    /// Exit when the parent process exits
    #[arg(long, hide = true)]
    pub die_with_parent: bool,
}

/// Time for an orderly stop, in addition to the agent's own time limits.
const GRACE: Duration = Duration::from_secs(15);

pub(super) fn run(global: &Global, args: &RunArgs) -> Result<u8, Failure> {
    // Other users must not read files that howdah or PostgreSQL creates from now on.
    umask(Mode::from_bits_truncate(0o077));
    user_name::ensure()?;
    let file = config_file(global);
    let usage = |error: &dyn std::fmt::Display| Failure::Usage(error.to_string());
    let (config, warnings) = Config::load(&file).map_err(|error| {
        if !crate::proxy_machine::is_file_of_proxy(&file) {
            return usage(&error);
        }
        usage(&format!(
            "{} describes a proxy, not a member; run `howdah proxy`, or the service howdah-proxy",
            file.display()
        ))
    })?;
    // The agent reads them.
    create_secrets(&config.missing_secrets, drop_to(&config)?.map(|(uid, gid, _)| (uid, gid)))?;
    let file = std::path::absolute(&file).map_err(Failure::io(file.display()))?;
    warn(&warnings);
    // With invalid certificates, the agent would fail at every start, so report them now.
    if let Some(files) = &config.restapi.certificates {
        files.load().map_err(|why| usage(&format!("restapi.certfile: {why}")))?;
    }
    match (config.access(), config.renewal()) {
        // The agent creates them.
        _ if config.raft.password.is_some() => {}
        // The agent renews an expired certificate, so check only that the CA's key is usable. This process does not
        // renew the certificate, because it can run as root, and the new files could then belong to root.
        (Err(TlsStoreError::Expired { .. }), Some(renewal)) => {
            renewal.authority().map_err(|why| usage(&format!("tls.ca_key: {why}")))?;
        }
        (Ok(Access::Tls(store)), _) => warn(&config.check_certificates(&store)),
        (Err(why), _) if why.is_missing_file() => {
            return Err(usage(&format!(
                "tls: {why}; if this member's keys are lost, run `howdah member replace {} --install` as root on another member, which \
                 keeps the data",
                config.name
            )));
        }
        (access, _) => drop(access.map_err(|why| usage(&format!("tls: {why}")))?),
    }
    let options = GuardOptions {
        agent_restart: !args.no_agent_restart,
        drop_to: drop_to(&config)?,
        use_cgroup: CgroupMode::Auto,
        stop_grace: config.stop_timeout + config.handover_timeout + config.proxy.stop_delay + GRACE,
        parent_death: args.die_with_parent,
        vip: config.vip.clone().filter(|_| !config.is_witness),
        ..GuardOptions::default()
    };
    let installed = std::env::current_exe().ok().filter(|_| options.agent_restart);
    let mut agent_args = agent_args(file.into_os_string(), args.log_format);
    agent_args.extend(installed.iter().flat_map(|path| ["--installed".into(), path.into()]));
    let agent = AgentCommand { installed, ..AgentCommand::own_executable(agent_args) };
    let code = howdah_guard::run(options, agent)
        .map_err(|error| Failure::Error(format!("cannot run the guard: {error}")))?;
    Ok(u8::try_from(code).unwrap_or(INTERNAL))
}

/// `owner` is the user and the group that get them, if this process is root.
fn create_secrets(files: &[PathBuf], owner: Option<(u32, u32)>) -> Result<(), Failure> {
    let give = |file: &PathBuf| {
        let Some((uid, gid)) = owner else { return Ok(()) };
        let mut paths = file.ancestors().take(2);
        paths
            .try_for_each(|path| std::os::unix::fs::lchown(path, Some(uid), Some(gid)))
            .map_err(|why| (file.clone(), why))
    };
    let created =
        howdah_config::create_secrets(files).and_then(|()| files.iter().try_for_each(give));
    created.map_err(|(file, why)| {
        Failure::Unusable(format!(
            "cannot generate the secret in {} ({why}); mount a volume to which user {} can write, or start the container \
             with `--user root`, which changes the owner of its volumes",
            file.display(),
            Uid::effective()
        ))
    })
}

pub(super) fn warn(warnings: &[Warning]) {
    for warning in warnings {
        // If stderr is closed, the warning is lost.
        let _ = writeln!(std::io::stderr(), "howdah: warning: {warning}");
    }
}

fn agent_args(file: OsString, log_format: Option<LogFormat>) -> Vec<OsString> {
    let mut args: Vec<OsString> = vec!["agent".into(), "-c".into(), file];
    let format = log_format.map(|format| match format {
        LogFormat::Text => "text",
        LogFormat::Json => "json",
    });
    if let Some(format) = format {
        args.extend(["--log-format".into(), format.into()]);
    }
    args
}

/// Returns the user in the configuration if this process runs as root, because PostgreSQL refuses to run as root.
pub(super) fn drop_to(config: &Config) -> Result<Option<(u32, u32, String)>, Failure> {
    if !Uid::effective().is_root() {
        return Ok(None);
    }
    let name = &config.user;
    let user = User::from_name(name).ok().flatten().filter(|user| !user.uid.is_root());
    let user = user.ok_or_else(|| {
        Failure::Usage(format!(
            "{}: user: PostgreSQL cannot run as `{name}`; create this user, or write another one",
            config.file.display()
        ))
    })?;
    Ok(Some((user.uid.as_raw(), user.gid.as_raw(), user.name)))
}
