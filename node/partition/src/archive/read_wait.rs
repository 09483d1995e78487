//! Limits how long clients' reads wait for the object store.
//!
//! A request reads its partitions in turn. If each waited for a silent store, the request would
//! time out, and its partitions with local records would get no answer either.

use std::time::Duration;

use node_objects::{StoreError, StoreResult};
use node_runtime::limits::REMOTE_READ_WAIT;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

#[derive(Default)]
pub(crate) struct ReadWait {
    /// When a read last waited in vain, unless the store has answered since.
    timed_out_at: Mutex<Option<Instant>>,
}

impl ReadWait {
    /// Waits up to `REMOTE_READ_WAIT`. For as long after a timeout, other reads don't wait.
    pub(crate) async fn limit<T>(
        &self,
        fetch: impl Future<Output = StoreResult<T>>,
    ) -> StoreResult<T> {
        let is_silent = self.timed_out_at.lock().is_some_and(|at| at.elapsed() < REMOTE_READ_WAIT);
        let wait = if is_silent { Duration::ZERO } else { REMOTE_READ_WAIT };
        timeout(wait, fetch).await.unwrap_or_else(|_| {
            if !is_silent {
                *self.timed_out_at.lock() = Some(Instant::now());
            }
            Err(StoreError::Failed("it has not answered yet".to_owned()))
        })
    }

    pub(super) fn note_answer(&self) {
        *self.timed_out_at.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::sleep;

    use super::*;

    async fn slow_fetch() -> StoreResult<()> {
        sleep(REMOTE_READ_WAIT / 2).await;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn the_partitions_of_a_request_wait_once_for_a_silent_store() {
        let wait = ReadWait::default();
        let started = Instant::now();
        for _ in 0..100 {
            assert!(wait.limit::<()>(pending()).await.is_err());
        }
        assert!(started.elapsed() < 2 * REMOTE_READ_WAIT);
        assert!(wait.limit(ready(Ok(()))).await.is_ok(), "a cached block is read");
    }

    #[tokio::test(start_paused = true)]
    async fn reads_wait_again_after_an_answer_or_a_pause() {
        let wait = ReadWait::default();
        assert!(wait.limit::<()>(pending()).await.is_err());
        wait.note_answer();
        assert!(wait.limit(slow_fetch()).await.is_ok());

        assert!(wait.limit::<()>(pending()).await.is_err());
        sleep(REMOTE_READ_WAIT / 2).await;
        assert!(wait.limit(slow_fetch()).await.is_err());
        sleep(REMOTE_READ_WAIT / 2).await;
        assert!(wait.limit(slow_fetch()).await.is_ok());
    }
}
