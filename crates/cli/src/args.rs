//! Options and values that several commands share, and the arguments of groups of commands. Doc comments of arguments are the text of `--help` and of
//! docs/cli.md.

mod access_control;
mod backup;
mod config;
mod external_proxies;
mod init;
mod operate;
mod pki;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

pub use access_control::{TokenCommand, TokenCreateArgs, TokenRevokeArgs, TokenRole};
pub use backup::{BackupCommand, EnableArgs, RestoreArgs, RunnerArgs, StoreCommand};
pub use config::{CheckArgs, ConfigCommand, EditConfigArgs, ImportArgs, ReviewArgs};
pub use external_proxies::{HaproxyArgs, HaproxyCommand, PgbouncerArgs, PgbouncerCommand};
pub use init::InitArgs;
pub use operate::{
    DsnArgs, DsnFormat, ProxyAddress, PsqlArgs, Role, ScheduledKind, TargetArgs, When,
};
pub use pki::{
    CertificateRole, PkiCaArgs, PkiCommand, PkiInitArgs, PkiIssueArgs, PkiRenewArgs, PkiStatusArgs,
    days,
};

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

// Not global, because `-f` means `--follow` for other commands.
#[derive(Debug, clap::Args)]
pub struct FormatOfPatronictl {
    /// The same as --output, as in patronictl
    #[arg(short, long, value_enum)]
    format: Option<Format>,
}

impl FormatOfPatronictl {
    pub fn applied_to(&self, global: Global) -> Global {
        Global { output: self.format.unwrap_or(global.output), ..global }
    }
}

impl Global {
    /// The options with which another process of this program connects in the same way.
    pub fn connection_args(&self) -> Vec<OsString> {
        let paths = [
            ("--config", &self.config),
            ("--keys", &self.keys),
            ("--token-file", &self.token_file),
            ("--ca", &self.ca),
        ];
        let paths = paths
            .into_iter()
            .filter_map(|(option, path)| Some([option.into(), path.clone()?.into()]));
        paths
            .chain(self.endpoint.iter().map(|list| ["--endpoint".into(), list.into()]))
            .flatten()
            .collect()
    }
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
    /// Time to live of the lease, such as 5s
    #[arg(long, value_parser = duration)]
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
    Off,
    /// Commits wait for one standby, which Howdah chooses.
    On,
    /// Commits wait for any one of the standbys.
    #[default]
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

/// The parser of each option that takes a duration.
pub(crate) fn duration(text: &str) -> Result<Duration, &'static str> {
    howdah_config::parse_duration(text).ok_or(howdah_config::DURATION_HINT)
}

#[cfg(test)]
mod tests {

    #[test]
    fn each_option_with_a_duration_has_the_same_grammar() {
        use clap::CommandFactory as _;
        for option in [
            "restart --timeout",
            "ready --wait",
            "list -w",
            "apply f --wait",
            "upgrade --to 17 --max-pause",
        ] {
            let parse = |value| {
                crate::commands::Cli::command()
                    .try_get_matches_from(format!("howdah {option} {value}").split(' '))
            };
            for value in ["2", "2.5", "1.5s", "2500ms", "2min", "1h"] {
                assert!(parse(value).is_ok(), "{option} {value}");
            }
            assert!(parse("2m").is_err(), "{option}");
        }
    }
}
