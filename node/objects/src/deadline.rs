//! Decides how long a request may take: a minute, and longer for as long as its bytes move.
//!
//! A fixed limit is either too short for a large object on a slow link, or too long to notice a
//! store that hangs. The real stores report their progress to [`Deadline::current`]. One that
//! reports none, such as a simulated one, has a minute.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

/// For one request with its retries, and for each page of a listing.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Bytes count as sent when the kernel takes them. Its buffer has up to 4 MiB, which take 268 s on
/// an eighth of 1 Mbit/s.
const SILENCE_AFTER_SENDING_MAX: Duration = Duration::from_secs(300);
/// A transfer that stays slower than this ends, so that a store that trickles is noticed too.
const BYTES_PER_SECOND_MIN: u32 = 8 << 10;

tokio::task_local! {
    static CURRENT: Deadline;
}

/// When one request is given up. Clones share it.
#[derive(Clone)]
pub(crate) struct Deadline(Arc<Mutex<Instant>>);

/// Runs a request until its deadline. The error is the time that it has had.
pub(crate) async fn watch<T>(request: impl Future<Output = T>) -> Result<T, Duration> {
    let (start, deadline) = (Instant::now(), Deadline::new());
    let mut request = std::pin::pin!(CURRENT.scope(deadline.clone(), request));
    loop {
        let at = deadline.at();
        match timeout_at(at, &mut request).await {
            Ok(result) => return Ok(result),
            Err(_) if deadline.at() == at => return Err(at - start),
            Err(_) => {}
        }
    }
}

impl Deadline {
    /// That of the request which is being polled. Outside [`watch`], one that nobody watches.
    pub(crate) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_else(|_| Self::new())
    }

    pub(crate) fn note_sent(&self, bytes: usize) {
        self.extend(bytes, SILENCE_AFTER_SENDING_MAX);
    }

    pub(crate) fn note_received(&self, bytes: usize) {
        self.extend(bytes, SILENCE_MAX);
    }

    /// A file that was listed or deleted earns a second.
    pub(crate) fn note_file(&self) {
        self.extend_by(Duration::from_secs(1), SILENCE_MAX);
    }

    pub(crate) fn at(&self) -> Instant {
        *self.0.lock()
    }

    fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now() + SILENCE_MAX)))
    }

    fn extend(&self, bytes: usize, silence_max: Duration) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.extend_by(Duration::from_secs(bytes.into()) / BYTES_PER_SECOND_MIN, silence_max);
    }

    fn extend_by(&self, earned: Duration, silence_max: Duration) {
        let mut at = self.0.lock();
        *at = (*at + earned).min(Instant::now() + silence_max).max(*at);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    type Note = fn(&Deadline, usize);

    async fn transfer(note: Note, bytes_per_second: usize, seconds: usize) {
        for _ in 0..seconds {
            sleep(Duration::from_secs(1)).await;
            note(&Deadline::current(), bytes_per_second);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_object_passes_an_eighth_of_a_megabit_per_second() {
        for note in [Deadline::note_sent, Deadline::note_received] {
            assert_eq!(watch(transfer(note, 15_625, (32 << 20) / 15_625)).await, Ok(()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_that_stops_is_given_up_however_much_it_has_moved() {
        for (note, seconds) in [(Deadline::note_sent as Note, 310), (Deadline::note_received, 70)] {
            let stops = async {
                transfer(note, 10 << 20, 10).await;
                std::future::pending::<()>().await;
            };
            assert_eq!(watch(stops).await, Err(Duration::from_secs(seconds)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_trickles_is_given_up_after_a_minute() {
        let waited = watch(transfer(Deadline::note_received, 10, 1_000)).await.unwrap_err();
        assert_eq!(waited.as_secs(), 60);
    }
}
