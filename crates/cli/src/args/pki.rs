//! Arguments of `howdah pki`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub enum PkiCommand {
    /// Create a CA for a cluster
    #[command(after_long_help = "Examples:\n  howdah pki init --scope demo --dir pki")]
    Init(PkiInitArgs),
    /// Issue a certificate for a member, a person or a program
    #[command(
        after_long_help = "Examples:\n  howdah pki issue member n1 --host 10.0.0.1 --host n1.example.org --dir pki\n  howdah pki issue operator alice --dir pki --days 30"
    )]
    Issue(PkiIssueArgs),
    /// Renew certificates, with the same names and hosts
    #[command(
        after_long_help = "Examples:\n  howdah pki renew pki/n1 --dir pki      # then copy tls.key and tls.crt to the member, which reloads them"
    )]
    Renew(PkiRenewArgs),
    /// Show the holders of certificates, and how long they are valid
    #[command(
        after_long_help = "Examples:\n  howdah pki status pki/n1/tls.crt pki/ca.crt\n  howdah pki status -c /etc/howdah/howdah.yml"
    )]
    Status(PkiStatusArgs),
    /// Print the certificate of the cluster's CA, with which clients verify the servers
    #[command(
        after_long_help = "Examples:\n  howdah pki ca > ca.crt      # on a member\n  howdah pki ca --scope main --password-file raft.password > ca.crt"
    )]
    Ca(PkiCaArgs),
}

#[derive(Debug, Args)]
pub struct PkiCaArgs {
    /// File with the cluster's `raft.password`, from which the CA is derived (default: use the configuration)
    #[arg(long, value_name = "FILE", requires = "scope")]
    pub password_file: Option<PathBuf>,
    /// With --password-file: name of the cluster
    #[arg(long, requires = "password_file")]
    pub scope: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum CertificateRole {
    /// A member of the cluster.
    Member,
    /// May read the state of the cluster.
    Viewer,
    /// May also switch over, restart, pause and reinitialize.
    Operator,
    /// May also manage tokens and passwords.
    Admin,
}

#[derive(Debug, Args)]
pub struct PkiInitArgs {
    /// Name of the cluster, equal to `scope` in its configuration
    #[arg(long)]
    pub scope: String,
    /// Directory of the CA; protect its ca.key
    #[arg(long, value_name = "DIR", default_value = "pki")]
    pub dir: PathBuf,
    /// Validity in days
    #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36500))]
    pub days: u32,
}

#[derive(Debug, Args)]
pub struct PkiIssueArgs {
    /// Who uses the certificate
    #[arg(value_enum, value_name = "ROLE")]
    pub role: CertificateRole,
    /// Name of the member, person or program; for a member, the value of `name` in its configuration
    pub name: String,
    /// For a member: a host name or IP address at which others connect to it; can be repeated
    #[arg(long, value_name = "HOST")]
    pub host: Vec<String>,
    /// Directory of the CA
    #[arg(long, value_name = "DIR", default_value = "pki")]
    pub dir: PathBuf,
    /// Directory for ca.crt, tls.crt and tls.key (default: DIR/NAME)
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Validity in days
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub days: u32,
}

#[derive(Debug, Args)]
pub struct PkiRenewArgs {
    /// Directories that contain a tls.crt
    #[arg(required = true, value_name = "CERTIFICATE_DIR")]
    pub certificate_dirs: Vec<PathBuf>,
    /// Directory of the CA
    #[arg(long, value_name = "DIR", default_value = "pki")]
    pub dir: PathBuf,
    /// Validity in days
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub days: u32,
}

#[derive(Debug, Args)]
pub struct PkiStatusArgs {
    /// Certificates, or directories with *.crt files (default: those in the configuration and, except on a member, those of --keys)
    #[arg(value_name = "PATH")]
    pub paths: Vec<PathBuf>,
}

pub fn days(count: u32) -> Duration {
    Duration::from_secs(u64::from(count) * 24 * 3600)
}
