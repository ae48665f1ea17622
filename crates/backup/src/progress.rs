//! Measures how far a task has got, and how long its present phase will take.

use std::time::{Duration, Instant};

use howdah_core::backup::progress::{Phase, TaskProgress, remaining_s};
use parking_lot::Mutex;

/// Each report changes the member's status.
const INTERVAL: Duration = Duration::from_secs(1);
const WHOLE: u64 = 10_000;

pub struct Meter<'a> {
    report: Box<dyn Fn(TaskProgress) + Send + Sync + 'a>,
    /// The phase, when it began, and when it was last reported.
    current: Mutex<Option<(Phase, Instant, Instant)>>,
}

impl<'a> Meter<'a> {
    pub fn new(report: impl Fn(TaskProgress) + Send + Sync + 'a) -> Self {
        Self { report: Box::new(report), current: Mutex::default() }
    }

    pub fn set(&self, phase: Phase, percent: f64) {
        let (now, done) = (Instant::now(), (percent.clamp(0.0, 100.0) * 100.0) as u64);
        let mut current = self.current.lock();
        let began = match current.filter(|(it, ..)| *it == phase) {
            Some((_, _, reported)) if now - reported < INTERVAL && done < WHOLE => return,
            Some((_, began, _)) => began,
            None => now,
        };
        *current = Some((phase, began, now));
        let remaining_s = remaining_s(now - began, done, WHOLE).filter(|_| now > began);
        (self.report)(TaskProgress { phase, percent: (done / 100) as u32, remaining_s });
    }

    pub fn has_begun(&self) -> bool {
        self.current.lock().is_some()
    }
}
