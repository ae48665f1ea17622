//! The command line, defined with clap. Doc comments of arguments are the text of `--help` and of
//! docs/cli.md.

mod access_control;
mod backup;
mod config;
mod external_proxies;
mod init;
mod operate;
mod pki;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::failure;
pub use access_control::{TokenCommand, TokenCreateArgs, TokenRevokeArgs, TokenRole};
pub use backup::{BackupCommand, RestoreArgs, RunnerArgs};
pub use config::{CheckArgs, ConfigCommand, EditConfigArgs, ImportArgs, ReviewArgs};
pub use external_proxies::{HaproxyArgs, HaproxyCommand, PgbouncerArgs, PgbouncerCommand};
pub use init::InitArgs;
pub use operate::{
    CompletionsArgs, DsnArgs, DsnFormat, FenceArgs, FlushArgs, ManArgs, PsqlArgs, ReloadArgs,
    RestartArgs, Role, ScheduledKind, TargetArgs, WaitArgs, When,
};
pub use pki::{
    CertificateRole, PkiCommand, PkiInitArgs, PkiIssueArgs, PkiRenewArgs, PkiStatusArgs, days,
};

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

#[derive(Clone, Debug, Args)]
pub struct Global {
    /// A member's configuration: a file, or a directory with *.yml files (default: /etc/howdah/howdah.yml)
    #[arg(short = 'c', long = "config", value_name = "FILE", env = "HOWDAH_CONFIG", global = true)]
    pub config: Option<PathBuf>,
    /// Members to connect to, HOST:PORT, separated by commas
    #[arg(long, value_name = "HOST:PORT", env = "HOWDAH_ENDPOINT", global = true)]
    pub endpoint: Option<String>,
    /// Directory with your certificate, key and CA, as `howdah pki issue` creates it (default: those in the configuration)
    #[arg(long, value_name = "DIR", env = "HOWDAH_KEYS", global = true)]
    pub keys: Option<PathBuf>,
    /// File with a token, to use instead of a certificate; other users must not be able to read it
    #[arg(long, value_name = "FILE", env = "HOWDAH_TOKEN_FILE", global = true)]
    pub token_file: Option<PathBuf>,
    /// With --token-file: the CA's certificate, to verify the members (default: `tls.ca` in the configuration)
    #[arg(long, value_name = "FILE", env = "HOWDAH_CA", global = true)]
    pub ca: Option<PathBuf>,
    /// Format of the output
    #[arg(short = 'o', long, value_enum, default_value_t, global = true)]
    pub output: Format,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Text and tables.
    #[default]
    Table,
    /// JSON. Streams print one document per line.
    Json,
    /// YAML. If there are several documents, each begins with `---`.
    Yaml,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run this member: the guard, the agent and PostgreSQL
    #[command(after_long_help = "Examples:\n  howdah run -c /etc/howdah/howdah.yml")]
    Run(RunArgs),
    /// The agent, started by the guard
    #[command(hide = true)]
    Agent(AgentArgs),
    /// Create the certificates, configurations and installation commands for a new cluster
    #[command(
        after_long_help = "Examples:\n  howdah init --scope main n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3\n  howdah init --scope main --without-ca-key n1=db1.example.org n2=db2.example.org n3=db3.example.org"
    )]
    Init(InitArgs),
    /// Run a test cluster of real PostgreSQL servers on this machine
    #[command(after_long_help = "Examples:\n  howdah demo\n  howdah demo --tour --profile fast")]
    Demo(DemoArgs),
    /// List the members and their states
    #[command(
        after_long_help = "Examples:\n  howdah list\n  howdah list -e          # with activities, tags and pending restarts\n  howdah list -o json --endpoint 10.0.0.1:7432,10.0.0.2:7432"
    )]
    List(ListArgs),
    /// Show the members as a tree, with the standbys below the leader
    #[command(after_long_help = "Examples:\n  howdah topology")]
    Topology(ListArgs),
    /// List past leader changes or, with --lost, the transactions that they lost
    #[command(
        after_long_help = "Examples:\n  howdah history -o json\n  howdah history --lost      # transactions that were lost in a failover"
    )]
    History(HistoryArgs),
    /// Explain the current leader, or why there is none
    #[command(
        after_long_help = "Examples:\n  howdah explain          # now\n  howdah explain 7        # how epoch 7 began"
    )]
    Explain(ExplainArgs),
    /// List the events of the cluster
    #[command(after_long_help = "Examples:\n  howdah events --follow -o json")]
    Events(EventsArgs),
    /// Make another member the leader, without losing a write
    #[command(
        after_long_help = "Examples:\n  howdah switchover --dry-run\n  howdah switchover --candidate n2 --yes"
    )]
    Switchover(SwitchoverArgs),
    /// Replace a leader that has failed, or that cannot hand over
    #[command(
        after_long_help = "Examples:\n  howdah failover --candidate n3\n  howdah failover --holder-is-stopped      # in maintenance mode, if the leader is unreachable"
    )]
    Failover(FailoverArgs),
    /// Replace a standby's data with a new copy of the leader's
    #[command(after_long_help = "Examples:\n  howdah reinit n3 --yes")]
    Reinit(ReinitArgs),
    /// Restart PostgreSQL on members, one after the other; their roles remain, except with --rolling
    #[command(
        after_long_help = "Examples:\n  howdah restart n2\n  howdah restart --pending --yes\n  \
                                 howdah restart --rolling --yes   # the standbys, a switchover, the old leader"
    )]
    Restart(RestartArgs),
    /// Cancel a scheduled switchover, or scheduled restarts
    #[command(after_long_help = "Examples:\n  howdah flush switchover\n  howdah flush restart n2")]
    Flush(FlushArgs),
    /// Reload the configuration of members
    #[command(after_long_help = "Examples:\n  howdah reload\n  howdah reload n2 -o json")]
    Reload(ReloadArgs),
    /// Turn on maintenance mode: PostgreSQL is not started, stopped or promoted automatically
    #[command(after_long_help = "Examples:\n  howdah pause")]
    Pause(WaitArgs),
    /// Turn off maintenance mode
    #[command(after_long_help = "Examples:\n  howdah resume")]
    Resume(WaitArgs),
    /// Stop PostgreSQL on a member and keep it stopped
    #[command(
        after_long_help = "Examples:\n  howdah fence n3\n  howdah fence n1 --yes   # if n1 is the leader, it hands over first"
    )]
    Fence(FenceArgs),
    /// Start PostgreSQL on a fenced member again
    #[command(after_long_help = "Examples:\n  howdah unfence n3")]
    Unfence(FenceArgs),
    /// Take, list, verify and test backups
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Restore the whole cluster from its backups
    #[command(
        after_long_help = "Examples:\n  howdah restore --at '2030-05-01 14:30:00+02' --dry-run\n  howdah restore --to-name before_upgrade\n  howdah restore --undo"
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
    /// Print a connection string that leads to the right member, even after a failover
    #[command(
        after_long_help = "Examples:\n  howdah dsn\n  howdah dsn --role replica --format jdbc\n  howdah dsn --proxy 5000      # through the members' proxies"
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
    Completions(CompletionsArgs),
    /// Print or write manual pages
    #[command(after_long_help = "Examples:\n  howdah man --dir /usr/local/share/man/man1")]
    Man(ManArgs),
    /// Check and explain configurations; list and restore versions of the cluster-wide one
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Show the version of this program, and of PostgreSQL on the members if one can be reached
    #[command(after_long_help = "Examples:\n  howdah version -o json")]
    Version,
}

#[derive(Debug, Args)]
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

#[derive(Debug, Args)]
pub struct AgentArgs {
    /// Format of the log on stderr
    #[arg(long, value_enum)]
    pub log_format: Option<LogFormat>,
}

#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Directory for the demo, which is kept at the end (default: a new one below $TMPDIR or /var/tmp,
    /// which is removed at the end)
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub members: u8,
    /// Timers and ttl of the cluster
    #[arg(long, value_enum, default_value_t)]
    pub profile: ProfileArg,
    /// Time to live of the lease, in seconds
    #[arg(long, value_parser = seconds)]
    pub ttl: Option<Duration>,
    /// Whether commits wait for standbys
    #[arg(long, value_enum, default_value_t)]
    pub synchronous_mode: SyncArg,
    /// Cause a switchover and several failures, measure and report the outages, and exit
    #[arg(long)]
    pub tour: bool,
    /// Keep the directory, even without --dir
    #[arg(long)]
    pub keep: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ProfileArg {
    /// ttl 5 s.
    #[default]
    Default,
    /// ttl 2 s.
    Fast,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum SyncArg {
    /// Commits do not wait.
    #[default]
    Off,
    /// Commits wait for one standby, which Howdah chooses.
    On,
    /// Commits wait for any one of the standbys.
    Quorum,
}

impl SyncArg {
    /// The value of `synchronous_mode` in the configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            SyncArg::Off => "off",
            SyncArg::On => "on",
            SyncArg::Quorum => "quorum",
        }
    }

    /// How many of `standbys` are synchronous in a healthy cluster.
    pub fn synchronous_standbys(self, standbys: usize) -> usize {
        match self {
            SyncArg::Off => 0,
            SyncArg::On => standbys.min(1),
            SyncArg::Quorum => standbys,
        }
    }
}

#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// Show transactions that were lost in a failover; this asks every member
    #[arg(long)]
    pub lost: bool,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Print the list again after each change
    #[arg(short = 'W', long)]
    pub watch: bool,
    /// Print the list again every SECONDS seconds
    #[arg(short = 'w', value_name = "SECONDS", value_parser = seconds)]
    pub every: Option<Duration>,
    /// Also show what each member is doing, its tags and pending restarts
    #[arg(short = 'e', long, visible_short_alias = 'v', visible_alias = "verbose")]
    pub extended: bool,
}

#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// Epoch to explain (default: the current one)
    #[arg(default_value_t = 0, hide_default_value = true)]
    pub epoch: u64,
}

#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Wait for further events and print them
    #[arg(short, long)]
    pub follow: bool,
}

#[derive(Debug, Args)]
pub struct SwitchoverArgs {
    /// The current leader; the command is refused if another member is the leader
    #[arg(
        long,
        visible_alias = "primary",
        value_name = "MEMBER",
        default_value = "",
        hide_default_value = true
    )]
    pub leader: String,
    /// The new leader (default: the best candidate)
    #[arg(long, value_name = "MEMBER", default_value = "", hide_default_value = true)]
    pub candidate: String,
    /// Show every precondition and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Switch over at this time, such as 2030-05-01T02:00 (local time) or 2030-05-01T02:00Z
    #[arg(long, value_name = "TIME", conflicts_with = "dry_run")]
    pub scheduled: Option<When>,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct FailoverArgs {
    /// The preferred new leader; it wins only if no other eligible member has more WAL
    #[arg(long, value_name = "MEMBER", default_value = "", hide_default_value = true)]
    pub candidate: String,
    /// Show every precondition and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait for the synchronous standbys, although acknowledged writes may be lost; a majority of members must be reachable
    #[arg(long)]
    pub allow_data_loss: bool,
    /// In maintenance mode: confirm that you have checked that the unreachable leader's PostgreSQL is stopped
    #[arg(long)]
    pub holder_is_stopped: bool,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct ReinitArgs {
    /// Name of the member
    pub member: String,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
    /// Accepted for compatibility with patronictl: the command always waits
    #[arg(long, hide = true)]
    pub wait: bool,
    /// Accepted for compatibility with patronictl: the copy is always from the leader
    #[arg(long, hide = true)]
    pub from_leader: bool,
}

/// Parses a number of seconds, or a number with the unit `s` or `ms`.
fn seconds(text: &str) -> Result<Duration, String> {
    let (number, per_second) = match text.strip_suffix("ms") {
        Some(number) => (number, 1000.0),
        None => (text.strip_suffix('s').unwrap_or(text), 1.0),
    };
    let number: f64 = number.parse().map_err(|_| format!("invalid number of seconds `{text}`"))?;
    Duration::try_from_secs_f64(number / per_second).map_err(|error| error.to_string())
}

/// Prints clap's message: a usage error, or the text that `--help` or `--version` requests.
pub fn report(error: &clap::Error) -> ExitCode {
    let code = if error.use_stderr() { failure::USAGE } else { failure::DONE };
    // If printing fails, there is no other place to report it.
    let _ = error.print();
    if has_surplus_argument(error) {
        eprintln!(
            "\n  tip: unlike patronictl, howdah does not take the name of a cluster; use --endpoint or -c"
        );
    }
    ExitCode::from(code)
}

/// Whether there is a surplus argument. It may be the cluster's name, which patronictl expects.
fn has_surplus_argument(error: &clap::Error) -> bool {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg) else { return false };
    error.kind() == ErrorKind::UnknownArgument && !word.starts_with('-')
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn seconds_may_have_a_unit() {
        assert_eq!(seconds("2.5"), Ok(Duration::from_millis(2500)));
        assert_eq!(seconds("2s"), Ok(Duration::from_secs(2)));
        assert_eq!(seconds("2500ms"), Ok(Duration::from_millis(2500)));
        assert!(seconds("-1").is_err());
        assert!(seconds("soon").is_err());
    }

    #[test]
    fn options_are_accepted_before_and_after_the_command() {
        let cli = Cli::try_parse_from(["howdah", "-o", "json", "list"]).unwrap();
        assert_eq!(cli.global.output, Format::Json);
        let cli = Cli::try_parse_from(["howdah", "list", "-o", "yaml", "-c", "/x.yml"]).unwrap();
        assert_eq!(cli.global.output, Format::Yaml);
        assert_eq!(cli.global.config, Some(PathBuf::from("/x.yml")));
    }

    #[test]
    fn door_is_an_alias_of_proxy() {
        for option in ["--proxy", "--door"] {
            let cli = Cli::try_parse_from(["howdah", "dsn", option, "5000"]).unwrap();
            let Command::Dsn(args) = cli.command else { panic!("another command") };
            assert_eq!(args.target.proxy, Some(5000));
        }
    }

    #[test]
    fn psql_still_accepts_a_format() {
        let cli = Cli::try_parse_from(["howdah", "psql", "--format", "uri"]).unwrap();
        let Command::Psql(args) = cli.command else { panic!("another command") };
        assert_eq!(args.format, Some(DsnFormat::Uri));
    }
}
