//! Arguments of `howdah token`.

use clap::{Args, Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print it once; it is not stored
    #[command(
        after_long_help = "Examples:\n  howdah token create grafana --role viewer --days 365\n  (umask 077; howdah token create deploy --role operator > deploy.token)"
    )]
    Create(TokenCreateArgs),
    /// List the tokens
    #[command(after_long_help = "Examples:\n  howdah token list -o json")]
    List,
    /// Revoke a token, or the certificate of a separate proxy
    #[command(
        after_long_help = "Examples:\n  howdah token revoke deploy\n  howdah token revoke --certificate app"
    )]
    Revoke(TokenRevokeArgs),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TokenRole {
    /// May read the state of the cluster.
    Viewer,
    /// May also switch over, restart, pause and reinitialize.
    Operator,
    /// May also manage tokens and passwords.
    Admin,
}

impl TokenRole {
    /// The name of the role in gRPC messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

#[derive(Debug, Args)]
pub struct TokenCreateArgs {
    /// Name of the token, for `list` and `revoke`
    pub name: String,
    /// Role of the token
    #[arg(long, value_enum)]
    pub role: TokenRole,
    /// Validity in days (default: until it is revoked)
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub days: Option<u32>,
}

#[derive(Debug, Args)]
pub struct TokenRevokeArgs {
    /// Name of the token
    pub name: String,
    /// Instead of a token, revoke all certificates with the role viewer and this name, for good
    #[arg(long)]
    pub certificate: bool,
}
