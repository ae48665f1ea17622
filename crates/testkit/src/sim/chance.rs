//! What decides about the simulation's events: random numbers, a script, or an exploration.

use howdah_core::member::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// Random numbers. Requests take any time, and things go wrong now and then.
    Random,
    /// A script. Everything takes the shortest time, and only its commands cause faults.
    Script,
    /// Like a script, except for one deviation.
    Exploration(Deviation),
}

/// What differs from the usual course of events in one step of time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Deviation {
    /// Whatever begins in this step takes the longest time.
    pub slow: bool,
    /// The things that can go wrong in this step are numbered from 0. Of these, `count` go wrong, beginning with number
    /// `first`.
    pub first: u32,
    pub count: u32,
    /// How many things could have gone wrong so far.
    pub met: u32,
}

#[derive(Clone, Debug)]
pub(super) struct Chance {
    pub random: Random,
    pub source: Source,
}

impl Chance {
    /// A random number, also in scripts and explorations.
    pub fn next(&mut self) -> u64 {
        self.random.draw()
    }

    /// A number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        match self.source {
            Source::Random => low + self.next() % (high - low + 1),
            Source::Exploration(Deviation { slow: true, .. }) => high,
            Source::Script | Source::Exploration(_) => low,
        }
    }

    pub fn index_of<T>(&mut self, items: &[T]) -> usize {
        usize::try_from(self.between(0, items.len() as u64 - 1)).unwrap_or(0)
    }

    /// Whether an event happens: with random numbers, in one of `n` calls on average; otherwise, always.
    pub fn once_in(&mut self, n: u64) -> bool {
        self.source != Source::Random || self.next().is_multiple_of(n)
    }

    /// Whether something goes wrong: with random numbers, in one of `n` calls on average; in a script, never; in an
    /// exploration, as the deviation says.
    pub fn goes_wrong(&mut self, n: u64) -> bool {
        match &mut self.source {
            Source::Random => self.next().is_multiple_of(n),
            Source::Script => false,
            Source::Exploration(deviation) => {
                deviation.met += 1;
                (deviation.first..deviation.first + deviation.count).contains(&(deviation.met - 1))
            }
        }
    }

    pub fn is_exploration(&self) -> bool {
        matches!(self.source, Source::Exploration(_))
    }

    pub fn is_script(&self) -> bool {
        self.source == Source::Script
    }
}
