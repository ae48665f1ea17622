//! The sections `notifications` and `drills`.

use std::path::PathBuf;

use howdah_core::cluster::history::journal::DrillKind;
use howdah_core::report::Level;

use super::backup::Schedule;
use crate::schema::addresses::HostPort;
use crate::schema::password;
use crate::schema::reader::Section;
use crate::schema::secret::Secret;

/// Where notifications are sent.
#[derive(Clone, Debug)]
pub struct Webhook {
    pub is_encrypted: bool,
    pub server: HostPort,
    /// With the query. Chat services put their secret here.
    pub path: Secret,
    /// The value of the header `Authorization`.
    pub authorization: Option<Secret>,
    /// The CAs of the receiver, instead of the system's.
    pub ca: Option<PathBuf>,
    pub format: WebhookFormat,
    /// Notifications with a lower level are not sent.
    pub level: Level,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebhookFormat {
    Howdah,
    Slack,
    Discord,
    Alertmanager,
}

/// Returns whether the URL requires TLS, its server, and its path.
fn parse_url(url: &str) -> Option<(bool, HostPort, String)> {
    let (scheme, rest) = url.split_once("://")?;
    let is_encrypted = scheme.eq_ignore_ascii_case("https");
    let is_allowed = |c: char| c.is_ascii_graphic() && !"#<>`\"".contains(c);
    if !is_encrypted && !scheme.eq_ignore_ascii_case("http") || !rest.chars().all(is_allowed) {
        return None;
    }
    let (server, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let port = if is_encrypted { 443 } else { 80 };
    let server =
        HostPort::parse(server).or_else(|| HostPort::parse(&format!("{server}:{port}")))?;
    let slash = if path.starts_with('/') { "" } else { "/" };
    crate::schema::addresses::is_host(&server.host)
        .then(|| (is_encrypted, server, format!("{slash}{path}")))
}

pub(super) fn read_webhook(top: &Section<'_>) -> Option<Webhook> {
    let section = top.section("notifications");
    let authorization = password::in_file(&section, "authorization_file");
    let ca = section.get::<PathBuf>("ca");
    let format = match section.value::<String>("format").as_str() {
        "slack" => WebhookFormat::Slack,
        "discord" => WebhookFormat::Discord,
        "alertmanager" => WebhookFormat::Alertmanager,
        _ => WebhookFormat::Howdah,
    };
    let level: String = section.value("level");
    let level = Level::ALL.into_iter().find(|known| known.name() == level).unwrap_or_default();
    if authorization
        .as_ref()
        .is_some_and(|secret| !secret.reveal().bytes().all(|c| (b' '..=b'~').contains(&c)))
    {
        section.error(
            "authorization_file",
            "contains characters that HTTP does not allow",
            "write Bearer TOKEN into it",
        );
    }
    let (key, url) = match (section.text("url"), password::in_file(&section, "url_file")) {
        (Some(_), Some(_)) => {
            section.error("url_file", "cannot be combined with `url`", "remove one of them");
            return None;
        }
        (Some(url), None) => ("url", Secret::new(url)),
        (None, Some(url)) => ("url_file", url),
        (None, None) => {
            let has_only_defaults = (section.has("format") || section.has("level"))
                && (format, level) == (WebhookFormat::Howdah, Level::Ok)
                && authorization.is_none()
                && ca.is_none();
            if top.has("notifications") && !section.has("url_file") && !has_only_defaults {
                section.error("url", "is missing", "set `url` or `url_file`");
            }
            return None;
        }
    };
    let Some((is_encrypted, server, path)) = parse_url(url.reveal().trim()) else {
        let remedy = "write http://HOST/PATH or https://HOST/PATH; credentials belong in `authorization_file`";
        section.error(key, "is not a valid URL", remedy);
        return None;
    };
    Some(Webhook {
        is_encrypted,
        server,
        path: Secret::new(path),
        authorization,
        ca,
        format,
        level,
    })
}

pub(super) fn read_drills(top: &Section<'_>) -> Vec<(DrillKind, Schedule)> {
    let section = top.section("drills");
    let schedule = |kind: DrillKind| Some((kind, Schedule::read(&section, kind.name())?));
    DrillKind::ALL.into_iter().filter_map(schedule).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_have_a_scheme_a_host_and_no_credentials() {
        let parsed =
            |url| parse_url(url).map(|(tls, server, path)| format!("{tls} {server} {path}"));
        assert_eq!(parsed("https://example.org/a?b=c").unwrap(), "true example.org:443 /a?b=c");
        assert_eq!(parsed("HTTP://[::1]:81?x").unwrap(), "false [::1]:81 /?x");
        assert_eq!(parsed("http://[::1]").unwrap(), "false [::1]:80 /");
        for url in [
            "",
            "example.org",
            "ftp://a/",
            "http://",
            "http://u:p@a/",
            "http://a/b c",
            "http://a:x/",
        ] {
            assert_eq!(parsed(url), None, "{url}");
        }
    }
}
