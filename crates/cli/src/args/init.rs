//! Arguments of `howdah init`.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
pub struct InitArgs {
    /// Name of the cluster
    #[arg(long)]
    pub scope: String,
    /// Each member's name, and the DNS name or IP address at which other members and clients reach it; with
    /// NAME=USER@HOST, the installation logs in as this user instead of root, and uses sudo
    #[arg(required = true, value_name = "NAME=HOST")]
    pub members: Vec<String>,
    /// A member without PostgreSQL, which only votes; it lets two servers fail over
    #[arg(long, value_name = "NAME=HOST")]
    pub witness: Vec<String>,
    /// The tag `zone` of a member, such as its data center; repeat it for each member
    #[arg(long, value_name = "NAME=ZONE")]
    pub zone: Vec<String>,
    /// Install and start the members through ssh, and wait until they are ready, instead of printing the commands
    #[arg(long)]
    pub install: bool,
    /// Directory to create (default: ./SCOPE)
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// PostgreSQL's data directory on the members; the new cluster uses data that already exists there
    #[arg(long, value_name = "PATH", default_value = "/var/lib/howdah/data")]
    pub data_dir: PathBuf,
    /// Directory of PostgreSQL's programs on the members (default: the version of the data, or else the newest)
    #[arg(long, value_name = "PATH")]
    pub bin_dir: Option<PathBuf>,
    /// Directory of the replicated log on the members
    #[arg(long, value_name = "PATH", default_value = "/var/lib/howdah/raft")]
    pub raft_dir: PathBuf,
    /// Store backups in this directory, which all members mount, or in s3://, gs:// or azure://BUCKET/PATH
    #[arg(long, value_name = "DESTINATION", conflicts_with = "from_backup")]
    pub backup: Option<String>,
    /// Restore the data from the backups in this destination, and store new ones there
    #[arg(long, value_name = "DESTINATION")]
    pub from_backup: Option<String>,
    /// With --from-backup: restore the commits up to this time, which must have an offset or a zone (default: all)
    #[arg(long, value_name = "TIME", value_parser = super::backup::time, requires = "from_backup")]
    pub at: Option<jiff::Timestamp>,
    /// With --from-backup: name of the archive, if the destination has several
    #[arg(long, value_name = "NAME", requires = "from_backup")]
    pub archive: Option<String>,
    /// With --from-backup: read a bucket with versions as it was at this time, for example before the archive was deleted
    #[arg(long, value_name = "TIME", value_parser = super::backup::time, requires = "from_backup")]
    pub store_as_of: Option<jiff::Timestamp>,
    /// Create a standby cluster of these servers; name each one that can be the primary
    #[arg(
        long,
        value_name = "HOST[:PORT]",
        value_delimiter = ',',
        requires = "standby_user",
        conflicts_with = "from_backup"
    )]
    pub standby_of: Vec<String>,
    /// With --standby-of: a role that may replicate from there; its password is read from the variable PGPASSWORD
    #[arg(long, value_name = "ROLE", requires = "standby_of")]
    pub standby_user: Option<String>,
    /// With --standby-of: a replication slot that Howdah creates there, so that the source keeps its WAL until it has arrived
    #[arg(long, value_name = "NAME", requires = "standby_of")]
    pub standby_slot: Option<String>,
    /// Do not copy the CA's key to the members; you must then renew their certificates by hand
    #[arg(long)]
    pub without_ca_key: bool,
    /// Port of PostgreSQL
    #[arg(long, value_name = "PORT", default_value_t = 5432)]
    pub postgres_port: u16,
    /// Port for gRPC, which members and commands use
    #[arg(long, value_name = "PORT", default_value_t = 7432)]
    pub control_port: u16,
    /// Port for REST
    #[arg(long, value_name = "PORT", default_value_t = 8008)]
    pub rest_port: u16,
    /// Read-write port of the proxy
    #[arg(long, value_name = "PORT", default_value_t = 5000)]
    pub write_port: u16,
    /// Read-only port of the proxy
    #[arg(long, value_name = "PORT", default_value_t = 5001)]
    pub read_port: u16,
}
