//! The list of the commands. Each has a file, with its arguments; related ones share a file. Doc comments of commands and
//! arguments are the text of `--help` and of docs/cli.md.

mod access_control;
pub(crate) mod act;
mod adopt;
mod agent;
pub(crate) mod apply;
mod backup;
mod chart;
pub mod config;
pub(crate) mod doctor;
mod drill;
pub(crate) mod dsn;
pub(crate) mod edit_config;
mod enable_backups;
mod events;
mod explain;
mod external_proxies;
mod failover;
mod fence;
pub mod habits;
pub mod help;
mod history;
mod import;
pub(crate) mod init;
mod list;
mod long_work;
pub(crate) mod member;
mod migrate;
mod pause;
pub(crate) mod pki;
mod procedure;
mod promote;
pub(crate) mod proxy;
mod psql;
mod psql_arguments;
mod ready;
pub(crate) mod recover;
mod reinit;
pub(crate) mod reload;
mod report;
mod restart;
mod restore;
mod restore_objects;
mod restore_to_dir;
mod run;
mod schedule;
mod shell;
mod show_config;
mod switchover;
mod ui;
mod upgrade;
pub(crate) mod version;

use std::future::Future;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::args::*;
use crate::demo;
use crate::failure::Failure;

/// High availability for PostgreSQL
#[derive(Debug, Parser)]
#[command(
    name = "howdah",
    version,
    after_help = "Exit codes: 0 done, 1 refused or a check found a problem, 2 error, 64 usage or \
                  configuration error. `howdah run` also returns 70 for an internal error or a \
                  failed fsync, and 78 if a directory is damaged or belongs to another cluster, or if \
                  this member was removed from the cluster."
)]
pub struct Cli {
    #[command(flatten, next_help_heading = "Global options")]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run this member: the guard, the agent and PostgreSQL
    #[command(after_long_help = "Examples:\n  howdah run -c /etc/howdah/howdah.yml")]
    Run(run::RunArgs),
    /// The agent, started by the guard
    #[command(hide = true)]
    Agent(agent::StartedAgentArgs),
    /// In a pod of the Helm chart, wait until the values of the release are in force
    #[command(after_long_help = "Examples:\n  howdah chart wait")]
    Chart(chart::ChartArgs),
    /// Run only the proxy, without PostgreSQL and without a vote
    #[command(
        after_long_help = "Examples:\n  howdah proxy -c /etc/howdah/proxy.yml\n  howdah proxy --pgbouncer /var/run/postgresql:6432"
    )]
    Proxy(proxy::ProxyArgs),
    /// Check whether the member or the proxy on this machine is ready, or each member in --endpoint
    #[command(
        after_long_help = "Examples:\n  howdah ready\n  systemctl restart howdah && howdah ready --wait 120"
    )]
    Ready(ready::ReadyArgs),
    /// Create the certificates, configurations and installation commands for a new cluster
    #[command(
        after_long_help = "Examples:\n  howdah init --scope main n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3\n  howdah init --scope main --install n1=admin@10.0.0.1 n2=admin@10.0.0.2 n3=admin@10.0.0.3\n  howdah init --scope main n1=10.0.0.1 n2=10.0.0.2 --witness w=10.0.0.3\n  howdah init --scope main --without-ca-key n1=db1.example.org n2=db2.example.org n3=db3.example.org"
    )]
    Init(Box<InitArgs>),
    /// Run a test cluster of real PostgreSQL servers on this machine
    #[command(after_long_help = "Examples:\n  howdah demo\n  howdah demo --tour --profile fast")]
    Demo(DemoArgs),
    /// List the members and their states; `status` is another name
    #[command(alias = "status")]
    #[command(
        after_long_help = "Examples:\n  howdah list\n  howdah list -e          # with activities, tags and pending restarts\n  howdah list -o json --endpoint 10.0.0.1:7432,10.0.0.2:7432"
    )]
    List(list::ListArgs),
    /// Show the members as a tree, with the standbys below the leader
    #[command(after_long_help = "Examples:\n  howdah topology")]
    Topology(list::ListArgs),
    /// Watch the cluster in the terminal, with keys for the everyday commands
    #[command(after_long_help = "Examples:\n  howdah top")]
    Top,
    /// Serve the web page on this machine, with your credentials; it continues when a member fails
    #[command(
        after_long_help = "Examples:\n  howdah ui --keys main/admin --endpoint 10.0.0.1:7432"
    )]
    Ui(ui::UiArgs),
    /// List changes of leader, outages and drills or, with --lost, the transactions that were lost
    #[command(
        after_long_help = "Examples:\n  howdah history -e          # with the steps of each outage\n  howdah history -o json\n  howdah history --lost      # transactions that were lost in a failover"
    )]
    History(history::HistoryArgs),
    /// Explain the current leader, or why there is none
    #[command(
        after_long_help = "Examples:\n  howdah explain          # now\n  howdah explain 7        # number 7 in `howdah history`"
    )]
    Explain(explain::ExplainArgs),
    /// List the events of the cluster
    #[command(after_long_help = "Examples:\n  howdah events --follow -o json")]
    Events(events::EventsArgs),
    /// Print the last lines of a member's logs, without passwords and SQL statements
    #[command(after_long_help = "Examples:\n  howdah logs n2 -n 100")]
    Logs(report::LogsArgs),
    /// Write an archive for a bug report: status, history, events, settings and logs, without passwords
    #[command(after_long_help = "Examples:\n  howdah report")]
    Report(report::ReportArgs),
    /// Cause a switchover or a failover, and measure it with a client
    #[command(
        after_long_help = "Examples:\n  howdah drill switchover\n  howdah drill failover --dry-run"
    )]
    Drill(drill::DrillArgs),
    /// Make another member the leader, without losing a write
    #[command(
        after_long_help = "Examples:\n  howdah switchover --dry-run\n  howdah switchover --candidate n2 --yes"
    )]
    Switchover(switchover::SwitchoverArgs),
    /// Replace a leader that has failed, or that cannot hand over
    #[command(
        after_long_help = "Examples:\n  howdah failover --candidate n3\n  howdah failover --leader-is-stopped      # in maintenance mode, if the leader is unreachable"
    )]
    Failover(failover::FailoverArgs),
    /// Make a standby cluster accept writes, after its source has stopped
    #[command(
        after_long_help = "Examples:\n  howdah promote --wait\n  howdah promote --allow-data-loss      # if the source is lost"
    )]
    Promote(promote::PromoteArgs),
    /// Replace a standby's data with a new copy of the leader's
    #[command(after_long_help = "Examples:\n  howdah reinit n3 --yes")]
    Reinit(reinit::ReinitArgs),
    /// Restart PostgreSQL on members, one after the other; their roles remain, except with --rolling
    #[command(
        after_long_help = "Examples:\n  howdah restart n2\n  howdah restart --pending --yes\n  \
                                 howdah restart --rolling --yes   # the standbys, a switchover, the old leader\n  \
                                 howdah restart --agents          # runs a newly installed Howdah"
    )]
    Restart(restart::RestartArgs),
    /// Upgrade PostgreSQL to a new major version, with a pause of seconds and a way back
    #[command(
        after_long_help = "Examples:\n  howdah upgrade --to 18 --dry-run\n  howdah upgrade --to 18\n  howdah upgrade --finish\n  howdah upgrade --undo"
    )]
    Upgrade(upgrade::UpgradeArgs),
    /// Move a database in from RDS or any other PostgreSQL, with a pause of seconds
    #[command(
        after_long_help = "Examples:\n  howdah migrate postgres://admin@old.example.org/shop --dry-run\n  howdah migrate postgres://admin@old.example.org/shop\n  howdah migrate --finish shop\n  howdah migrate --cancel shop"
    )]
    Migrate(migrate::MigrateArgs),
    /// Cancel a scheduled switchover, or scheduled restarts
    #[command(after_long_help = "Examples:\n  howdah flush switchover\n  howdah flush restart n2")]
    Flush(schedule::FlushArgs),
    /// Reload the configuration of members
    #[command(after_long_help = "Examples:\n  howdah reload\n  howdah reload n2 -o json")]
    Reload(reload::ReloadArgs),
    /// Turn on maintenance mode: PostgreSQL is not started, stopped or promoted automatically
    #[command(after_long_help = "Examples:\n  howdah pause")]
    Pause(pause::WaitArgs),
    /// Turn off maintenance mode, or admit clients after a restore
    #[command(after_long_help = "Examples:\n  howdah resume")]
    Resume(pause::WaitArgs),
    /// Stop PostgreSQL on a member and keep it stopped
    #[command(
        after_long_help = "Examples:\n  howdah fence n3\n  howdah fence n1 --yes   # if n1 is the leader, it hands over first"
    )]
    Fence(fence::FenceArgs),
    /// Start PostgreSQL on a fenced member again
    #[command(after_long_help = "Examples:\n  howdah unfence n3")]
    Unfence(fence::FenceArgs),
    /// Add, replace, remove and list members
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Continue with the remaining members after the majority is lost for good
    #[command(
        after_long_help = "Examples:\n  howdah recover --dry-run\n  howdah recover --lost n1,n2"
    )]
    Recover(recover::RecoverArgs),
    /// Continue the cluster with the data that this stopped member has now, for example after pg_upgrade
    #[command(after_long_help = "Examples:\n  howdah adopt && systemctl start howdah")]
    Adopt(adopt::AdoptArgs),
    /// Make members, cluster-wide settings, roles and databases equal to a file
    #[command(
        after_long_help = "Examples:\n  howdah apply --export cluster.yml\n  howdah apply cluster.yml --dry-run\n  howdah apply cluster.yml --yes"
    )]
    Apply(apply::ApplyArgs),
    /// Take, list, verify and test backups
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Restore a table, a database or the whole cluster from the backups
    #[command(
        after_long_help = "Examples:\n  howdah restore --database shop --table orders\n  howdah restore --at '2030-05-01 14:30:00+02' --dry-run\n  howdah restore --to-name before_upgrade\n  howdah restore --undo\n  howdah restore --at '2030-05-01 14:30:00+02' --to-dir /var/tmp/before"
    )]
    Restore(RestoreArgs),
    /// Show the cluster-wide configuration
    #[command(after_long_help = "Examples:\n  howdah show-config -o json")]
    ShowConfig,
    /// Change the cluster-wide configuration, in an editor or with options
    #[command(
        after_long_help = "Examples:\n  howdah edit-config\n  howdah edit-config -s synchronous_mode=quorum -p work_mem=16MB\n  \
                           howdah edit-config -p work_mem=null --yes   # removes the parameter"
    )]
    EditConfig(EditConfigArgs),
    /// Convert a configuration of Patroni, and print it with remarks
    #[command(
        after_long_help = "Examples:\n  (umask 077; howdah import patroni.yml --partners 10.0.0.2,10.0.0.3 > howdah.yml)"
    )]
    Import(ImportArgs),
    /// Print a connection string that finds the right member, even after a failover
    #[command(
        after_long_help = "Examples:\n  howdah dsn\n  howdah dsn --role replica --format jdbc\n  howdah dsn --proxy 5000      # through the members' proxies\n  howdah dsn --proxy 127.0.0.1:5000 --format jdbc      # through `howdah proxy` on the application's machine"
    )]
    Dsn(DsnArgs),
    /// Run psql on the right member
    #[command(
        after_long_help = "Examples:\n  howdah psql\n  howdah psql -r replica -- -c 'SELECT 1'"
    )]
    Psql(PsqlArgs),
    /// Configure HAProxy in front of the cluster
    #[command(subcommand)]
    Haproxy(HaproxyCommand),
    /// Configure PgBouncer in front of Howdah's proxy
    #[command(subcommand)]
    Pgbouncer(PgbouncerCommand),
    /// Create, renew and inspect certificates
    #[command(subcommand)]
    Pki(PkiCommand),
    /// Manage tokens, for scripts and for people without a certificate
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show the audit log: who ran which command, from where, and with which result
    #[command(after_long_help = "Examples:\n  howdah audit\n  howdah audit -o json")]
    Audit,
    /// Replace the passwords for replication and rewinding, without an interruption
    #[command(after_long_help = "Examples:\n  howdah rotate-passwords")]
    RotatePasswords,
    /// List the problems of the cluster and of this machine, with remedies
    #[command(after_long_help = "Examples:\n  howdah doctor\n  howdah doctor -o json")]
    Doctor,
    /// Print a completion script for a shell
    #[command(
        after_long_help = "Examples:\n  howdah completions bash > /etc/bash_completion.d/howdah"
    )]
    Completions(shell::CompletionsArgs),
    /// Print or write manual pages
    #[command(after_long_help = "Examples:\n  howdah man --dir /usr/local/share/man/man1")]
    Man(shell::ManArgs),
    /// Check and explain configurations; list and restore versions of the cluster-wide one
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Show the version of this program, and of PostgreSQL on the members if one can be reached
    #[command(after_long_help = "Examples:\n  howdah version -o json")]
    Version,
}

/// Runs a command, prints its error, and returns the exit code.
pub fn dispatch(cli: Cli) -> ExitCode {
    let global = cli.global;
    let result = match cli.command {
        Command::Run(args) => run::run(&global, &args),
        Command::Agent(args) => agent::run(&global, &args),
        Command::Chart(args) => block_on(chart::run(&global, &args)),
        Command::Proxy(args) => block_on(proxy::run(&global, &args)),
        Command::Ready(args) => block_on(ready::run(&global, &args)),
        Command::Init(args) => block_on(init::run(&global, &args)),
        Command::Demo(args) => block_on(demo::run(&args, global.output)),
        Command::List(args) => block_on(list::run(&args.format.applied_to(global), &args, false)),
        Command::Topology(args) => {
            block_on(list::run(&args.format.applied_to(global), &args, true))
        }
        Command::History(args) => block_on(history::run(&args.format.applied_to(global), &args)),
        Command::Top => block_on(crate::top::run(&global)),
        Command::Ui(args) => block_on(ui::run(&global, &args)),
        Command::Logs(args) => block_on(report::logs(&global, &args)),
        Command::Report(args) => block_on(report::run(&global, &args)),
        Command::Drill(args) => block_on(drill::run(&global, &args)),
        Command::Explain(args) => block_on(explain::run(&global, &args)),
        Command::Events(args) => block_on(events::run(&global, &args)),
        Command::Switchover(args) => block_on(switchover::run(&global, &args)),
        Command::Failover(args) => block_on(failover::run(&global, &args)),
        Command::Promote(args) => block_on(promote::run(&global, &args)),
        Command::Reinit(args) => block_on(reinit::run(&global, &args)),
        Command::Config(command) => block_on(config::run(&global, command)),
        Command::EditConfig(args) => block_on(edit_config::run(&global, &args)),
        Command::Import(args) => import::run(&args),
        Command::Restart(args) => block_on(restart::run(&global, &args)),
        Command::Upgrade(args) => block_on(upgrade::run(&global, &args)),
        Command::Migrate(args) => block_on(migrate::run(&global, &args)),
        Command::Flush(args) => block_on(schedule::flush(&global, &args)),
        Command::Reload(args) => block_on(reload::run(&global, &args)),
        Command::Pause(_) => block_on(pause::run(&global, true)),
        Command::Resume(_) => block_on(pause::run(&global, false)),
        Command::Fence(args) => block_on(fence::run(&global, &args, true)),
        Command::Unfence(args) => block_on(fence::run(&global, &args, false)),
        Command::Member(command) => block_on(member::run(&global, &command)),
        Command::Recover(args) => block_on(recover::run(&global, &args)),
        Command::Adopt(args) => block_on(adopt::run(&global, &args)),
        Command::Apply(args) => block_on(apply::run(&global, &args)),
        Command::Backup(BackupCommand::Enable(args)) => {
            block_on(enable_backups::run(&global, &args))
        }
        Command::Backup(BackupCommand::Use(command)) => block_on(backup::run(&global, command)),
        Command::Restore(args) => match &args.to_dir {
            Some(dir) => restore_to_dir::run(&global, &args, dir),
            None if args.database.is_some() => block_on(restore_objects::run(&global, &args)),
            None => block_on(restore::run(&global, &args)),
        },
        Command::ShowConfig => block_on(show_config::run(&global)),
        Command::Dsn(args) => block_on(dsn::run(&global, &args)),
        Command::Psql(args) => block_on(psql::run(&global, &args)),
        Command::Haproxy(HaproxyCommand::Config(args)) => {
            block_on(external_proxies::haproxy(&global, &args))
        }
        Command::Pgbouncer(PgbouncerCommand::Config(args)) => {
            external_proxies::pgbouncer(&global, &args)
        }
        Command::Pki(command) => run_pki(&global, &command),
        Command::Token(command) => block_on(run_token(&global, &command)),
        Command::Audit => block_on(access_control::audit(&global)),
        Command::RotatePasswords => block_on(access_control::rotate(&global)),
        Command::Doctor => block_on(doctor::run(&global)),
        Command::Completions(args) => shell::completions(&args),
        Command::Man(args) => shell::man(&args),
        Command::Version => block_on(version::run(&global)),
    };
    exit_code(result)
}

/// Prints the failure, if there is one.
fn exit_code(result: Result<u8, Failure>) -> ExitCode {
    match result {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            if !matches!(failure, Failure::BrokenPipe) {
                // If stderr is closed, the exit code still reports the failure.
                crate::output::report("howdah: ", &failure.to_string());
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

async fn run_token(global: &Global, command: &TokenCommand) -> Result<u8, Failure> {
    match command {
        TokenCommand::Create(args) => access_control::create(global, args).await,
        TokenCommand::List => access_control::list(global).await,
        TokenCommand::Revoke(args) => {
            access_control::revoke(global, &args.name, args.certificate).await
        }
    }
}

fn run_pki(global: &Global, command: &PkiCommand) -> Result<u8, Failure> {
    match command {
        PkiCommand::Init(args) => pki::init(global, args),
        PkiCommand::Issue(args) => pki::issue(global, args),
        PkiCommand::Renew(args) => pki::renew(global, args),
        PkiCommand::Ca(args) => pki::ca(global, args),
        PkiCommand::Status(args) => pki::status(global, args),
    }
}

/// Runs a future on this thread. A client needs no other thread. The demo must start its members on the main thread,
/// because the kernel tells them to stop when the thread that started them ends.
fn block_on<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    block_on_boxed(Box::pin(future))
}

/// With the box, the runtime is compiled once instead of once for each command.
fn block_on_boxed<T>(
    future: futures::future::LocalBoxFuture<'_, Result<T, Failure>>,
) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Failure::io("cannot start the runtime"))?;
    runtime.block_on(future)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use clap::CommandFactory;

    use super::*;

    #[test]
    fn definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn options_are_accepted_before_and_after_the_command() {
        let cli = Cli::try_parse_from(["howdah", "-o", "json", "list"]).unwrap();
        assert_eq!(cli.global.output, Format::Json);
        let cli = Cli::try_parse_from(["howdah", "list", "-o", "yaml", "-c", "/x.yml"]).unwrap();
        assert_eq!(cli.global.output, Format::Yaml);
        assert_eq!(cli.global.config, Some(PathBuf::from("/x.yml")));
    }
}
