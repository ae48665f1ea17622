//! Refuses values with which the release would lock applications out, or admit further ones, although no user has written that.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use howdah_apply_file::CHART_FILE;
use howdah_apply_file::kubernetes::release::Release;
use howdah_config::{Config, client_rules};
use howdah_core::level::V0_7_0;

const ALLOW_ALL: &str = r#"config.proxy.allowlist to ["0.0.0.0/0", "::/0"]"#;

pub(super) struct Installed {
    hba: Vec<String>,
    /// A member is of version 0.6.0, whose proxy admits all clients.
    is_old: bool,
}

impl Installed {
    /// `feature_level` is that of the cluster, if it answers.
    pub(super) fn read(
        dir: &Path,
        release: &Release,
        feature_level: Option<u32>,
    ) -> std::io::Result<Self> {
        let cluster: serde_json::Value =
            serde_json::from_slice(&std::fs::read(dir.join(CHART_FILE))?)?;
        let lines = cluster["settings"]["postgresql"]["pg_hba"].as_array().into_iter().flatten();
        Ok(Self {
            hba: lines.filter_map(|line| line.as_str().map(str::to_owned)).collect(),
            is_old: feature_level.map_or(release.hba.is_none(), |level| level < V0_7_0),
        })
    }
}

/// The address of this pod, which is in the same network as those of the members.
pub(super) fn own_address() -> Option<IpAddr> {
    let api: IpAddr = std::env::var("KUBERNETES_SERVICE_HOST").ok()?.parse().ok()?;
    // This chooses a route, and sends nothing.
    let socket = UdpSocket::bind(if api.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect((api, 443)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Each text names a value to write.
pub(super) fn refusals(
    new: &Release,
    config: &Config,
    installed: Option<&Installed>,
    source: Option<IpAddr>,
) -> Vec<String> {
    let mut found = Vec::new();
    let lines = new.hba.as_deref().unwrap_or_default();
    if let Some(installed) = installed {
        let is_of_chart = |line: &&String| {
            line.contains(" howdah_pooler ") || *line == "host all postgres all reject"
        };
        let of_user =
            |lines: &[String]| Vec::from_iter(lines.iter().skip_while(is_of_chart).cloned());
        if new.omits_hba && of_user(&installed.hba) != of_user(lines) {
            found.push(format!(
                "the values have no lines for pg_hba, and the chart's default differs from the installed ones; to keep these, set \
                 settings.postgresql.pg_hba to {}",
                serde_json::json!(of_user(&installed.hba))
            ));
        }
    }
    let rules = client_rules(lines.iter().map(String::as_str), config.members_roles(), false);
    let allowlist = &config.proxy.allowlist;
    let Some(gain) = source.and_then(|source| rules.any_gain(source, &[])) else { return found };
    let line = &gain.by_proxy.beginning;
    if !config.pgbouncer.addresses.is_empty() && !allowlist.iter().any(|network| network.bits == 0)
    {
        found.push(format!(
            "through the pooler, the line `{line}` of pg_hba applies to clients at any address; limit them with networkPolicy, and \
             set {ALLOW_ALL}"
        ));
    } else if allowlist.is_empty() && installed.is_some_and(|installed| installed.is_old) {
        found.push(format!(
            "the proxies would reject the clients to which the line `{line}` of pg_hba applies only through them; to admit all as \
             before, set {ALLOW_ALL}"
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const TLS: &str = "hostssl all all all scram-sha-256";
    const OLD: &str = "host all all all scram-sha-256";
    const PODS: &str = "host all all 10.1.0.0/16 scram-sha-256";
    const POOLER: &str = "pgbouncer: {addresses: ['/run:6432']}";

    #[test]
    fn only_a_written_value_changes_who_can_log_in() {
        // The new line, whether it is written, the installed one, further configuration, and the value to write.
        for (line, is_written, before, more, expected) in [
            (TLS, false, None, "", None),
            (TLS, false, Some(TLS), "", None),
            (TLS, false, Some(OLD), "", Some("settings.postgresql.pg_hba")),
            (TLS, true, Some(OLD), "", None),
            (PODS, true, None, "", None),
            (PODS, true, Some(PODS), "", Some("config.proxy.allowlist")),
            (PODS, true, Some(PODS), "proxy: {allowlist: [10.0.0.0/8]}", None),
            (PODS, true, None, POOLER, Some("networkPolicy")),
        ] {
            let text = format!(
                "scope: main\nname: n1\ninsecure: true\nraft: {{ self_addr: '127.0.0.1:7432', data_dir: /srv/raft }}\n\
                 postgresql: {{ data_dir: /srv/data, bin_dir: /bin }}\n{more}\n"
            );
            let config =
                Config::from_text(Path::new("f"), &text, 0o600, &BTreeMap::new()).unwrap().0;
            let new = Release {
                hba: Some(vec![line.to_owned()]),
                omits_hba: !is_written,
                ..Release::default()
            };
            let installed = before.map(|line: &str| Installed {
                hba: vec!["host all howdah_pooler all reject".to_owned(), line.to_owned()],
                is_old: true,
            });
            let found = refusals(&new, &config, installed.as_ref(), Some([10, 1, 0, 7].into()));
            assert_eq!(
                found.len(),
                usize::from(expected.is_some()),
                "{line} {before:?}: {found:?}"
            );
            assert!(expected.is_none_or(|value| found[0].contains(value)), "{found:?}");
        }
    }
}
