//! Arguments of `howdah backup` and `howdah restore`.

use clap::{ArgGroup, Args, Subcommand};
use howdah_core::Lsn;
use jiff::Timestamp;

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Check a store from each member, and switch backups on, or to this store
    #[command(
        after_long_help = "Examples:\n  howdah backup enable /mnt/backups\n  howdah backup enable /var/lib/howdah/backups --host n3\n  howdah backup enable --file s3.yml"
    )]
    Enable(EnableArgs),
    #[command(flatten)]
    Use(StoreCommand),
}

#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// List the backups, the state of the WAL archive, and the last task
    #[command(after_long_help = "Examples:\n  howdah backup list")]
    List,
    /// Take a backup now
    #[command(after_long_help = "Examples:\n  howdah backup run --full")]
    Run {
        /// Take a full backup instead of an incremental one
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        runner: RunnerArgs,
    },
    /// Read all backups and their WAL, and compare the checksums
    #[command(after_long_help = "Examples:\n  howdah backup verify")]
    Verify(RunnerArgs),
    /// Remove the backups and the WAL that the retention policy no longer requires
    #[command(after_long_help = "Examples:\n  howdah backup expire")]
    Expire(RunnerArgs),
    /// Restore a backup beside a standby's data, check it, and delete it again
    #[command(after_long_help = "Examples:\n  howdah backup drill --member n3")]
    Drill(RunnerArgs),
    /// Print the key with which the backups are encrypted
    #[command(after_long_help = "Examples:\n  (umask 077; howdah backup key > backup.key)")]
    Key,
}

#[derive(Debug, Args)]
pub struct EnableArgs {
    /// A directory that all members mount, or s3://, gs:// or azure:// with BUCKET/PATH
    #[arg(required_unless_present = "file")]
    pub destination: Option<String>,
    /// The member that has this directory, if the others do not mount it
    #[arg(long, value_name = "MEMBER")]
    pub host: Option<String>,
    /// YAML file with a section `backup`, for example with credentials; the files that it names by relative paths are copied
    /// to the members
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<std::path::PathBuf>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct RunnerArgs {
    /// Member that does the work (default: a standby)
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// With two stores: the one to use (default: the first one that works)
    #[arg(long, value_name = "STORE", value_parser = ["first", "second"])]
    pub store: Option<String>,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action")))]
#[command(group(ArgGroup::new("subject").required(true).multiple(true).args(["database", "at", "to_lsn", "to_name", "latest", "undo", "cancel", "discard"])))]
#[allow(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct RestoreArgs {
    /// Restore only this database, into the running cluster; without a target, as it was just before it was dropped
    #[arg(short, long, value_name = "NAME", conflicts_with_all = ["undo", "cancel", "discard", "keep_closed"])]
    pub database: Option<String>,
    /// Restore only this table of the database, with all that went with it; without a target, as it was just before it was
    /// dropped or truncated; can be repeated
    #[arg(short, long, value_name = "NAME", requires = "database", conflicts_with = "to_dir")]
    pub table: Vec<String>,
    /// Give the restored database or table this name
    #[arg(long, value_name = "NAME", requires = "database", conflicts_with = "to_dir")]
    pub into: Option<String>,
    /// Restore the commits up to this time, which must have an offset or a zone: '2030-05-01 14:30:00+02'
    #[arg(long, value_name = "TIME", value_parser = time, group = "action")]
    pub at: Option<Timestamp>,
    /// Restore the WAL up to this position
    #[arg(long, value_name = "LSN", value_parser = lsn, group = "action")]
    pub to_lsn: Option<Lsn>,
    /// Restore the WAL up to this restore point
    #[arg(long, value_name = "NAME", group = "action")]
    pub to_name: Option<String>,
    /// Restore all archived WAL
    #[arg(long, group = "action")]
    pub latest: bool,
    /// Restore the state from before the last restore
    #[arg(long, group = "action")]
    pub undo: bool,
    /// End the running restore; the members continue with their present data
    #[arg(long, group = "action", conflicts_with_all = ["from", "accept_gap", "dry_run"])]
    pub cancel: bool,
    /// Delete the data that restores and copies have replaced and kept
    #[arg(long, group = "action", conflicts_with_all = ["from", "accept_gap", "dry_run"])]
    pub discard: bool,
    /// Backup to begin with (default: the newest one before the target)
    #[arg(long, value_name = "LABEL")]
    pub from: Option<String>,
    /// With two stores: the one to read (default: the one with the most commits before the target)
    #[arg(long, value_name = "STORE", value_parser = ["first", "second"], conflicts_with_all = ["cancel", "discard"])]
    pub store: Option<String>,
    /// With --to-dir: read a bucket with versions as it was at this time, for example before the archive was deleted
    #[arg(long, value_name = "TIME", value_parser = time, requires = "to_dir")]
    pub store_as_of: Option<Timestamp>,
    /// End before a gap in the archive, or without the WAL that only the other store may have
    #[arg(long)]
    pub accept_gap: bool,
    /// Admit no clients afterwards, until you have checked the data and run `howdah resume`
    #[arg(long, conflicts_with_all = ["cancel", "discard", "to_dir"])]
    pub keep_closed: bool,
    /// Leave the cluster as it is, and start a private server with the restored data in this new directory; run it on
    /// a member, as root or as PostgreSQL's user
    #[arg(long, value_name = "DIR", requires = "action", conflicts_with_all = ["cancel", "discard"])]
    pub to_dir: Option<std::path::PathBuf>,
    /// Only show what the restore would do
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short = 'y', long, visible_alias = "force")]
    pub yes: bool,
}

pub(super) fn time(text: &str) -> Result<Timestamp, String> {
    let time = howdah_config::schema::time::parse(text).map_err(|why| why.to_string())?;
    (time >= Timestamp::UNIX_EPOCH)
        .then_some(time)
        .ok_or_else(|| "write a time after 1970".to_owned())
}

fn lsn(text: &str) -> Result<Lsn, String> {
    text.parse().map_err(|_| "write a position such as 16/B374D848".to_owned())
}
