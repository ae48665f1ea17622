//! `howdah member`: adds, replaces, removes and lists members.

mod files;
pub(crate) mod list;
mod origin;
mod site;

use std::path::PathBuf;

use howdah_core::report::ClusterReport;
use howdah_core::status::{MemberReport, MemberState};
use howdah_rpc::control::{BackupSectionRequest, BackupsRequest, MemberRequest, Progress};
use serde::Serialize;
use tonic::Streaming;

use super::act::{Confirm, follow, say, say_lines, show_cluster, unknown_member};
use super::init::MemberArg;
use super::init::remote::{self, MachineCheck, Purpose};
use crate::args::Global;
use crate::client::{self, Endpoints, Reached};
use crate::failure::{DONE, Failure};
use crate::output;
use crate::own_files::scratch_dir;
use files::{NewMember, Running};

#[derive(Debug, clap::Subcommand)]
pub enum MemberCommand {
    /// Create the files of a new member, and print the command that installs it
    #[command(
        after_long_help = "Examples:\n  howdah member add n4=admin@10.0.0.4 --install\n  howdah member add w=10.0.0.9 --witness\n  howdah member add d1=10.1.0.1 --site dr\n  \
                           howdah member add n4      # creates no files; lets a removed member return"
    )]
    Add(AddArgs),
    /// Create the files for a new machine of a member, and print the command that installs it
    #[command(
        after_long_help = "Examples:\n  howdah member replace n2\n  howdah member replace n2=admin@10.0.0.9 --install"
    )]
    Replace(ReplaceArgs),
    /// Remove members while clients write; a leader hands over first
    #[command(
        after_long_help = "Examples:\n  howdah member remove n4 --dry-run\n  howdah member remove n4 n5 --yes"
    )]
    Remove(RemoveArgs),
    /// List the members with their votes, sites, zones and versions
    #[command(after_long_help = "Examples:\n  howdah member list")]
    List,
}

#[derive(Debug, clap::Args)]
pub struct AddArgs {
    /// Its name, and the DNS name or IP address at which other members and clients reach it
    #[arg(value_name = "NAME[=HOST]")]
    pub member: String,
    /// It has no PostgreSQL, and only votes
    #[arg(long)]
    pub witness: bool,
    #[command(flatten)]
    pub files: FileArgs,
}

#[derive(Debug, clap::Args)]
pub struct ReplaceArgs {
    /// Its name, and the host of the new machine (default: that of the old one)
    #[arg(value_name = "NAME[=HOST]")]
    pub member: String,
    #[command(flatten)]
    pub files: FileArgs,
}

#[derive(Debug, clap::Args)]
pub struct FileArgs {
    /// The directory that `howdah init` has created (default: the one that contains --keys, or ./SCOPE; a member does not need it)
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Copy the configuration of this member in DIR, or this file (default: the member's own, or the newest in DIR, with the leader's present settings)
    #[arg(long, value_name = "MEMBER|FILE")]
    pub like: Option<String>,
    /// Value of the tag `zone`
    #[arg(long)]
    pub zone: Option<String>,
    /// Value of the tag `site` (default: that of the old machine, or main; the leader's site if main has no server)
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub site: Option<String>,
    /// Install and start the member through ssh, and wait until it is ready, instead of printing the command
    #[arg(long)]
    pub install: bool,
    /// Check everything, with --install also the new machine, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Debug, clap::Args)]
pub struct RemoveArgs {
    /// Names of the members, which are removed one after the other
    #[arg(required = true, value_name = "MEMBER")]
    pub members: Vec<String>,
    /// Show every precondition, for each member alone, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

/// The output of `add` and `replace` for programs. Fields may be added, but not renamed.
#[derive(Debug, Default, Serialize)]
pub struct FilesView {
    pub dry_run: bool,
    pub name: String,
    /// The directory with the member's files; null if the command creates none.
    pub dir: Option<PathBuf>,
    /// The configuration that was copied.
    pub like: Option<PathBuf>,
    /// The shell command that installs and starts the member.
    pub install: Option<String>,
    /// The member was installed with `--install`, and is ready.
    pub installed: bool,
    pub warnings: Vec<String>,
    /// The voters, and what failures will mean when the member has joined.
    pub outlook: Option<String>,
}

pub(super) async fn run(global: &Global, command: &MemberCommand) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let mut reached = client::reach(&endpoints).await?;
    let view = match command {
        MemberCommand::Add(args) => add(global, args, &mut reached).await?,
        MemberCommand::Replace(args) => replace(global, args, &mut reached).await?,
        MemberCommand::Remove(args) => return remove(global, args, &endpoints, &reached).await,
        MemberCommand::List => return list::print(global.output, &reached.status),
    };
    let outlook = view
        .outlook
        .as_ref()
        .map(|outlook| format!("\nWith {}: {outlook}\n", view.name))
        .unwrap_or_default();
    output::print(&output::render(global.output, &view, || for_people(&view) + &outlook)?)?;
    Ok(DONE)
}

fn require_majority(status: &ClusterReport) -> Result<(), Failure> {
    if status.voters.has_quorum {
        return Ok(());
    }
    Err(Failure::Refused(howdah_core::OperationError::NoMajority.to_string()))
}

async fn add(global: &Global, args: &AddArgs, reached: &mut Reached) -> Result<FilesView, Failure> {
    let status = &reached.status.clone();
    let dry_run = args.files.dry_run;
    require_majority(status)?;
    let prospect = |name: &str, is_witness| site::outlook(status, (name, is_witness), &args.files);
    if !args.member.contains('=') {
        if args.files.install {
            return Err(Failure::Usage(format!(
                "--install needs the machine; write {}=USER@HOST",
                args.member
            )));
        }
        site::check(status, args.files.site.as_deref())?;
        if !dry_run {
            admit(reached, &args.member).await?;
        }
        let outlook = Some(prospect(&args.member, args.witness));
        return Ok(FilesView {
            dry_run,
            name: args.member.clone(),
            outlook,
            ..FilesView::default()
        });
    }
    let member = MemberArg::parse(&status.scope, &args.member, args.witness)?;
    if let Some(known) = status.any_member(&member.name) {
        if args.files.install && runs_on(global, known, &member).await? {
            return until_ready(
                global,
                &known.control_address,
                FilesView { dry_run, name: member.name, ..FilesView::default() },
            )
            .await;
        }
        let name = member.name;
        let text = format!(
            "{name} is a member already; for a new machine, run `howdah member replace {}`",
            args.member
        );
        return Err(Failure::Refused(text));
    }
    let outlook = prospect(&member.name, member.is_witness);
    let mut new = plan(global, &args.files, reached, member).await?;
    new.view.outlook = Some(outlook);
    if !dry_run {
        admit(reached, &new.view.name).await?;
    }
    carry_out(global, &args.files, new).await
}

/// Whether an earlier command has installed this machine. The member must answer itself, because the others notice only after
/// some seconds that it has been stopped.
async fn runs_on(
    global: &Global,
    known: &MemberReport,
    wanted: &MemberArg,
) -> Result<bool, Failure> {
    let address = &known.control_address;
    if known.state == MemberState::Unreachable || files::host_of(address) != wanted.host {
        return Ok(false);
    }
    let reached = client::reach(&member_at(global, address)?).await;
    Ok(reached.is_ok_and(|reached| reached.status.answered_by == known.name))
}

fn member_at(global: &Global, address: &str) -> Result<Endpoints, Failure> {
    Ok(Endpoints { addresses: vec![address.to_owned()], ..client::endpoints(global)? })
}

async fn carry_out(global: &Global, args: &FileArgs, new: NewMember) -> Result<FilesView, Failure> {
    if !args.dry_run {
        new.write()?;
    }
    if !args.install {
        return Ok(new.view);
    }
    // Print the warnings first, because they may explain a failure of the remote check.
    new.view.warnings.iter().for_each(|warning| output::warn(warning));
    if args.dry_run {
        return rehearse(new);
    }
    let machine = [new.installation];
    remote::check(&machine, Purpose::NewMachine)?;
    remote::install(&machine, Purpose::NewMachine)?;
    until_ready(global, &new.address, new.view).await
}

/// The check of a machine needs the member's files. They contain keys, so they are gone before ssh can keep the user waiting.
fn rehearse(mut new: NewMember) -> Result<FilesView, Failure> {
    let scratch = scratch_dir().map_err(Failure::io("cannot create a temporary directory"))?;
    new.installation.dir = scratch.path().to_owned();
    new.write()?;
    let check = MachineCheck::of(&new.installation, Purpose::NewMachine)?;
    drop(scratch);
    remote::run_checks(&[check])?;
    Ok(FilesView { install: None, ..new.view })
}

async fn until_ready(
    global: &Global,
    address: &str,
    view: FilesView,
) -> Result<FilesView, Failure> {
    remote::wait_until_ready(&member_at(global, address)?).await?;
    Ok(FilesView { installed: true, ..view })
}

/// The files of `howdah init` lack what was added on the members later.
async fn plan(
    global: &Global,
    args: &FileArgs,
    reached: &mut Reached,
    member: MemberArg,
) -> Result<NewMember, Failure> {
    super::switchover::require_sites(&reached.status, args.site.as_deref().unwrap_or_default())?;
    site::check(&reached.status, args.site.as_deref())?;
    let running = running_configuration(global, args, reached).await?;
    let mut new = NewMember::plan(global, args, &reached.status, member, running)?;
    // The call fails if that member has no backups.
    if new.lacks_backup()
        && reached.client.backups(BackupsRequest { tasks_only: true }).await.is_ok()
    {
        let text = "the cluster has backups, but the new file has no section `backup`, so this member would lead without \
                    archiving; copy that section from a running member before you install it";
        new.view.warnings.push(text.to_owned());
    }
    Ok(new)
}

/// Asks the leader, because a witness lacks most sections, and a standby can have a special purpose.
async fn running_configuration(
    global: &Global,
    args: &FileArgs,
    reached: &mut Reached,
) -> Result<Running, Failure> {
    let ask =
        async |client: &mut client::Client| client.backup_section(BackupSectionRequest {}).await;
    let leader = reached.status.members.iter().find(|member| member.leads());
    let address = leader.map_or(&reached.address, |leader| &leader.control_address);
    let answer = match client::ask_one(address, &client::endpoints(global)?, ask).await {
        Ok(answer) => answer,
        Err(_) => {
            ask(&mut reached.client).await.map(tonic::Response::into_inner).unwrap_or_default()
        }
    };
    let object = |json: &str| serde_json::from_str(json).ok().filter(serde_json::Value::is_object);
    let common = object(&answer.common_json).filter(|_| args.like.is_none() && leader.is_some());
    Ok(common.map_or_else(|| Running::Backup(object(&answer.json)), Running::Common))
}

pub(super) async fn admit(reached: &mut Reached, name: &str) -> Result<(), Failure> {
    let request = MemberRequest { member: name.to_owned(), dry_run: false };
    finish(reached.client.add_member(request).await?.into_inner()).await
}

/// Waits for the end of an operation, and prints nothing.
async fn finish(mut stream: Streaming<Progress>) -> Result<(), Failure> {
    while let Some(step) = stream.message().await? {
        if step.finished {
            return if step.done { Ok(()) } else { Err(Failure::Refused(step.text)) };
        }
    }
    Err(Failure::Error("lost the connection to the member; see `howdah member list`".to_owned()))
}

async fn replace(
    global: &Global,
    args: &ReplaceArgs,
    reached: &mut Reached,
) -> Result<FilesView, Failure> {
    let status = &reached.status;
    let name = args.member.split('=').next().unwrap_or_default();
    let old = status.any_member(name).ok_or_else(|| unknown_member(name))?;
    require_majority(status)?;
    let same_host = || format!("{name}={}", files::host_of(&old.control_address));
    let text = if args.member.contains('=') { args.member.clone() } else { same_host() };
    let member = MemberArg::parse(&status.scope, &text, old.is_witness())?;
    if args.files.install && !args.files.dry_run && runs_on(global, old, &member).await? {
        return until_ready(
            global,
            &old.control_address,
            FilesView { name: member.name, ..FilesView::default() },
        )
        .await;
    }
    let is_running = old.state != MemberState::Unreachable;
    if is_running && !args.files.dry_run {
        return Err(Failure::Refused(format!(
            "{name} is still running; stop Howdah there, and repeat the command after some seconds, or use `howdah member add` with \
             another name and then `howdah member remove {name}`"
        )));
    }
    let outlook = site::outlook(status, (&member.name, member.is_witness), &args.files);
    let mut new = plan(global, &args.files, reached, member).await?;
    new.view.outlook = Some(outlook);
    let view = carry_out(global, &args.files, new).await?;
    if is_running {
        return Err(Failure::Refused(format!(
            "{name} is still running; all other preconditions are met, so it can be replaced once it is down"
        )));
    }
    Ok(view)
}

fn for_people(view: &FilesView) -> String {
    let name = &view.name;
    let verb = if view.dry_run { "Would create" } else { "Created" };
    if view.installed {
        return format!("{name} is installed and ready.\n");
    }
    let (Some(dir), Some(like), Some(install)) = (&view.dir, &view.like, &view.install) else {
        return match view.dry_run {
            true => format!("All preconditions are met for {name}; nothing was changed.\n"),
            false => format!("{name} may join. Start Howdah there; `howdah list` then shows it.\n"),
        };
    };
    let warnings: String =
        view.warnings.iter().map(|warning| format!("Warning: {warning}.\n")).collect();
    format!(
        "{verb} {}, with the configuration of {}.\n{warnings}\nInstall and start {name} with the following command. \
         The package postgresql-howdah must be installed there and,\nunless it is a witness, the same version of \
         PostgreSQL as on the other members:\n\n{install}\n",
        dir.display(),
        like.display()
    )
}

async fn remove(
    global: &Global,
    args: &RemoveArgs,
    endpoints: &Endpoints,
    reached: &Reached,
) -> Result<u8, Failure> {
    let status = &reached.status;
    if let Some(name) = args.members.iter().find(|name| status.any_member(name).is_none()) {
        return Err(unknown_member(name));
    }
    show_cluster(global.output, reached)?;
    say_lines(
        global.output,
        &format!("Without {}: {}", args.members.join(", "), status.outlook(None, &args.members)),
    )?;
    let is_removed = |member: &MemberReport| args.members.contains(&member.name.0);
    if args.dry_run {
        super::long_work::name(status, is_removed);
    } else {
        let question = format!(
            "PostgreSQL stops on a removed member, and its data stays on its disk. Are you sure you want to remove {}?",
            args.members.join(", ")
        );
        super::long_work::confirm(global, (&question, &Confirm::Yes, args.yes), is_removed).await?;
    }
    let code = remove_all(global, endpoints, status, &args.members, args.dry_run).await?;
    if code == DONE && !args.dry_run {
        let advice = "Disable the service there: `systemctl disable --now howdah`. That machine still has a valid \
                      certificate and the cluster's passwords; if others can read its disk, see docs/members.md.";
        say(global.output, advice)?;
    }
    Ok(code)
}

/// Members that are unreachable go first, and the leader goes last, so that it hands over only once.
pub(super) async fn remove_all(
    global: &Global,
    endpoints: &Endpoints,
    status: &ClusterReport,
    names: &[String],
    dry_run: bool,
) -> Result<u8, Failure> {
    let mut members: Vec<_> =
        status.all_members().filter(|member| names.contains(&member.name.0)).collect();
    members.sort_by_key(|member| (member.state != MemberState::Unreachable, member.leads()));
    if status.members.iter().all(|member| names.contains(&member.name.0)) && members.len() > 1 {
        return Err(Failure::Refused("at least one member with PostgreSQL must remain".to_owned()));
    }
    let mut worst = DONE;
    for member in members {
        let mut reached = client::reach_other(endpoints, status, member.name.as_str()).await?;
        let request = MemberRequest { member: member.name.0.clone(), dry_run };
        let stream = reached.client.remove_member(request).await?.into_inner();
        worst = worst.max(follow(global.output, dry_run, stream).await?);
        if worst != DONE && !dry_run {
            break;
        }
    }
    Ok(worst)
}
