//! Slows a compaction down while clients append, but not so far that it falls behind them.
//! Latency targets limit it further, in `node_runtime::admission`.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use node_runtime::limits;

/// Appends count as current for this long. It also bounds a pause.
const BUSY_FOR: Duration = Duration::from_secs(1);

pub(super) struct Pacer {
    /// The node's counter at the last step.
    appended_bytes: u64,
    /// What the pass may still read without a pause.
    credit_bytes: usize,
    busy_until: Instant,
    step_began: Instant,
}

impl Pacer {
    pub(super) fn new(appended_bytes: u64) -> Self {
        let now = Instant::now();
        Self { appended_bytes, credit_bytes: 0, busy_until: now, step_began: now }
    }

    pub(super) fn is_node_busy(&self) -> bool {
        Instant::now() < self.busy_until
    }

    /// Waits before a step of one block.
    pub(super) async fn pause(&mut self, appended_bytes: u64) {
        let new = appended_bytes - std::mem::replace(&mut self.appended_bytes, appended_bytes);
        if new > 0 {
            let credit = usize::try_from(new * limits::CLEANER_READS_PER_APPEND);
            self.credit_bytes = self.credit_bytes.saturating_add(credit.unwrap_or(usize::MAX));
            self.busy_until = Instant::now() + BUSY_FOR;
        }
        if let Some(left) = self.credit_bytes.checked_sub(limits::BLOCK_PLAIN_BYTES) {
            self.credit_bytes = left;
        } else if self.is_node_busy() {
            sleep(BUSY_FOR.min(self.step_began.elapsed() * limits::CLEANER_PAUSE_FACTOR)).await;
        }
    }

    /// Starts timing a step. Call it AFTER any other wait, so that waiting does not count as work.
    pub(super) fn begin_step(&mut self) {
        self.step_began = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of 1,000 steps of 10 ms, which alone read 26 MB/s.
    async fn seconds_beside(appended_bytes_per_ms: u64) -> u64 {
        let began = Instant::now();
        let mut pacer = Pacer::new(0);
        for _ in 0..1_000 {
            pacer.begin_step();
            sleep(Duration::from_millis(10)).await;
            let ms = u64::try_from(began.elapsed().as_millis()).unwrap();
            pacer.pause(ms * appended_bytes_per_ms).await;
        }
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_pass_yields_to_light_appends_and_keeps_up_with_heavy_ones() {
        assert_eq!(seconds_beside(0).await, 10);
        assert_eq!(seconds_beside(1).await, 50);
        assert_eq!(seconds_beside(2_000).await, 22);
        assert_eq!(seconds_beside(7_000).await, 10);
    }
}
