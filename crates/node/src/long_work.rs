//! Lets planned work that no operator watches wait for the long transactions of clients.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::status::LongWork;
use howdah_core::{BootInstant, Problem};
use parking_lot::Mutex;

/// An operation that has not asked for this long has begun, or is no longer wanted.
const ABANDONED_AFTER: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct Wait {
    began: BootInstant,
    asked: BootInstant,
    work: LongWork,
}

/// By the names of the operations.
#[derive(Debug, Default)]
pub(crate) struct Waits(Mutex<BTreeMap<&'static str, Wait>>);

/// What an operation that ends sessions must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delay {
    None,
    /// It must ask again soon.
    Wait,
    /// It has waited in vain for this work.
    Over(LongWork),
}

impl Waits {
    pub fn problems(&self, now: BootInstant) -> Vec<Problem> {
        let mut all = self.0.lock();
        all.retain(|_, wait| now.since(wait.asked) < ABANDONED_AFTER);
        let problem = |(operation, wait): (&&str, &Wait)| Problem::AwaitsLongWork {
            operation: (*operation).to_owned(),
            work: wait.work.to_string(),
        };
        all.iter().map(problem).collect()
    }

    pub fn delay(
        &self,
        operation: &'static str,
        work: Option<LongWork>,
        now: BootInstant,
    ) -> Delay {
        let mut all = self.0.lock();
        let Some(work) = work else {
            all.remove(operation);
            return Delay::None;
        };
        let began = all.get(operation).map_or(now, |wait| wait.began);
        if began == now {
            tracing::info!("{operation} waits for up to 10 min, because it would end {work}");
        }
        all.insert(operation, Wait { began, asked: now, work: work.clone() });
        if now.since(began) < LongWork::PATIENCE { Delay::Wait } else { Delay::Over(work) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_with_the_work_or_at_its_limit() {
        let (waits, work) = (Waits::default(), LongWork::default());
        let at = |second| BootInstant(0) + Duration::from_secs(second);
        assert_eq!(waits.delay("the drill", Some(work.clone()), at(0)), Delay::Wait);
        assert_eq!(waits.delay("the drill", Some(work.clone()), at(599)), Delay::Wait);
        assert_eq!(waits.problems(at(599)).len(), 1);
        assert_eq!(waits.delay("the drill", Some(work.clone()), at(600)), Delay::Over(work));
        assert_eq!(waits.delay("the drill", None, at(601)), Delay::None);
        assert_eq!(waits.problems(at(601)), []);
    }
}
