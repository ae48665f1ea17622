//! Arguments of the commands for operators.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::seconds;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// The primary.
    #[value(alias = "leader", alias = "master")]
    Primary,
    /// A standby.
    #[value(alias = "standby")]
    Replica,
    /// Any member.
    #[default]
    Any,
}

impl Role {
    /// Whether a member has this role. `listed` is its role in `howdah list`, for example `Sync Standby`.
    pub fn matches(self, listed: &str) -> bool {
        match self {
            Role::Primary => listed == "Leader",
            Role::Replica => listed != "Leader",
            Role::Any => true,
        }
    }
}

#[derive(Debug, Args)]
pub struct RestartArgs {
    /// Names of the members (default: all)
    #[arg(value_name = "MEMBER")]
    pub members: Vec<String>,
    /// Only members with this role
    #[arg(short, long, value_enum, default_value_t)]
    pub role: Role,
    /// Restart only one of these members
    #[arg(long)]
    pub any: bool,
    /// Only members with parameters that need a restart
    #[arg(long)]
    pub pending: bool,
    /// Only members whose PostgreSQL is older than VERSION, for example 15.4
    #[arg(long, value_name = "VERSION", default_value = "", hide_default_value = true)]
    pub pg_version: String,
    /// Maximum time for each member, in seconds
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub timeout: Option<Duration>,
    /// Restart the standbys first and wait until each is streaming; then switch over and restart the old leader.
    /// If a limit such as max_connections is lowered, the leader restarts first, without a switchover
    #[arg(long, conflicts_with_all = ["any", "role"])]
    pub rolling: bool,
    /// End a rolling restart with a switchover back to the old leader
    #[arg(long, requires = "rolling")]
    pub switch_back: bool,
    /// Restart these members together at this time, such as 2030-05-01T02:00 (local time) or 2030-05-01T02:00Z
    #[arg(long, value_name = "TIME", conflicts_with = "rolling")]
    pub scheduled: Option<When>,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

/// A time in milliseconds since 1970; `None` for `now`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct When(pub Option<u64>);

impl std::str::FromStr for When {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "now" {
            return Ok(Self(None));
        }
        let time = text.parse::<jiff::Timestamp>().or_else(|_| {
            let local = text.parse::<jiff::civil::DateTime>()?;
            // A time that a change of the clocks skips or repeats is refused.
            jiff::tz::TimeZone::try_system()?.to_ambiguous_timestamp(local).unambiguous()
        });
        let time = time.map_err(|why| format!("{why}; an example is 2030-05-01T02:00+02:00"))?;
        Ok(Self(Some(time.as_millisecond().try_into().unwrap_or(0))))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ScheduledKind {
    /// The scheduled switchover.
    Switchover,
    /// Scheduled restarts.
    Restart,
}

#[derive(Debug, Args)]
pub struct FlushArgs {
    /// What to cancel
    #[arg(value_enum)]
    pub operation: ScheduledKind,
    /// Only if these members would restart or hand over (default: all)
    #[arg(value_name = "MEMBER")]
    pub members: Vec<String>,
    /// Accepted for compatibility with patronictl: the command never asks
    #[arg(long, hide = true)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct ReloadArgs {
    /// Names of the members (default: all)
    #[arg(value_name = "MEMBER")]
    pub members: Vec<String>,
    /// Only members with this role
    #[arg(short, long, value_enum, default_value_t)]
    pub role: Role,
}

#[derive(Debug, Args)]
pub struct WaitArgs {
    /// Accepted for compatibility with patronictl: the command always waits
    #[arg(long, hide = true)]
    pub wait: bool,
}

#[derive(Debug, Args)]
pub struct FenceArgs {
    /// Name of the member
    pub member: String,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum DsnFormat {
    /// host=... port=... for libpq, psycopg and other drivers based on libpq.
    #[default]
    #[value(alias = "psycopg")]
    Libpq,
    /// postgresql://... for libpq and pgx.
    #[value(alias = "pgx")]
    Uri,
    /// jdbc:postgresql://...
    Jdbc,
    /// Host=...;Port=... for .NET.
    Npgsql,
}

#[derive(Debug, Args)]
pub struct TargetArgs {
    /// Role of the server; with replica, the primary is used if no standby is available
    #[arg(short, long, value_enum, default_value = "primary")]
    pub role: Role,
    /// Connect to this member, whatever its role
    #[arg(short, long)]
    pub member: Option<String>,
    /// Connect through the members' proxies on this port (`proxy.read_write` or `proxy.read_only` in their configurations)
    #[arg(long, alias = "door", value_name = "PORT", conflicts_with = "member")]
    pub proxy: Option<u16>,
    /// Database
    #[arg(short, long, default_value = "postgres")]
    pub dbname: String,
    /// PostgreSQL role
    #[arg(short = 'U', long, default_value = "", hide_default_value = true)]
    pub username: String,
}

#[derive(Debug, Args)]
pub struct DsnArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Format of the connection string
    #[arg(long, value_enum, default_value_t)]
    pub format: DsnFormat,
}

#[derive(Debug, Args)]
pub struct PsqlArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Accepted for compatibility with version 0.1.0; it has never had an effect
    #[arg(long, value_enum, hide = true)]
    pub format: Option<DsnFormat>,
    /// Arguments for psql
    #[arg(last = true)]
    pub args: Vec<String>,
}

#[derive(Debug, Args)]
pub struct CompletionsArgs {
    /// Name of the shell
    #[arg(value_enum)]
    pub shell: clap_complete::Shell,
}

#[derive(Debug, Args)]
pub struct ManArgs {
    /// Write one page per command to this directory (default: print the main page)
    #[arg(long)]
    pub dir: Option<PathBuf>,
}
