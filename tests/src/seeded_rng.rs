//! Pseudorandom numbers from a seed, so that a run can be repeated.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct SeededRng(pub u64);

impl SeededRng {
    /// A number in `0..limit`.
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.0 >> 33).unwrap_or(0) % limit
    }

    pub fn between(&mut self, least: Duration, most: Duration) -> Duration {
        let step = (most.saturating_sub(least)) / 1000;
        least + step * u32::try_from(self.below(1001)).unwrap_or(0)
    }
}

/// Reads a number from an environment variable.
pub fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The seed in `SEED`, or else a fixed one, so that the result depends only on the code.
pub fn seed() -> u64 {
    number("SEED").unwrap_or(1)
}
