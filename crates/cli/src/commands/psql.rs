//! `howdah psql`: replaces this process by psql, connected to the right member.

use std::env::var_os;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt;
use std::process::Command;

use howdah_agent::upkeep::room;
use howdah_config::Config;
use howdah_core::report::ClusterReport;
use howdah_core::status::MemberReport;
use nix::unistd::{Uid, User, geteuid, setfsuid};

use super::dsn::{local_config, target};
use super::psql_arguments::Arguments;
use crate::args::{DsnFormat, Global, PsqlArgs, TargetArgs};
use crate::client;
use crate::failure::Failure;
use crate::output::dsn::{self, Target};

/// psql's own option `-c` takes a statement, or a command such as `\l`.
fn is_statement(config: &std::path::Path) -> bool {
    !config.exists() && config.to_string_lossy().contains([' ', '\\'])
}

pub(super) async fn run(global: &Global, args: &PsqlArgs) -> Result<u8, Failure> {
    if global.config.as_deref().is_some_and(is_statement) {
        let text =
            "-c names Howdah's configuration; to run a statement, write `howdah psql -- -c SQL`";
        return Err(Failure::Usage(text.to_owned()));
    }
    if global.config.as_ref().is_some_and(|file| !file.exists()) {
        crate::output::warn(
            "-c names Howdah's configuration; options for psql follow after `--`: howdah psql -- -c 'SELECT 1'",
        );
    }
    let arguments = Arguments::read(&args.args)?;
    let status = client::reach(&client::endpoints(global)?).await?.status;
    let wanted = status.members.iter().filter(|member| is_wanted(member, &args.target));
    if wanted.clone().all(|member| !member.admits_clients) {
        for MemberReport { name, reason, .. } in wanted {
            crate::output::warn(&format!("{name} admits no clients now: {reason}"));
        }
    }
    let mut target = target(global, &status, &args.target)?;
    target.dbname = arguments.database.unwrap_or(target.dbname);
    let has_own_login =
        |superuser: &str| arguments.names_role || has_login(&args.target, superuser);
    let mut psql = Command::new("psql");
    if var_os("PGSSLMODE").is_some() && args.target.sslrootcert.is_none() {
        target.verification = None;
    }
    let is_configured = global.endpoint.is_none();
    let mut password = None;
    if is_configured && let Some(config) = local_config(global) {
        let superuser = &config.postgresql.authentication.superuser;
        let (owner, is_local) = (owner(&config), is_local(&status, &args.target, &config));
        if is_local && let Some(owner) = &owner {
            make_room(&config, owner);
        }
        if let Some(owner) = owner
            && !has_own_login(&superuser.username)
        {
            target.username.clone_from(&superuser.username);
            match is_local {
                true => use_socket(&mut psql, &mut target, &config, &owner),
                false => password.clone_from(&superuser.password),
            }
        }
    } else if let Some(config) = crate::proxy_machine::on_this_machine(global)
        && is_configured
        && !has_own_login(&config.superuser.0)
    {
        (target.username, password) = config.superuser;
    }
    if let Some(password) = password.filter(|secret| is_accepted(secret.reveal(), &target)) {
        // Only this user and root can read the environment.
        psql.env("PGPASSWORD", password.reveal());
    }
    if target.username.is_empty() && !has_own_login("") {
        crate::output::warn(
            "psql logs in with your user name, because Howdah's certificate is no login for PostgreSQL; name a role with -U, \
             or run this as root on the leader, which needs no password",
        );
    }
    let error =
        psql.arg("-d").arg(dsn::render(DsnFormat::Libpq, &target)).args(&arguments.for_psql).exec();
    Err(Failure::Error(format!("cannot start psql ({error}); install the PostgreSQL client")))
}

/// Whether the user has chosen another role than the superuser, or has a password that psql finds.
fn has_login(args: &TargetArgs, superuser: &str) -> bool {
    !["", superuser].contains(&args.username.as_str())
        || ["PGUSER", "PGPASSWORD", "PGPASSFILE", "PGSERVICE"]
            .iter()
            .any(|name| var_os(name).is_some())
        || std::env::home_dir().is_some_and(|home| home.join(".pgpass").exists())
}

/// Adopted data has another password, and users can change it. psql must then ask for it.
fn is_accepted(password: &str, target: &Target) -> bool {
    let mut psql = Command::new("psql");
    psql.args(["-Xw", "-c", "", "-d", &dsn::render(DsnFormat::Libpq, target)]);
    psql.env("PGPASSWORD", password).output().is_ok_and(|output| output.status.success())
}

/// The user that runs PostgreSQL.
struct Owner {
    uid: u32,
    gid: u32,
}

/// `None` unless this process is that user, or root.
fn owner(config: &Config) -> Option<Owner> {
    let meta = config.socket_dir().metadata().ok()?;
    [0, meta.uid()]
        .contains(&geteuid().as_raw())
        .then(|| Owner { uid: meta.uid(), gid: meta.gid() })
}

/// Acts as the owner, who could otherwise let root shorten any file, through a link in place of the reserve.
fn make_room(config: &Config, owner: &Owner) {
    let own = setfsuid(Uid::from_raw(owner.uid));
    let made = room::before_operator(&config.postgresql.data_dir);
    setfsuid(own);
    match made {
        Ok(false) => {}
        Ok(true) => crate::output::warn(
            "the volume is full, so this session gets a part of the reserve; stop the program that fills it, or it takes that, too",
        ),
        Err(why) => {
            crate::output::warn(&format!("cannot use the reserve of the full volume: {why}"))
        }
    }
}

fn is_local(status: &ClusterReport, args: &TargetArgs, config: &Config) -> bool {
    let own =
        status.members.iter().find(|member| member.name == config.name && member.admits_clients);
    args.proxy.is_none() && own.is_some_and(|own| is_wanted(own, args))
}

fn is_wanted(member: &MemberReport, args: &TargetArgs) -> bool {
    args.member.as_ref().map_or(args.role.matches(member), |name| *name == member.name.0)
}

/// On the socket, the owner becomes the superuser without a password.
fn use_socket(psql: &mut Command, target: &mut Target, config: &Config, owner: &Owner) {
    target.hosts =
        vec![(config.socket_dir().display().to_string(), config.postgresql.port.to_string())];
    target.verification = None;
    if geteuid().is_root() {
        let home =
            User::from_uid(Uid::from_raw(owner.uid)).ok().flatten().map(|user| ("HOME", user.dir));
        psql.uid(owner.uid).gid(owner.gid).envs(home);
    }
}
