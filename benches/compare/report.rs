//! Prints the results, and compares them with Howdah's limits.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_benches::limit;
use howdah_benches::limit::Limit;

use crate::by_hand::ByHand;
use crate::howdah::Howdah;
use crate::patroni::Patroni;
use crate::steps::STEPS;
use crate::system::{Fault, System};
use crate::trial::Outcome;

// The recorded ratios of the median outages.
const SWITCHOVER: f64 = 1.33;
const CRASH: f64 = 1.0 / 18.0;
const ISOLATION: f64 = 1.0 / 26.0;
const SILENCE: f64 = 1.0 / 29.0;

/// The system with which Howdah is compared, and the limit. Patroni's outages are timers, so the margins are larger where
/// Howdah's depend only on the speed of the machine. After a crash, Patroni's also vary in steps of 5 s.
const LIMITS: [(Fault, &str, Limit); 5] = [
    (Fault::Switchover, ByHand::NAME, limit!(SWITCHOVER, 1.5)),
    (Fault::Crash, Patroni::<false>::NAME, limit!(CRASH, 2.5)),
    (Fault::Killed, Patroni::<false>::NAME, limit!(ISOLATION, 1.5)),
    (Fault::Isolation, Patroni::<false>::NAME, limit!(ISOLATION, 1.5)),
    (Fault::Silence, Patroni::<false>::NAME, limit!(SILENCE, 1.5)),
];

/// Under load, an outage may be this many times as long as in the idle variant.
const BUSY_FACTOR: f64 = 2.0;
/// An application with a pool may write again this much later than a single client.
const APPLICATION_DELAY: Duration = Duration::from_secs(1);
/// A longer pause after the end of an outage is a second outage.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct Results {
    outcomes: Vec<(&'static str, Outcome)>,
    /// The system of each run, and whether the run is complete.
    runs: Vec<(&'static str, bool)>,
    /// The errors of clients during maintenance; `None` if the run has failed.
    pub errors: BTreeMap<&'static str, Option<i64>>,
}

impl Results {
    pub fn add(&mut self, system: &'static str, outcomes: Vec<Outcome>, is_complete: bool) {
        self.runs.push((system, is_complete));
        self.outcomes.extend(outcomes.into_iter().map(|outcome| (system, outcome)));
    }

    fn of(&self, system: &str) -> impl Iterator<Item = &Outcome> {
        self.outcomes.iter().filter(move |(name, _)| *name == system).map(|(_, outcome)| outcome)
    }

    fn failed_runs(&self, system: &str) -> usize {
        self.runs.iter().filter(|it| **it == (system, false)).count()
    }

    /// The median and the longest outage.
    fn outage(&self, system: &str, fault: Fault) -> Option<(Duration, Duration)> {
        self.times(system, fault, |it| Some(it.outage))
    }

    fn of_application(&self, system: &str, fault: Fault) -> Option<(Duration, Duration)> {
        self.times(system, fault, |it| it.of_application)
    }

    fn times(
        &self,
        system: &str,
        fault: Fault,
        time: impl Fn(&Outcome) -> Option<Duration>,
    ) -> Option<(Duration, Duration)> {
        let mut all: Vec<_> =
            self.of(system).filter(|it| it.fault == fault).filter_map(time).collect();
        all.sort_unstable();
        Some((*all.get(all.len() / 2)?, *all.last()?))
    }

    pub fn print_steps(&self) {
        let columns: Vec<_> = ByHand::FAULTS
            .iter()
            .flat_map(|fault| [(Howdah::NAME, *fault), (ByHand::NAME, *fault)])
            .collect();
        let titles: Vec<_> =
            columns.iter().map(|(system, fault)| format!("{}: {system}", fault.name())).collect();
        println!(
            "| median ms since the last commit | {} |\n|{}",
            titles.join(" | "),
            "---|".repeat(titles.len() + 1)
        );
        let row = |title: &str, time: &dyn Fn(&Outcome) -> Option<Duration>| {
            let medians = columns.iter().map(|(system, fault)| self.times(system, *fault, time));
            let cells: Vec<_> = medians
                .map(|times| {
                    times.map(|(median, _)| median.as_millis().to_string()).unwrap_or_default()
                })
                .collect();
            println!("| {title} | {} |", cells.join(" | "));
        };
        for (nth, (title, _)) in STEPS.into_iter().enumerate() {
            row(title, &|outcome| outcome.steps[nth]);
        }
        row("the next commit", &|outcome| Some(outcome.outage));
        println!();
    }

    pub fn print(&self) {
        let mut systems: Vec<&str> = self.runs.iter().map(|(name, _)| *name).collect();
        systems.dedup();
        let row = |title: &str, cell: &dyn Fn(&str) -> String| {
            let cells: Vec<String> = systems.iter().map(|system| cell(system)).collect();
            println!("| {title} | {} |", cells.join(" | "));
        };
        row("seconds without writes: median (longest)", &str::to_owned);
        row("---", &|_| "---".to_owned());
        for fault in Fault::ALL {
            let text = |(median, longest): (Duration, Duration)| {
                format!("{:.2} ({:.2})", median.as_secs_f64(), longest.as_secs_f64())
            };
            row(fault.name(), &|system| self.outage(system, fault).map(text).unwrap_or_default());
            row("the same, for an application with a pool", &|system| {
                self.of_application(system, fault).map(text).unwrap_or_default()
            });
        }
        row("errors behind PgBouncer in a switchover and a rolling restart", &|system| {
            self.errors
                .get(system)
                .copied()
                .flatten()
                .map(|count| count.to_string())
                .unwrap_or_default()
        });
        row("longest further pause", &|system| {
            let longest = self.of(system).map(|it| it.second_outage).max();
            format!("{:.2}", longest.unwrap_or_default().as_secs_f64())
        });
        row("lost writes", &|system| {
            self.of(system).map(|it| it.lost_writes).sum::<usize>().to_string()
        });
        row("runs that did not recover", &|system| self.failed_runs(system).to_string());
        row("longest time with two primaries", &|system| {
            let longest = self.of(system).map(|it| it.two_primaries).max();
            format!("{:.2}", longest.unwrap_or_default().as_secs_f64())
        });
    }

    /// Prints the ratios, and returns whether all limits are met. A limit is skipped if one of its systems was not selected.
    pub fn check_limits(&self) -> bool {
        let howdah = Howdah::NAME;
        let busy = Howdah::BUSY_NAME.unwrap_or_default();
        let application = Howdah::APPLICATION_NAME.unwrap_or_default();
        let variants = [howdah, busy, application];
        let own = || variants.iter().flat_map(|it| self.of(it));
        let mut all_are_met = true;
        for (fault, other, limit) in LIMITS {
            let outages = self.outage(howdah, fault).zip(self.outage(other, fault));
            if let Some(((own, _), (theirs, _))) = outages {
                let title = format!("{}, relative to \"{other}\"", fault.name());
                all_are_met &= limit.check(&title, own.div_duration_f64(theirs));
            } else if self.failed_runs(other) > 0 && self.outage(howdah, fault).is_some() {
                println!("{}: NOT CHECKED, because \"{other}\" has failed", fault.name());
                all_are_met = false;
            }
        }
        let mut report = |text: String, is_met: bool| {
            println!("{text}: {}", if is_met { "met" } else { "MISSED" });
            all_are_met &= is_met;
        };
        for fault in Fault::ALL {
            if let Some(((busy, _), (idle, _))) =
                self.outage(busy, fault).zip(self.outage(howdah, fault))
            {
                let factor = busy.div_duration_f64(idle);
                let text = format!(
                    "{}, busy relative to idle: {factor:.2}; at most {BUSY_FACTOR}",
                    fault.name()
                );
                report(text, factor <= BUSY_FACTOR);
            }
        }
        let is_prompt = |it: &Outcome| {
            it.of_application.is_none_or(|time| time <= it.outage + APPLICATION_DELAY)
        };
        report(
            format!("the application follows within {APPLICATION_DELAY:?}"),
            own().all(is_prompt),
        );
        report("no second outage".to_owned(), own().all(|it| it.second_outage <= LONGEST_PAUSE));
        report("each run recovers".to_owned(), variants.iter().all(|it| self.failed_runs(it) == 0));
        let is_safe = |it: &Outcome| it.lost_writes == 0 && it.two_primaries.is_zero();
        report("no lost write, and never two primaries".to_owned(), own().all(is_safe));
        if let Some(errors) = self.errors.get(howdah) {
            report("no error behind PgBouncer".to_owned(), *errors == Some(0));
        }
        all_are_met
    }
}
