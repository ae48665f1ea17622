//! The part of `base2histogram` that openraft uses for its statistics. These histograms record nothing.
//!
//! openraft always creates its histograms, and the original crate then builds 24 MB of lookup tables. Howdah never reads
//! the statistics. The workspace's `[patch.crates-io]` selects this crate, and can go when openraft makes them optional.

use std::fmt::{Display, Formatter, Result};
use std::marker::PhantomData;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self(PhantomData)
    }

    pub fn record(&mut self, _value: u64) {}

    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl Display for PercentileStats {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str("(not recorded)")
    }
}

#[derive(Clone, Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    pub fn new() -> Self {
        Self
    }

    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }

    pub fn detailed(&self) -> impl Display {
        PercentileStats::default()
    }
}
