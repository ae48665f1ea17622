//! What a member's files say about the values that a release before 0.7.0 may have taken as its defaults.

use howdah_core::cluster::plans::new_defaults::{FileMentions, Mention};
use howdah_core::cluster::settings::NotStrict;
use howdah_core::cluster::sync::Mode;
use howdah_core::{ClusterState, Settings};

use super::INITIAL_HBA;
use crate::sections::Config;
use crate::sections::bootstrap::has_weak_commits;

/// `None` if the cluster has no such value.
pub fn file_mentions(config: &Config, state: &ClusterState) -> Option<FileMentions> {
    let cluster = &state.settings;
    if !cluster.inherits_off() && !cluster.inherits_not_strict() {
        return None;
    }
    let own = &config.bootstrap.settings;
    let first = state.settings_history.versions.front().map_or(cluster, |first| &first.settings);
    let without_key = if config.apply_file.is_some() {
        // The leader applies that file, which decides.
        Mention::Unclear
    } else if config.bootstrap.has_dcs || could_have_founded(own, first) {
        Mention::Omitted
    } else {
        Mention::None
    };
    let is_weak =
        [&cluster.parameters, &config.postgresql.parameters].into_iter().any(has_weak_commits);
    let off = match own.is_off_written {
        // For fewer than three members, `howdah init` wrote `off` unasked.
        true if own.pg_hba == INITIAL_HBA && config.raft.partner_addrs.len() < 2 => {
            Mention::Generated
        }
        true => Mention::Written,
        // The default would overrule that parameter.
        false if is_weak => Mention::Unclear,
        false => without_key,
    };
    let not_strict =
        if own.not_strict == NotStrict::Written { Mention::Written } else { without_key };
    Some(FileMentions { off, not_strict })
}

/// Whether an earlier release would have taken the cluster's first settings from this file. Otherwise, their section has
/// been removed since.
fn could_have_founded(own: &Settings, first: &Settings) -> bool {
    let as_before = Settings {
        synchronous_mode: Mode::Off,
        not_strict: NotStrict::Inherited,
        asynchronous_subscriptions: None,
        pg_hba: first.pg_hba.clone(),
        ..own.clone()
    };
    as_before == *first
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;

    fn mention(rest: &str, settings: Settings) -> Mention {
        let text = format!(
            "scope: main\nname: n1\ninsecure: true\nraft: {{ self_addr: '127.0.0.1:7432', data_dir: /srv/raft }}\n\
             postgresql: {{ data_dir: /srv/data, bin_dir: /bin }}\n{rest}\n"
        );
        let config = Config::from_text(Path::new("f"), &text, 0o600, &BTreeMap::new()).unwrap().0;
        file_mentions(&config, &ClusterState { settings, ..Default::default() }).unwrap().off
    }

    #[test]
    fn a_file_shows_an_omission_only_if_the_cluster_can_stem_from_it() {
        let of_init = format!(
            "bootstrap: {{dcs: {{synchronous_mode: off, postgresql: {{pg_hba: {INITIAL_HBA:?}}}}}}}"
        );
        for (rest, ttl_ms, expected) in [
            ("", 5000, Mention::Omitted),
            ("", 9000, Mention::None),
            ("bootstrap: {dcs: {ttl: 9}}", 9000, Mention::Omitted),
            ("bootstrap: {dcs: {synchronous_mode: false}}", 5000, Mention::Written),
            ("apply_file: /etc/cluster.yml", 5000, Mention::Unclear),
            (&of_init, 5000, Mention::Generated),
        ] {
            assert_eq!(
                mention(rest, Settings { ttl_ms, ..Settings::default() }),
                expected,
                "{rest}"
            );
        }
        let parameters = [("synchronous_commit".to_owned(), "off".to_owned())].into();
        assert_eq!(mention("", Settings { parameters, ..Settings::default() }), Mention::Unclear);
    }
}
