//! Delivers the result of a batch to the futures of all its records.
//!
//! A batch has thousands of records and one result, so they share one cell. Each future keeps only
//! its record's index and timestamp. A batch that is split redirects its records to the parts,
//! which have results of their own.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};

use quipu_proto::v1::AppendResponse;

use crate::error::{Outcome, ProduceError};
use crate::producer::RecordMetadata;

/// Where a batch was appended.
#[derive(Debug)]
struct Appended {
    topic: Arc<str>,
    partition: u32,
    answer: AppendResponse,
}

/// The result of a batch.
#[derive(Debug)]
enum Told {
    Appended(Appended),
    Failed(ProduceError),
    /// The batch was split; each part is listed with the index of its first record.
    Split(Vec<(u32, Arc<Ending>)>),
}

#[derive(Debug, Default)]
struct Ending {
    result: OnceLock<Told>,
    /// One entry for each waiting future. All are registered BEFORE the result is set; none is
    /// added AFTER.
    wakers: Mutex<Vec<Waker>>,
}

impl Ending {
    fn wakers(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.wakers.lock().expect("no panic while the lock is held")
    }

    fn tell(&self, result: Told) {
        if self.result.set(result).is_ok() {
            let wakers = std::mem::take(&mut *self.wakers());
            wakers.into_iter().for_each(Waker::wake);
        }
    }
}

/// Sets the result of a batch. If it is dropped first, as on runtime shutdown, the records fail
/// with an unknown outcome.
#[derive(Debug, Default)]
pub(crate) struct Teller(Arc<Ending>);

impl Teller {
    /// Sets the result and wakes the waiting records.
    pub(crate) fn tell(
        self,
        topic: &Arc<str>,
        partition: u32,
        result: Result<AppendResponse, ProduceError>,
    ) {
        let topic = Arc::clone(topic);
        self.0.tell(match result {
            Ok(answer) => Told::Appended(Appended { topic, partition, answer }),
            Err(error) => Told::Failed(error),
        });
    }

    /// Splits the batch into parts that start at these indexes, and returns a notifier for each.
    pub(crate) fn split(self, places: impl IntoIterator<Item = u32>) -> Vec<Teller> {
        let parts: Vec<(u32, Arc<Ending>)> =
            places.into_iter().map(|place| (place, Arc::default())).collect();
        let tellers = parts.iter().map(|(_, ending)| Teller(Arc::clone(ending))).collect();
        self.0.tell(Told::Split(parts));
        tellers
    }

    /// Returns the future of the record at `index` in the batch.
    pub(crate) fn listener(&self, index: u32, timestamp_ms: i64) -> Listener {
        Listener { ending: Arc::clone(&self.0), index, timestamp_ms, waker: None }
    }
}

impl Drop for Teller {
    fn drop(&mut self) {
        self.0.tell(Told::Failed(ProduceError::Closed { outcome: Outcome::Unknown }));
    }
}

/// Resolves to the result of one record.
#[derive(Debug)]
pub(crate) struct Listener {
    ending: Arc<Ending>,
    /// The record's index in its batch.
    index: u32,
    timestamp_ms: i64,
    /// Index of this future's entry in `wakers`.
    waker: Option<usize>,
}

impl Listener {
    fn result(&mut self) -> Option<Result<RecordMetadata, ProduceError>> {
        while let Some(Told::Split(parts)) = self.ending.result.get() {
            let part = parts.partition_point(|(first, _)| *first <= self.index) - 1;
            let (first, ending) = &parts[part];
            let (index, ending) = (self.index - first, Arc::clone(ending));
            (self.index, self.ending, self.waker) = (index, ending, None);
        }
        let appended = match self.ending.result.get()? {
            Told::Appended(appended) => appended,
            Told::Failed(error) => return Some(Err(error.clone())),
            Told::Split(_) => unreachable!("followed above, and told once"),
        };
        let answer = &appended.answer;
        let own = usize::try_from(self.index).ok().and_then(|index| answer.offsets.get(index));
        Some(Ok(RecordMetadata {
            topic: appended.topic.to_string(),
            partition: appended.partition,
            offset: own.copied().or(answer.base_offset.map(|base| base + u64::from(self.index))),
            duplicate: answer.duplicate || answer.repeats.binary_search(&self.index).is_ok(),
            timestamp_ms: self.timestamp_ms,
            leader_epoch: answer.leader_epoch,
        }))
    }
}

impl Future for Listener {
    type Output = Result<RecordMetadata, ProduceError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            if let Some(result) = self.result() {
                return Poll::Ready(result);
            }
            let ending = Arc::clone(&self.ending);
            let mut wakers = ending.wakers();
            // The result may have been set, and the wakers taken, before the lock was acquired.
            if ending.result.get().is_some() {
                continue;
            }
            match self.waker.and_then(|place| wakers.get_mut(place)) {
                Some(waker) => waker.clone_from(context.waker()),
                None => {
                    self.waker = Some(wakers.len());
                    wakers.push(context.waker().clone());
                }
            }
            return Poll::Pending;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn everybody_who_waits_for_a_record_of_a_batch_is_told_its_own_offset() {
        let teller = Teller::default();
        let mut listeners: Vec<_> =
            (0..3).map(|index| teller.listener(index, i64::from(index))).collect();
        for listener in &mut listeners {
            assert!(listener.now_or_never().is_none());
        }
        assert!((&mut listeners[1]).now_or_never().is_none(), "asked again");
        let waiting = tokio::spawn(join_all(listeners));
        tokio::task::yield_now().await;
        let answer = AppendResponse { base_offset: Some(7), ..AppendResponse::default() };
        teller.tell(&Arc::from("t"), 2, Ok(answer));
        let told = waiting.await.unwrap().into_iter().map(Result::unwrap);
        let told: Vec<_> = told.map(|one| (one.partition, one.offset, one.timestamp_ms)).collect();
        assert_eq!(told, [(2, Some(7), 0), (2, Some(8), 1), (2, Some(9), 2)]);
    }

    #[tokio::test]
    async fn records_of_a_batch_that_is_taken_apart_are_told_of_their_part() {
        let teller = Teller::default();
        let listeners: Vec<_> = (0..4).map(|index| teller.listener(index, 0)).collect();
        let waiting = tokio::spawn(join_all(listeners));
        tokio::task::yield_now().await;
        let mut parts = teller.split([0, 1]).into_iter();
        let (first, rest) = (parts.next().unwrap(), parts.next().unwrap());
        let mut rest = rest.split([0, 2]).into_iter();
        let topic = Arc::from("t");
        let at = |offset| Ok(AppendResponse { base_offset: Some(offset), ..Default::default() });
        first.tell(&topic, 0, at(5));
        rest.next().unwrap().tell(&topic, 0, at(10));
        rest.next().unwrap().tell(
            &topic,
            0,
            Err(ProduceError::Closed { outcome: Outcome::Definite }),
        );
        let told =
            waiting.await.unwrap().into_iter().map(|one| one.ok().and_then(|one| one.offset));
        assert_eq!(told.collect::<Vec<_>>(), [Some(5), Some(10), Some(11), None]);
    }

    #[tokio::test]
    async fn nobody_waits_for_a_batch_that_is_gone() {
        let teller = Teller::default();
        let waiting = tokio::spawn(teller.listener(0, 0));
        tokio::task::yield_now().await;
        drop(teller);
        let told = waiting.await.unwrap();
        assert_eq!(told, Err(ProduceError::Closed { outcome: Outcome::Unknown }));
    }
}
