//! A PostgreSQL server that is no member: its connection string, in both forms of libpq, and sessions with it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslMode};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::conf::settings::conninfo_value;
use crate::session::{Session, SessionError};

const KEYS: [&str; 8] =
    ["host", "port", "dbname", "user", "password", "sslmode", "sslrootcert", "channel_binding"];
/// Howdah chooses these itself. A statement can take hours, so only TCP can tell that the server is gone.
const OWN: [(&str, &str); 6] = [
    // libpq would look in the home directory, and refuse TLS if it cannot read that.
    ("sslcert", "/nonexistent"),
    ("connect_timeout", "10"),
    ("keepalives", "1"),
    ("keepalives_idle", "10"),
    ("keepalives_interval", "2"),
    ("keepalives_count", "5"),
];
const CONNECT_LIMIT: Duration = Duration::from_secs(10);
const MODES: [&str; 5] = ["disable", "prefer", "require", "verify-ca", "verify-full"];
const MAX_BYTES: usize = 8192;

/// No text repeats a value, which could be the password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConninfoError {
    #[error(
        "the connection string is not valid; write postgres://USER@HOST:PORT/DATABASE, and percent-encode special characters"
    )]
    Syntax,
    #[error("the connection string has an option that is not supported; these are: {}", KEYS.join(", "))]
    UnknownOption,
    #[error("the connection string lacks `{0}`; write postgres://USER@HOST:PORT/DATABASE")]
    Missing(&'static str),
    #[error("the connection string must name one host, and a port from 1 to 65535")]
    Address,
    #[error("sslmode must be one of {}", MODES.join(", "))]
    Mode,
    #[error(
        "this sslmode needs sslrootcert, with the absolute path of the CA's certificate on the members"
    )]
    NoAuthority,
}

/// It has no `Debug`, because it contains the password.
#[derive(Clone, PartialEq, Eq)]
pub struct Conninfo(BTreeMap<String, String>);

fn decoded(text: &str) -> Option<String> {
    // libpq refuses a percent sign that begins no code.
    let begins_with_code =
        |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(begins_with_code) {
        return None;
    }
    Some(percent_encoding::percent_decode_str(text).decode_utf8().ok()?.into_owned())
}

/// `text` follows the scheme.
fn pairs_of_uri(text: &str) -> Option<Vec<(String, String)>> {
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    let (authority, database) = text.split_once('/').unwrap_or((text, ""));
    let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (host, port) = match address.strip_prefix('[') {
        Some(bracketed) => {
            bracketed.split_once(']').map(|(host, port)| (host, port.trim_start_matches(':')))?
        }
        None => address.split_once(':').unwrap_or((address, "")),
    };
    let mut pairs = vec![
        ("user", user),
        ("password", password),
        ("host", host),
        ("port", port),
        ("dbname", database),
    ];
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        pairs.push(pair.split_once('=')?);
    }
    pairs.into_iter().map(|(key, value)| Some((key.to_owned(), decoded(value)?))).collect()
}

fn pairs_of_keywords(mut text: &str) -> Option<Vec<(String, String)>> {
    let mut pairs = Vec::new();
    while !text.trim_ascii().is_empty() {
        let (key, rest) = text.split_once('=')?;
        let rest = rest.trim_ascii_start();
        let quoted = rest.strip_prefix('\'');
        let (mut value, mut chars) = (String::new(), quoted.unwrap_or(rest).chars());
        loop {
            match chars.next() {
                Some('\\') => value.push(chars.next()?),
                Some('\'') if quoted.is_some() => break,
                Some(space) if quoted.is_none() && space.is_ascii_whitespace() => break,
                Some(other) => value.push(other),
                None if quoted.is_none() => break,
                None => return None,
            }
        }
        pairs.push((key.trim_ascii().to_owned(), value));
        text = chars.as_str();
    }
    Some(pairs)
}

impl Conninfo {
    pub fn parse(text: &str) -> Result<Self, ConninfoError> {
        let uri = ["postgres://", "postgresql://"]
            .iter()
            .find_map(|scheme| text.trim_ascii().strip_prefix(scheme));
        let pairs = (text.len() <= MAX_BYTES)
            .then(|| uri.map_or_else(|| pairs_of_keywords(text), pairs_of_uri));
        let mut options = BTreeMap::new();
        for (key, value) in pairs.flatten().ok_or(ConninfoError::Syntax)? {
            // The user's own client certificate is refused, not ignored.
            let is_own = key == "application_name"
                || OWN.iter().any(|own| own.0 == key && (key != "sslcert" || own.1 == value));
            if value.contains('\0') {
                return Err(ConninfoError::Syntax);
            } else if !is_own && !KEYS.contains(&key.as_str()) {
                return Err(ConninfoError::UnknownOption);
            } else if !is_own && !value.is_empty() {
                options.insert(key, value);
            }
        }
        let conninfo = Self(options);
        conninfo.check().map(|()| conninfo)
    }

    fn check(&self) -> Result<(), ConninfoError> {
        if let Some(key) =
            ["host", "user", "dbname"].into_iter().find(|key| self.get(key).is_empty())
        {
            return Err(ConninfoError::Missing(key));
        }
        if self.get("host").contains(',')
            || self.get("host").starts_with(['/', '@'])
            || self.port().is_none()
        {
            return Err(ConninfoError::Address);
        }
        if !MODES.contains(&self.mode()) {
            return Err(ConninfoError::Mode);
        }
        let needs_ca = self.mode().starts_with("verify") || !self.get("sslrootcert").is_empty();
        if needs_ca && !self.get("sslrootcert").starts_with('/') {
            return Err(ConninfoError::NoAuthority);
        }
        Ok(())
    }

    /// Empty if the string lacks the option.
    pub fn get(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    pub fn set_password(&mut self, password: String) {
        self.0.insert("password".to_owned(), password);
    }

    fn port(&self) -> Option<u16> {
        self.0.get("port").map_or(Some(5432), |port| port.parse().ok().filter(|port| *port > 0))
    }

    fn mode(&self) -> &str {
        self.0.get("sslmode").map_or("prefer", String::as_str)
    }

    /// The string for libpq.
    pub fn text(&self, has_password: bool) -> String {
        let given = self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let shown = given.filter(|(key, _)| has_password || *key != "password").chain(OWN);
        Vec::from_iter(shown.map(|(key, value)| format!("{key}={}", conninfo_value(value))))
            .join(" ")
    }

    /// The session has the server's settings, except for `options`, and no time limit.
    pub async fn connect(&self, application: &str, options: &str) -> Result<Session, SessionError> {
        let mut config = Config::new();
        config
            .host(self.get("host"))
            .port(self.port().unwrap_or_default())
            .options(options)
            .application_name(application);
        config.user(self.get("user")).password(self.get("password")).dbname(self.get("dbname"));
        config
            .keepalives_idle(CONNECT_LIMIT)
            .keepalives_interval(Duration::from_secs(2))
            .keepalives_retries(5);
        config.tcp_user_timeout(CONNECT_LIMIT * 2);
        config.ssl_mode(match self.mode() {
            "disable" => SslMode::Disable,
            "prefer" => SslMode::Prefer,
            _ => SslMode::Require,
        });
        // The driver cannot calculate the binding for every certificate.
        let needs_binding = self.get("channel_binding") == "require";
        config.channel_binding(if needs_binding {
            ChannelBinding::Require
        } else {
            ChannelBinding::Disable
        });
        let tls = match self.get("sslrootcert") {
            "" => howdah_pki::unverified::client_config().map_err(|why| why.to_string()),
            ca => howdah_pki::other_ca::client_config(ca.as_ref(), self.mode() == "verify-full"),
        };
        let connecting =
            Box::pin(config.connect(MakeRustlsConnect::new(tls.map_err(SessionError::Lost)?)));
        let connected = tokio::time::timeout(CONNECT_LIMIT, connecting).await;
        let (client, connection) = connected
            .map_err(|_| SessionError::TimedOut(CONNECT_LIMIT))?
            .map_err(SessionError::of)?;
        Ok(Session::over(client, connection, Duration::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_mean_the_same() {
        let uri = Conninfo::parse(
            "postgres://a%20b:p%27%5C@[::1]:6432/shop?sslmode=require&connect_timeout=1",
        );
        let keywords = Conninfo::parse(
            r"host = ::1 port=6432 user='a b' password='p\'\\' dbname=shop sslmode=require",
        );
        let conninfo = uri.unwrap();
        assert!(
            keywords == Ok(conninfo.clone()) && Conninfo::parse(&conninfo.text(true)) == keywords
        );
        assert_eq!(conninfo.get("password"), r"p'\");
        assert!(!conninfo.text(false).contains("password"));
    }

    #[test]
    fn mistakes_are_refused() {
        for (text, expected) in [
            ("old.example.org", ConninfoError::Syntax),
            ("postgres://a:50%@h/d", ConninfoError::Syntax),
            ("host=h user=a dbname='d", ConninfoError::Syntax),
            ("postgres://a@h", ConninfoError::Missing("dbname")),
            ("postgres://a@h1,h2/d", ConninfoError::Address),
            ("postgres://a@h:0/d", ConninfoError::Address),
            ("postgres://a@h/d?passfile=/x", ConninfoError::UnknownOption),
            ("postgres://a@h/d?sslmode=verify-full", ConninfoError::NoAuthority),
        ] {
            assert_eq!(Conninfo::parse(text).err(), Some(expected), "{text}");
        }
    }
}
