//! What the separate proxies say about themselves, and when they have last called.

use std::collections::BTreeMap;

use howdah_core::status::{KnownProxies, ProxyFacts, ProxySelfReport, ProxyState};
use howdah_core::text::{Diagnostic, clip, plain};
use howdah_core::{BootInstant, WallTime};
use parking_lot::Mutex;

/// These limit the memory that a caller can occupy.
const MAX_PROXIES: usize = 4096;
const MAX_REPORT_BYTES: usize = 16 << 10;
const MAX_UNREACHED: usize = 10;
const MAX_VERSION_BYTES: usize = 30;

#[derive(Debug)]
struct Known {
    report: ProxySelfReport,
    called: BootInstant,
    is_revoked: bool,
}

/// The name and the address of a proxy, and the number that it has drawn at its start; 0 if that is unknown.
type Key = (String, String, u64);

#[derive(Debug, Default)]
pub struct ProxyReports(Mutex<BTreeMap<Key, Known>>);

/// Every viewer can send a report, and people read it in terminals.
fn harmless(json: &str) -> Option<ProxySelfReport> {
    let report: ProxySelfReport =
        serde_json::from_str(Some(json).filter(|json| json.len() <= MAX_REPORT_BYTES)?).ok()?;
    let text = |text: Diagnostic| {
        let mut text = plain(&text.0);
        clip(&mut text);
        Diagnostic(text)
    };
    let unreached = report.unreached.into_iter().take(MAX_UNREACHED);
    (report.version.len() <= MAX_VERSION_BYTES).then(|| ProxySelfReport {
        version: plain(&report.version),
        renewal_failure: report.renewal_failure.map(text),
        unreached: unreached.map(|(name, cause)| (name, text(cause))).collect(),
        ..report
    })
}

impl ProxyReports {
    /// `json` is empty if the report has not changed.
    pub fn record(&self, key: Key, json: &str, now: BootInstant) {
        let mut all = self.0.lock();
        let report = harmless(json);
        if let Some(report) = &report {
            // This process has replaced the earlier ones with its port.
            let is_earlier = |other: &Key, known: &Known| {
                (&other.0, &other.1) == (&key.0, &key.1)
                    && [0, report.port].contains(&known.report.port)
            };
            all.retain(|other, known| !is_earlier(other, known));
        }
        if all.len() < MAX_PROXIES || all.contains_key(&key) {
            let known = all.entry(key).or_insert_with(|| Known::new(now));
            known.called = now;
            if let Some(report) = report {
                known.report = report;
            }
        }
    }

    /// A rejected request is not read, so this concerns each proxy with that name and address.
    pub fn record_revoked(&self, name: &str, host: &str, now: BootInstant) {
        let mut all = self.0.lock();
        let key = |id| (name.to_owned(), host.to_owned(), id);
        if all.range(key(0)..=key(u64::MAX)).next().is_none() && all.len() < MAX_PROXIES {
            all.insert(key(0), Known::new(now));
        }
        for (_, known) in all.range_mut(key(0)..=key(u64::MAX)) {
            (known.called, known.is_revoked) = (now, true);
        }
    }

    /// Also forgets those that have been silent for long.
    pub(crate) fn known(&self, now: BootInstant, wall: WallTime) -> KnownProxies {
        let mut all = self.0.lock();
        all.retain(|_, known| now.since(known.called) < ProxyState::FORGOTTEN_AFTER);
        let facts = |((name, host, _), known): (&Key, &Known)| ProxyFacts {
            name: name.clone(),
            host: host.clone(),
            state: ProxyState::of(&known.report, known.is_revoked, now.since(known.called), wall),
            report: known.report.clone(),
        };
        KnownProxies::of(all.iter().map(facts).collect())
    }
}

impl Known {
    fn new(called: BootInstant) -> Self {
        Self { report: ProxySelfReport::default(), called, is_revoked: false }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_proxy_is_replaced_by_its_restart_and_forgotten_after_its_end() {
        let reports = ProxyReports::default();
        let at = |second| BootInstant(0) + Duration::from_secs(second);
        let key = |id| ("app".to_owned(), "10.0.0.9".to_owned(), id);
        let states = |second| {
            let known = reports.known(at(second), WallTime(second * 1000));
            Vec::from_iter(known.first.iter().map(|proxy| proxy.state))
        };
        reports.record(key(1), r#"{"port": 5000, "is_stopping": true}"#, at(0));
        assert_eq!(states(1), [ProxyState::Stopped]);
        reports.record(key(2), r#"{"port": 5000, "certificate_ends": 100000}"#, at(2));
        reports.record(key(2), "", at(20));
        assert_eq!(states(21), [ProxyState::Running]);
        assert_eq!(states(40), [ProxyState::Silent]);
        assert_eq!(states(100), [ProxyState::Expired]);
        reports.record_revoked("app", "10.0.0.9", at(110));
        assert_eq!(states(111), [ProxyState::Revoked]);
        assert_eq!(states(711), []);
    }
}
