//! The arguments of the commands for configurations.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Check a configuration, and whether this machine fits it
    #[command(
        after_long_help = "Examples:\n  howdah config check /etc/howdah/howdah.yml\n  howdah config check --static conf.d"
    )]
    Check(CheckArgs),
    /// Show the value of a configuration key, and where it is set
    #[command(after_long_help = "Examples:\n  howdah config explain postgresql.listen")]
    Explain {
        /// The key, for example postgresql.listen; for cluster-wide keys also the last part, for example ttl
        key: String,
    },
    /// List the versions of the cluster-wide configuration, and what each has changed
    #[command(after_long_help = "Examples:\n  howdah config history")]
    History,
    /// Restore an earlier version of the cluster-wide configuration, as a new version
    #[command(after_long_help = "Examples:\n  howdah config rollback 3")]
    Rollback {
        /// The version, as `howdah config history` shows it
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        version: u64,
        #[command(flatten)]
        review: ReviewArgs,
    },
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// A file, or a directory with *.yml files (default: that of --config)
    #[arg(value_name = "FILE|DIR")]
    pub file: Option<PathBuf>,
    /// Check the configuration only, not this machine
    #[arg(long = "static", conflicts_with = "running")]
    pub only_static: bool,
    /// Howdah is running on this machine: do not check whether its ports are free, and compare `bootstrap` with the
    /// cluster's settings
    #[arg(long)]
    pub running: bool,
}

#[derive(Debug, Args)]
pub struct EditConfigArgs {
    /// Set a key, for example ttl=10; the value null removes it
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = assignment)]
    pub set: Vec<(String, String)>,
    /// Set a PostgreSQL parameter, for example work_mem=16MB
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = assignment)]
    pub pg: Vec<(String, String)>,
    /// Merge this file into the configuration: YAML, JSON, or parameters as pgtune prints them; - means standard input
    #[arg(long, value_name = "FILE", conflicts_with = "replace")]
    pub apply: Option<PathBuf>,
    /// Replace the whole configuration by this file; - means standard input
    #[arg(long, value_name = "FILE")]
    pub replace: Option<PathBuf>,
    #[command(flatten)]
    pub review: ReviewArgs,
}

#[derive(Debug, Args)]
pub struct ReviewArgs {
    /// Check the change and show the differences, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// Patroni's file, or its directory with *.yml files
    #[arg(value_name = "FILE|DIR")]
    pub file: PathBuf,
    /// The other members, as HOST or HOST:PORT, separated by commas
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    pub partners: Vec<String>,
}

fn assignment(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("write a key, an equals sign and a value")?;
    // Spaces can matter, as in `log_line_prefix`, unless they stand on both sides of the sign, or before a quote.
    let is_padded = key.ends_with(' ') || value.trim_start().starts_with(['\'', '[', '{']);
    Ok((key.trim().to_owned(), if is_padded { value.trim_start() } else { value }.to_owned()))
}
