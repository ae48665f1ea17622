//! Waits until a member or the cluster shows something.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::failure::Failure;

const PAUSE: Duration = Duration::from_millis(200);

/// The result of one look.
pub(crate) enum Seen<T> {
    Done(T),
    /// There is progress, so the time limit begins again.
    Working,
    /// There is none. The wait ends with this failure if that lasts.
    Stuck(Failure),
}

/// Looks at least once, and then until there has been no progress for `limit`.
pub(crate) async fn until<T>(
    limit: Duration,
    mut look: impl AsyncFnMut() -> Result<Seen<T>, Failure>,
) -> Result<T, Failure> {
    let mut progressed = Instant::now();
    loop {
        match look().await? {
            Seen::Done(result) => return Ok(result),
            Seen::Working => progressed = Instant::now(),
            Seen::Stuck(failure) if progressed.elapsed() >= limit => return Err(failure),
            Seen::Stuck(_) => {}
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_limit_counts_from_the_last_progress() {
        let began = Instant::now();
        let look = async || match began.elapsed().as_secs() {
            ..60 => Ok(Seen::<()>::Working),
            _ => Ok(Seen::Stuck(Failure::Refused("late".to_owned()))),
        };
        assert!(until(Duration::from_secs(10), look).await.is_err());
        assert_eq!(began.elapsed(), Duration::from_secs(70) - PAUSE);
    }
}
