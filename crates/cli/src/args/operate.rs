//! Values that the commands for operators share, and the arguments of `dsn` and `psql`.

use clap::{Args, ValueEnum};
use howdah_core::status::MemberReport;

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
    /// Its value in a request.
    pub fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::Any => "any",
        }
    }

    pub fn matches(self, member: &MemberReport) -> bool {
        match self {
            Role::Primary => member.leads(),
            Role::Replica => !member.leads(),
            Role::Any => true,
        }
    }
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
        let time =
            match (howdah_config::schema::time::parse(text), text.parse::<jiff::civil::DateTime>())
            {
                (Ok(time), _) => time,
                // A time that a change of the clocks skips or repeats is refused.
                (Err(_), Ok(local)) => jiff::tz::TimeZone::try_system()
                    .and_then(|zone| zone.to_ambiguous_timestamp(local).unambiguous())
                    .map_err(|why| format!("{why}; an example is 2030-05-01T02:00+02:00"))?,
                (Err(why), Err(_)) => return Err(why.to_string()),
            };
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum DsnFormat {
    /// host=... port=... for libpq, psycopg and other drivers based on libpq.
    #[default]
    #[value(alias = "psycopg")]
    Libpq,
    /// postgresql://... for libpq and pgx.
    #[value(alias = "pgx")]
    Uri,
    /// postgresql+psycopg://... for SQLAlchemy.
    Sqlalchemy,
    /// jdbc:postgresql://...
    Jdbc,
    /// Host=...;Port=... for .NET.
    Npgsql,
    /// host=... port=... for Ruby's pg and Rails.
    Ruby,
    /// postgresql://... for asyncpg.
    Asyncpg,
    /// postgresql://... for node-postgres, which accepts only one host.
    Node,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyAddress {
    /// `None`: all members.
    pub host: Option<String>,
    pub port: u16,
}

fn proxy_address(text: &str) -> Result<ProxyAddress, &'static str> {
    let of_members = text.parse().ok().map(|port| ProxyAddress { host: None, port });
    let single = howdah_config::HostPort::parse(text)
        .filter(|at| howdah_config::is_host(&at.host) && at.host != "*")
        .map(|at| ProxyAddress { host: Some(at.host), port: at.port });
    of_members.or(single).ok_or("write a port, such as 5000, or HOST:PORT")
}

#[derive(Debug, Args)]
pub struct TargetArgs {
    /// Role of the server; with replica, the primary is used if no standby is available
    #[arg(short, long, value_enum, default_value = "primary")]
    pub role: Role,
    /// Connect to this member, whatever its role
    #[arg(short, long)]
    pub member: Option<String>,
    /// Connect through the members' proxies on this port (`proxy.read_write` or `proxy.read_only` in their configurations),
    /// or through one proxy, such as `howdah proxy` at 127.0.0.1:5000
    #[arg(long, value_name = "[HOST:]PORT", conflicts_with = "member", value_parser = proxy_address)]
    pub proxy: Option<ProxyAddress>,
    /// Database
    #[arg(short, long, default_value = "postgres")]
    pub dbname: String,
    /// PostgreSQL role
    #[arg(short = 'U', long, default_value = "", hide_default_value = true)]
    pub username: String,
    /// Path of the CA's certificate on the client's machine, to verify the server (default: the file that this command uses)
    #[arg(long, value_name = "FILE")]
    pub sslrootcert: Option<String>,
    /// Do not require TLS, and do not verify the server
    #[arg(long, conflicts_with = "sslrootcert")]
    pub no_verify: bool,
}

#[derive(Debug, Args)]
pub struct DsnArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Format of the connection string
    #[arg(long, value_enum, default_value_t)]
    pub format: DsnFormat,
    /// Omit `tcp_user_timeout`, which would end a large COPY or a restore if the server reads nothing for some seconds
    #[arg(long)]
    pub bulk_load: bool,
}

#[derive(Debug, Args)]
pub struct PsqlArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Arguments for psql
    #[arg(last = true)]
    pub args: Vec<String>,
}
