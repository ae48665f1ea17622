//! Why a member is not fit to lead, and how its settings differ from the leader's.

use std::fmt::{Display, Formatter, Result};

use crate::cluster::Unfit;
use crate::status::{OwnValue, SettingDifference, SettingDifferences, SettingSource};
use crate::text::shell_word;

/// These are compared like parameters, but `edit-config -p` does not set them.
const ACCESS_FILES: [&str; 2] = ["pg_hba", "pg_ident"];

impl Display for Unfit {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::RefusedSetting => "its PostgreSQL refuses a setting",
            Self::DamagedPages => "its data has a damaged page",
            Self::MissingExtension => "it lacks an extension that a database uses",
            Self::BrokenDatabase => "a database cannot be used there",
            Self::ClosedPort => "another member cannot connect to its PostgreSQL",
            Self::OtherCollation => "it sorts text differently than the indexes assume",
        })
    }
}

impl Display for SettingDifferences {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let mut shown: Vec<String> = self.first.iter().map(change).collect();
        shown.extend((self.others > 0).then(|| format!("{} more", self.others)));
        f.write_str(&shown.join(", "))
    }
}

fn change(difference: &SettingDifference) -> String {
    let SettingDifference { name, of_leader, of_standby } = difference;
    let shown = |value: &Option<OwnValue>| match value {
        Some(OwnValue { shown, source: SettingSource::ServerFile, .. }) => {
            shown.as_ref().map(|text| format!("'{text}' in postgresql.conf"))
        }
        Some(value) => value.shown.as_ref().map(|text| format!("'{text}'")),
        None => Some("the common value".to_owned()),
    };
    match shown(of_leader).zip(shown(of_standby)) {
        Some((old, new)) => format!("{name} from {old} to {new}"),
        None => name.clone(),
    }
}

impl SettingDifferences {
    /// How the standby gets the leader's values.
    pub fn remedy(&self) -> String {
        let (files, parameters): (Vec<_>, Vec<_>) = self
            .first
            .iter()
            .partition(|difference| ACCESS_FILES.contains(&difference.name.as_str()));
        let mut steps = Vec::new();
        let options: Vec<String> =
            parameters.iter().filter_map(|difference| option(difference)).collect();
        if !options.is_empty() {
            steps.push(format!("run `howdah edit-config {}`", options.join(" ")));
        }
        steps.extend(self.removals(&parameters));
        for file in files {
            steps.push(format!(
                "give all members the same lines for {}, and run `howdah reload`",
                file.name
            ));
        }
        steps.join("; ")
    }

    /// Removes the standby's values, as far as a cluster-wide value does not override them.
    fn removals(&self, parameters: &[&SettingDifference]) -> Vec<String> {
        let standby = &self.standby;
        let from = |source: SettingSource| {
            let stays = matches!(source, SettingSource::MemberFile | SettingSource::AlterSystem);
            let all = parameters.iter().filter(move |difference| {
                difference.of_standby.as_ref().is_some_and(|value| value.source == source)
                    && (stays || difference.wanted().is_none())
            });
            Some(all.map(|difference| difference.name.as_str()).collect::<Vec<_>>())
                .filter(|names| !names.is_empty())
        };
        let reset = from(SettingSource::AlterSystem).map(|names| {
            let resets: Vec<String> = names
                .iter()
                .map(|name| format!("-c {}", shell_word(&format!("ALTER SYSTEM RESET {name}"))))
                .collect();
            format!(
                "run `howdah psql --member {standby} -- {} -c 'SELECT pg_reload_conf()'`",
                resets.join(" ")
            )
        });
        let remove = |source, place: &str, then: &str| {
            Some(format!(
                "remove {} from {place} of {standby}, and {then}",
                from(source)?.join(", ")
            ))
        };
        let steps = [
            reset,
            remove(SettingSource::MemberFile, "postgresql.parameters", "run `howdah reload`"),
            remove(SettingSource::ServerFile, "postgresql.conf", "run `howdah reload`"),
            remove(SettingSource::Environment, "the environment", "restart it"),
        ];
        steps.into_iter().flatten().collect()
    }
}

/// The option of `howdah edit-config` that makes the leader's value common.
fn option(difference: &SettingDifference) -> Option<String> {
    let value = difference.wanted()?.shown.as_deref().unwrap_or("VALUE");
    let needs_quotes = value.trim() != value || value.starts_with('\'') || value == "null";
    let value = match needs_quotes {
        true => format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''")),
        false => value.to_owned(),
    };
    Some(format!("-p {}", shell_word(&format!("{}={value}", difference.name))))
}
