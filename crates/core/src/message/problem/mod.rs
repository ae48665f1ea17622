//! The texts of problems. `table` defines each problem, and this module has the parts that its rows share.

use std::fmt::{Display, Formatter, Result};

use super::list;
use crate::cluster::backup::stores::StoreName;
use crate::cluster::history::journal::Severity;
use crate::member::view::WaitingCommits;
use crate::status::Problem;
use crate::status::problem::{
    ArchiveObstacle, Refusals, SlotObstacle, SyncCommitOverride, VacuumObstacle, Validity, Volume,
};

/// Turns the rows of the table into the enum `ProblemCode`, the list `DEFINITIONS`, and the function `describe`. The
/// rows form one `match`, so the build fails if a problem has no row.
macro_rules! problems {
    ([] $($section:literal, $member:ident {$(
        $(#[doc = $meaning:literal])*
        $variant:ident = $code:literal, $severity:ident, [$($announce:expr),+], $pattern:pat => {
            $(let $name:ident = $value:expr;)*
            $what:literal,
            $remedy:literal
        }
    )*})*) => {
        crate::status::named!(
            /// Identifies a kind of problem for programs.
            ProblemCode { $($($variant = $code,)*)* }
        );

        /// The rows of the table, from which a test generates docs/problems.md.
        pub const DEFINITIONS: &[Definition] = &[$($(Definition {
            section: $section,
            code: $code,
            severity: SeverityRule::$severity,
            meaning: concat!($($meaning),*),
            what: $what,
            remedy: $remedy,
        },)*)*];

        impl ProblemCode {
            /// The column of its row. A code of a later version has no row.
            pub(super) fn announcement(&self) -> &'static [Announce] {
                use Announce::*;
                use ProblemCode::*;
                match self {
                    $($($variant => const { &[$($announce),+] },)*)*
                    Other(_) => &[PerMember],
                }
            }
        }

        pub(crate) fn describe(problem: &Problem, member: &str) -> Description {
            match problem {$($($pattern => {
                #[allow(unused_variables, reason = "only some rows name the member")]
                let $member = member;
                $(let $name = $value;)*
                Description {
                    code: ProblemCode::$variant,
                    severity: SeverityRule::$severity,
                    what: std::fmt::format(format_args!($what)),
                    remedy: std::fmt::format(format_args!($remedy)),
                }
            })*)*
                Problem::InStore { name, destination, problem, is_covered } => {
                    describe(&Problem::Backup(problem.clone()), member).in_store(*name, destination, *is_covered)
                }
            }
        }
    };
}

mod announce;
mod table;

pub use announce::Announce;
pub(crate) use table::describe;
pub use table::{DEFINITIONS, ProblemCode};

/// A row of the table. Its texts contain placeholders, such as `{path}`.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    pub section: &'static str,
    pub code: &'static str,
    pub severity: SeverityRule,
    pub meaning: &'static str,
    pub what: &'static str,
    pub remedy: &'static str,
}

/// What the table says about one problem.
pub(crate) struct Description {
    pub code: ProblemCode,
    pub severity: SeverityRule,
    pub what: String,
    pub remedy: String,
}

impl Description {
    /// Names one of two stores in the message, and in the commands of the remedy.
    fn in_store(mut self, name: StoreName, destination: &str, is_covered: bool) -> Self {
        let name = name.as_str();
        self.what = format!("{name} store ({destination}): {}", self.what);
        for command in ["backup run", "backup verify", "backup drill"] {
            self.remedy = self.remedy.replace(command, &format!("{command} --store {name}"));
        }
        if is_covered {
            self.severity = SeverityRule::Warning;
        }
        self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeverityRule {
    Error,
    Warning,
    /// On the leader, the problem endangers the clients' writes. On another member, it is a warning.
    ErrorOnLeader,
    /// A warning about a choice that can be intended. The cluster still counts as healthy.
    Advice,
}

impl SeverityRule {
    pub fn severity(self, is_leader: bool) -> Severity {
        match self {
            Self::Error => Severity::Error,
            Self::ErrorOnLeader if is_leader => Severity::Error,
            Self::ErrorOnLeader | Self::Warning | Self::Advice => Severity::Warning,
        }
    }
}

impl ProblemCode {
    /// See [`SeverityRule::Advice`].
    pub fn is_advice(&self) -> bool {
        let mut advice = DEFINITIONS.iter().filter(|row| row.severity == SeverityRule::Advice);
        advice.any(|row| row.code == self.to_string())
    }
}

impl Problem {
    /// The message and the remedy, for a problem that concerns no particular member.
    pub fn texts(&self) -> (String, String) {
        let Description { what, remedy, .. } = describe(self, "MEMBER");
        (what, remedy)
    }

    /// The message and the remedy in one line, for the member with this name.
    pub fn text(&self, member: &str) -> String {
        let Description { what, remedy, .. } = describe(self, member);
        format!("{what}: {remedy}")
    }
}

impl Display for Problem {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(&self.text("MEMBER"))
    }
}

/// The remedy for an unreachable member while the majority is missing, without which no member can be replaced or removed.
pub(crate) const UNREACHABLE_WITHOUT_MAJORITY: &str =
    "check its machine and its gRPC port, and read `journalctl -u howdah` there";

/// The remedy for a single voter in a cluster that has enough members for three, as after `howdah recover`.
pub(crate) const VOTERS_WILL_RETURN: &str = "start the other members, or replace them with `howdah member replace`; they get \
                                             their votes back when they have joined";

fn kind_of_ids(is_multixact: bool) -> &'static str {
    if is_multixact { "multixact IDs" } else { "transaction IDs" }
}

fn step_before_vacuum(obstacle: Option<&VacuumObstacle>) -> String {
    match obstacle {
        Some(VacuumObstacle::Slot(slot)) => format!("drop the replication slot {slot}, then "),
        Some(VacuumObstacle::PreparedTransaction(gid)) => {
            format!("commit or roll back the prepared transaction {gid}, then ")
        }
        Some(VacuumObstacle::Session { pid }) => {
            format!("end the session with process ID {pid}, then ")
        }
        None => String::new(),
    }
}

fn overrides(first: &[SyncCommitOverride], others: usize) -> String {
    let mut shown: Vec<String> = first.iter().map(ToString::to_string).collect();
    if others > 0 {
        shown.push(format!("{others} others"));
    }
    shown.join(", ")
}

fn more_databases(count: usize) -> String {
    if count == 0 { String::new() } else { format!(" (and {count} more)") }
}

/// How the error begins if a store answers, but is empty.
pub const ARCHIVE_MISSING: &str = "the store does not have the archive";

/// What to try before the general remedy for a store; empty for most causes. `cause` is a message of pgBackRest or of the
/// operating system.
fn store_remedy(cause: &str) -> String {
    let remedy = if cause.contains(ARCHIVE_MISSING) {
        "mount the store's volume; if the archive is lost, run `howdah backup enable` with another path, such as a new subdirectory, which begins a new archive"
    } else if cause.contains("Read-only file system") {
        "under systemd, run `systemctl edit howdah` on each member, add the store's directory to `ReadWritePaths=` in the \
         section [Service], and run `systemctl restart howdah`; otherwise, mount its volume for writing"
    } else if cause.contains("Permission denied") {
        "make the store's directory writable for the user that runs PostgreSQL"
    } else {
        return String::new();
    };
    format!("{remedy}; if that does not help, ")
}

/// The usual starting values for a dedicated server.
fn memory_options(memory_mb: u64) -> String {
    let buffers = memory_mb / 4;
    let maintenance = (memory_mb / 32).min(1024);
    format!(
        "-p shared_buffers={buffers}MB -p effective_cache_size={}MB -p maintenance_work_mem={maintenance}MB",
        3 * buffers
    )
}

impl Display for Refusals {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let mut shown: Vec<String> =
            self.first.iter().map(|one| format!("{} ({})", one.place, one.cause)).collect();
        if self.others > 0 {
            shown.push(format!("{} others", self.others));
        }
        f.write_str(&shown.join(" and "))
    }
}

impl Display for Volume {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::Data => "the data",
            Self::Wal => "the WAL",
            Self::RaftLog => "the replicated log",
            Self::Tablespace => "a tablespace",
        })
    }
}

impl Display for crate::status::problem::Consumer {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Relation { name, database } => write!(f, "{name} in database {database}"),
            Self::UnnamedRelation => f.write_str("one table or index"),
            Self::Wal => f.write_str("pg_wal"),
            Self::TemporaryFiles => f.write_str("the directory of temporary files"),
            Self::Log => f.write_str("PostgreSQL's log"),
            Self::Kept(path) => f.write_str(path),
        }
    }
}

impl Display for ArchiveObstacle {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::NoCommand => "archive_command is empty",
            Self::ArchiverEnds => "archive_command cannot be run, or is killed",
            Self::CommandHangs => "archive_command does not end",
            Self::TooSlow => "archive_command is too slow",
        })
    }
}

impl SlotObstacle {
    fn remedy(self) -> &'static str {
        match self {
            Self::Consumer => {
                "repair or restart the member or program that uses it, or stop that and drop the slot"
            }
            Self::Transaction => {
                "find the oldest transaction in pg_stat_activity or pg_prepared_xacts, and end it"
            }
        }
    }
}

impl Display for SlotObstacle {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::Consumer => "its consumer is connected, but has not confirmed this WAL",
            Self::Transaction => "a transaction is still open",
        })
    }
}

impl WaitingCommits {
    fn reason(&self) -> String {
        match &self.missing[..] {
            [] => "no synchronous standby is available".to_owned(),
            missing => format!("standbys are not streaming ({})", list(missing)),
        }
    }
}

impl Display for WaitingCommits {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "commits are waiting, because {}", self.reason())
    }
}

impl Display for Validity {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Begins(day) => write!(f, "is not valid before {day}"),
            Self::Ends(day) => write!(f, "expires on {day}"),
        }
    }
}

impl Display for SyncCommitOverride {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match (&self.subscription, &self.role) {
            (Some(subscription), _) => write!(f, "subscription {subscription}")?,
            (None, Some(role)) => write!(f, "role {role}")?,
            (None, None) => f.write_str("all roles")?,
        }
        if let Some(database) = &self.database {
            write!(f, " in database {database}")?;
        }
        write!(f, " ({})", self.value)
    }
}
