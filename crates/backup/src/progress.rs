//! Measures how far a task has got, and how long its present phase will take.

use std::time::{Duration, Instant};

use howdah_core::cluster::backup::progress::{Phase, TaskProgress, remaining_s};
use parking_lot::Mutex;

/// Each report changes the member's status.
const INTERVAL: Duration = Duration::from_secs(1);
const WHOLE: u64 = 10_000;

pub struct Meter<'a> {
    report: Box<dyn Fn(TaskProgress) + Send + Sync + 'a>,
    current: Mutex<Option<Measured>>,
}

#[derive(Clone, Copy)]
struct Measured {
    phase: Phase,
    /// The first progress, and its time. The start of the programs says nothing about their rate.
    first: Option<(u64, Instant)>,
    reported: Instant,
}

impl<'a> Meter<'a> {
    pub fn new(report: impl Fn(TaskProgress) + Send + Sync + 'a) -> Self {
        Self { report: Box::new(report), current: Mutex::default() }
    }

    pub fn set(&self, phase: Phase, percent: f64) {
        let now = Instant::now();
        let done = (percent.clamp(0.0, 100.0) * 100.0) as u64;
        let mut current = self.current.lock();
        let earlier = current.filter(|measured| measured.phase == phase);
        if earlier.is_some_and(|measured| now - measured.reported < INTERVAL && done < WHOLE) {
            return;
        }
        let first = earlier.and_then(|measured| measured.first).filter(|(first, _)| *first <= done);
        let remaining_s =
            first.and_then(|(first, at)| remaining_s(now - at, done - first, WHOLE - first));
        let first = first.or((done > 0).then_some((done, now)));
        *current = Some(Measured { phase, first, reported: now });
        (self.report)(TaskProgress { phase, percent: (done / 100) as u32, remaining_s });
    }

    pub fn has_begun(&self) -> bool {
        self.current.lock().is_some()
    }
}
