//! A time limit that does not blame others for the time in which this process could not run.

use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

/// The time is counted in such steps. One that ends this much too late does not count.
const STEP: Duration = Duration::from_millis(250);

/// Like [`timeout`]. After a lack of memory or CPU time, that would fail before the answer that has long arrived is read.
pub async fn while_running<F>(limit: Duration, mut work: F) -> Result<F::Output, Elapsed>
where
    F: Future + Unpin,
{
    let mut left = limit;
    loop {
        let (step, began) = (left.min(STEP), Instant::now());
        let elapsed = match timeout(step, &mut work).await {
            Ok(result) => return Ok(result),
            Err(elapsed) => elapsed,
        };
        let took = began.elapsed();
        if took < step + STEP {
            left = left.saturating_sub(took);
        }
        if left.is_zero() {
            return Err(elapsed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn a_stall_of_this_process_does_not_count() {
        let (sender, answer) = tokio::sync::oneshot::channel();
        tokio::spawn(async move {
            std::thread::sleep(STEP * 3);
            tokio::time::sleep(Duration::from_millis(1)).await;
            sender.send(7).unwrap();
        });
        assert_eq!(while_running(STEP, answer).await.unwrap(), Ok(7));
        assert!(while_running(STEP / 10, pin!(std::future::pending::<()>())).await.is_err());
    }
}
