//! Replaces parameters with which PostgreSQL does not start by those of its last start.
//!
//! A [trial](howdah_pgdata::conf::trial) finds most such values while the server still runs. The others cost a failed start. Only the
//! values that have worked are stored, so a new agent tries the configured ones again.

use std::collections::BTreeMap;

use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_core::text::{Diagnostic, clip};
use howdah_pgdata::conf::judge::Judge;
use howdah_pgdata::conf::trial::{RefusedChange, Trial, Values, differing, is_untried};
use howdah_pgdata::data::SideFile;
use howdah_pgdata::files;
use howdah_pgdata::server::server_log::Cause;

use super::Configuration;

/// A start that fails with one of these messages says nothing about the parameters.
const OTHER_CAUSES: [&str; 7] = [
    "TCP/IP sockets",
    "lock file",
    "pre-existing shared memory",
    "No space left",
    "Read-only file system",
    "Input/output error",
    "terminated by signal",
];
/// Their names are part of the member's status.
const MAX_NAMES: usize = 10;

/// `None` stands for a parameter that is not set.
#[derive(Debug)]
struct Replacement {
    refused: Option<String>,
    worked: Option<String>,
    cause: String,
}

#[derive(Debug, Default)]
pub struct Fallback {
    replacements: BTreeMap<String, Replacement>,
    /// The parameters of the last trial.
    tried: Option<Values>,
    /// The parameters of the server that is starting.
    starting: Option<Values>,
}

impl Fallback {
    /// A replacement ends when its parameter is configured differently.
    fn in_force(&self, configured: &Values) -> Vec<(&String, &Replacement)> {
        let all = self.replacements.iter();
        all.filter(|(name, replacement)| configured.get(*name) == replacement.refused.as_ref())
            .collect()
    }

    pub fn is_unused(&self) -> bool {
        self.replacements.is_empty()
    }

    pub fn applied_to(&self, mut parameters: Values) -> Values {
        for (name, replacement) in self.in_force(&parameters) {
            parameters.remove(name);
            parameters.extend(replacement.worked.clone().map(|value| (name.clone(), value)));
        }
        parameters
    }

    fn replace(&mut self, refused: Vec<RefusedChange>, [worked, configured]: [&Values; 2]) {
        for RefusedChange { names, cause } in refused {
            for name in names {
                let [worked, refused] = [worked, configured].map(|all| all.get(&name).cloned());
                self.replacements
                    .insert(name, Replacement { refused, worked, cause: cause.clone() });
            }
        }
    }

    fn problem(&self, configured: &Values) -> Option<Problem> {
        let in_force = self.in_force(configured);
        let mut cause = in_force.first()?.1.cause.clone();
        clip(&mut cause);
        let names = in_force.iter().take(MAX_NAMES).map(|(name, _)| (*name).clone()).collect();
        Some(Problem::EarlierParameters { names, cause: Diagnostic(cause) })
    }
}

/// The changed parameters that PostgreSQL's message names, or whose new values it quotes. Without any, those are suspect that
/// no trial has checked, provided that `worked` is known. Others, such as `archive_command`, must not fall back without a cause.
fn suspects(cause: &str, worked: Option<&Values>, failed: &Values) -> Vec<String> {
    let changed = differing(worked.unwrap_or(&Values::new()), failed);
    let is_named = |name: &&String| {
        let mut items = failed.get(*name).into_iter().flat_map(|value| value.split(','));
        cause.contains(*name) || items.any(|item| cause.contains(&format!("\"{}\"", item.trim())))
    };
    let named: Vec<String> = changed.iter().filter(is_named).cloned().collect();
    if named.is_empty() && worked.is_some() {
        return changed.into_iter().filter(|name| is_untried(name)).collect();
    }
    named
}

impl Configuration {
    /// `None` if no start is recorded.
    fn worked(&self) -> Option<Values> {
        let bytes =
            std::fs::read(SideFile::Parameters.path(&self.context.config.postgresql.data_dir));
        serde_json::from_slice(&bytes.ok()?).ok()
    }

    async fn refused_changes(&self, old: Values, new: Values) -> Vec<RefusedChange> {
        let context = self.context.clone();
        let kept = self.kept_certificates.lock().clone();
        let trial = move || {
            let judge = Judge { bin_dir: &context.install().bin_dir, user: &context.os_user };
            let tls = kept.as_ref().or(context.config.tls.as_ref());
            Trial { judge, data_dir: &context.config.postgresql.data_dir, tls }
                .refused_changes(&old, &new)
        };
        howdah_os::spawn_blocking(trial).await.unwrap_or_default()
    }

    fn report_fallback(&self) {
        let configured = self.configured_parameters();
        let fallback = &mut *self.fallback.lock();
        fallback
            .replacements
            .retain(|name, replacement| configured.get(name) == replacement.refused.as_ref());
        self.context.problems.set(Detector::EarlierParameters, fallback.problem(&configured));
    }

    /// Tries the parameters that have changed since the last start. Those in `left_out` are refused already.
    pub(super) async fn try_parameters(&self, left_out: &[String]) {
        let configured = self.configured_parameters();
        let mut wanted = self.parameters();
        let is_new =
            self.fallback.lock().tried.replace(configured.clone()).as_ref() != Some(&configured);
        if let Some(mut worked) = is_new.then(|| self.worked()).flatten() {
            for all in [&mut worked, &mut wanted] {
                all.retain(|name, _| !left_out.contains(name));
            }
            let refused = self.refused_changes(worked.clone(), wanted).await;
            self.fallback.lock().replace(refused, [&worked, &configured]);
        }
        self.report_fallback();
    }

    /// Called when an operator may have removed the cause of a refusal.
    pub fn try_parameters_again(&self) {
        let fallback = &mut *self.fallback.lock();
        (fallback.replacements, fallback.tried) = (BTreeMap::new(), None);
    }

    pub(crate) fn start_begins(&self) {
        let mut parameters = self.parameters();
        self.refused.lock().leave_out_of(&mut parameters);
        self.fallback.lock().starting = Some(parameters);
    }

    pub(crate) fn start_has_succeeded(&self) {
        let Some(parameters) = self.fallback.lock().starting.take() else { return };
        let path = SideFile::Parameters.path(&self.context.config.postgresql.data_dir);
        let text = serde_json::to_vec(&parameters).unwrap_or_default();
        if let Err(why) = files::write_if_changed(&path, &text, 0o600) {
            tracing::warn!(%why, "cannot record the parameters with which PostgreSQL has started");
        }
    }

    /// Chooses the parameters for the next start.
    pub(crate) async fn start_has_failed(&self, cause: &Cause) {
        let Some(failed) = self.fallback.lock().starting.take() else { return };
        if cause.is_in_data || OTHER_CAUSES.iter().any(|other| cause.text.contains(other)) {
            return;
        }
        let known = self.worked();
        let worked = known.clone().unwrap_or_default();
        let mut refused = self.refused_changes(worked.clone(), failed.clone()).await;
        if refused.is_empty() {
            let names = suspects(&cause.text, known.as_ref(), &failed);
            refused.push(RefusedChange { names, cause: cause.text.clone() });
        }
        if refused.iter().all(|change| change.names.is_empty()) {
            // No parameter is left to blame, so the earlier ones were not the cause either.
            self.try_parameters_again();
        } else {
            let configured = self.configured_parameters();
            self.fallback.lock().replace(refused, [&worked, &configured]);
        }
        self.report_fallback();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Values {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn a_message_narrows_the_suspects() {
        let (worked, failed) =
            (values("p_1=1 p_2=2 p_3=3"), values("p_1=1 p_2=x,lib p_4=4 lib.a=1"));
        assert_eq!(suspects("cannot load \"lib\"", Some(&worked), &failed), ["p_2"]);
        assert_eq!(suspects("p_4 is too low for p_1", Some(&worked), &failed), ["p_4"]);
        assert_eq!(suspects("failed", Some(&worked), &failed), ["lib.a"]);
        assert!(suspects("failed", None, &failed).is_empty());
    }

    #[test]
    fn a_replacement_ends_with_a_correction() {
        let (worked, wrong) = (values("a=1 b=1"), values("a=2 b=2 c=2"));
        let mut fallback = Fallback::default();
        let refused = RefusedChange { names: vec!["a".into(), "c".into()], cause: "no".into() };
        fallback.replace(vec![refused], [&worked, &wrong]);
        assert_eq!(fallback.applied_to(wrong.clone()), values("a=1 b=2"));
        assert!(fallback.problem(&wrong).is_some());
        let corrected = values("a=3 b=2");
        assert_eq!(fallback.applied_to(corrected.clone()), corrected);
        assert_eq!(fallback.problem(&corrected), None);
    }
}
