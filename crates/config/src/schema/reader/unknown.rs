//! Reports the keys that are not in the schema.

use super::{Effect, Origin, Section, nearest};
use crate::schema::error::FindingKind;
use crate::schema::keys::{self, patroni};
use crate::schema::parameters;
use crate::schema::value::{Entry, Value};

/// In these sections, an unknown key is always an error, because they were written for Howdah.
const OWN_SECTIONS: [&str; 6] = ["backup", "backup.second", "raft", "tls", "proxy", "pgbouncer"];

impl Section<'_> {
    /// Checks this section and those below it. Call it last, when the sections that the user has named are known.
    pub(crate) fn report_unknown_keys(&self) {
        let known = keys::children(&self.path);
        if known.is_empty() || known.contains(&"NAME") {
            return;
        }
        for entry in self.entries {
            let path = self.path(&entry.key);
            if known.contains(&entry.key.as_str()) {
                if matches!(entry.node.value, Value::Map(_)) {
                    self.section(&entry.key).report_unknown_keys();
                }
            } else if !self.report.named_sections.borrow().contains(&path) {
                match patroni::advice(&path) {
                    Some(advice) => self.report.advise(entry, &path, &advice),
                    None => self.unknown(entry, &known),
                }
            }
        }
    }

    fn unknown(&self, entry: &Entry, known: &[&str]) {
        let report = self.report;
        let place = &entry.place;
        if report.origin.get() == Origin::Patroni && self.is_of_later_patroni(entry) {
            return;
        }
        // In `{password: a,b}`, the end of the password becomes a key without a value.
        let has_password = self.entries.iter().any(|entry| entry.key == "password");
        let (path, what, remedy) = if has_password && matches!(entry.node.value, Value::Null) {
            let remedy = "if the password contains a comma, put it in quotes".to_owned();
            (
                self.path("password"),
                "an unknown key without a value is next to the password",
                Some(remedy),
            )
        } else {
            (self.path(&entry.key), "unknown key", self.intended(&entry.key, known))
        };
        let is_of_other_tool =
            self.path == "bootstrap.dcs" && remedy.is_none() && report.origin.get() != Origin::Edit;
        let remedy = remedy.as_deref().unwrap_or("remove it");
        if is_of_other_tool {
            report.warn(place, &path, "unknown key: it is not stored in the cluster", remedy);
        } else if self.path == "vip" {
            report.fail_check(place, &path, what, remedy);
        } else if OWN_SECTIONS.contains(&self.path.as_str()) {
            report.error(place, &path, what, remedy);
        } else {
            report.tolerated(place, &path, (what, Effect::Ignored), remedy);
        }
    }

    /// Reports a key that recent versions of Patroni evaluate. Earlier versions of Howdah have started with these, so none
    /// prevents the start.
    fn is_of_later_patroni(&self, entry: &Entry) -> bool {
        let report = self.report;
        let place = &entry.place;
        let path = self.path(&entry.key);
        let by_role =
            |role| entry.key.strip_suffix(role).filter(|_| self.path.ends_with("postgresql"));
        match ["_primary", "_replica", "_standby_leader"].into_iter().find_map(by_role) {
            Some(list @ ("pg_hba" | "pg_ident")) => {
                let remedy = format!(
                    "move the lines that should always apply to `{list}`, and remove this key"
                );
                report.fail_check(place, &path, patroni::LINES_BY_ROLE, &remedy);
            }
            Some("parameters") => {
                let remedy = "move those that should always apply to `parameters`";
                report.warn_as(
                    FindingKind::Lost,
                    place,
                    &path,
                    patroni::PARAMETERS_BY_ROLE,
                    remedy,
                );
            }
            _ if path == "site" => report.warn_as(
                FindingKind::Lost,
                place,
                &path,
                patroni::SITE,
                "write it as `tags.zone`",
            ),
            _ => return false,
        }
        true
    }

    /// A remedy that names the key which the user probably meant.
    fn intended(&self, key: &str, known: &[&str]) -> Option<String> {
        let elsewhere = match (self.path.as_str(), key) {
            ("", "site") => {
                return Some("write it as `tags.zone`, or see docs/sites.md".to_owned());
            }
            ("", "pg_hba") => Some("bootstrap.pg_hba".to_owned()),
            ("postgresql" | "bootstrap.dcs.postgresql", _) if parameters::exists(key) => {
                Some(self.path(&format!("parameters.{key}")))
            }
            ("bootstrap.dcs", _) if parameters::exists(key) => {
                Some(self.path(&format!("postgresql.parameters.{key}")))
            }
            _ => keys::in_another_section(key).map(str::to_owned),
        };
        let is_edit = self.report.origin.get() == Origin::Edit;
        let elsewhere = elsewhere.map(|path| match is_edit && !path.starts_with("bootstrap.") {
            true => format!(
                "this is not a cluster-wide setting: set `{path}` in howdah.yml on each member, and run \
                 `howdah restart --agents`"
            ),
            false => format!("this key belongs to another section: `{path}`"),
        });
        elsewhere.or_else(|| Some(format!("did you mean `{}`?", nearest(key, known)?)))
    }
}
