//! A consumer's state in one partition: prefetched records, the next offset to fetch, and
//! out-of-range handling.
//!
//! No I/O. Invariant: the buffered chunks are contiguous, apart from gaps reported as missed, and
//! end right before `fetch_offset`. A response is accepted only if it starts where the last one
//! ended, so no record is silently skipped or delivered twice, whichever node served it.

use std::collections::VecDeque;

use crate::consumer::{Missed, OutOfRange};
use crate::error::ReadError;
use crate::read::Fetched;
use crate::record::ConsumedRecord;

/// Bytes that a buffered record is charged in addition to its key, value and headers.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// The fetch position and prefetch buffer of one partition.
#[derive(Debug)]
pub(crate) struct PartitionBuffer {
    buffered: VecDeque<Buffered>,
    buffered_bytes: usize,
    fetch_offset: u64,
    /// Counts the seeks, so that the response to a fetch from before a seek is discarded.
    seeks: u64,
    high_watermark: Option<u64>,
    paused: bool,
    state: State,
}

/// Records that were fetched together. Never empty.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) records: std::vec::IntoIter<ConsumedRecord>,
    bytes: usize,
}

/// An item in the prefetch buffer.
#[derive(Debug)]
enum Buffered {
    Records(Chunk),
    /// A gap between the records before and after it.
    Missed(Missed),
}

#[derive(Debug)]
enum State {
    Reading,
    /// An error to deliver after the buffered records; reading continues.
    Retrying(ReadError),
    /// An error to deliver after the buffered records; reading then stops.
    Stopping(ReadError),
    Stopped,
}

/// The next fetch to make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NextFetch {
    pub(crate) offset: u64,
    seeks: u64,
}

/// An item to deliver to the application.
#[derive(Debug)]
pub(crate) enum Deliverable {
    Records(Chunk),
    /// Records were skipped.
    Missed(Missed),
    Error {
        error: ReadError,
        stopped: bool,
    },
}

/// What to do about an offset that a node does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutOfRangeStep {
    /// The replica is lagging: retry the fetch.
    Retry,
    GoTo(u64),
    Stop,
}

impl PartitionBuffer {
    pub(crate) fn new(offset: u64) -> PartitionBuffer {
        PartitionBuffer {
            buffered: VecDeque::new(),
            buffered_bytes: 0,
            fetch_offset: offset,
            seeks: 0,
            high_watermark: None,
            paused: false,

            state: State::Reading,
        }
    }

    /// Seeks to `offset`: drops the buffer, and resumes a stopped partition.
    pub(crate) fn seek(&mut self, offset: u64) {
        self.buffered.clear();
        self.buffered_bytes = 0;
        self.fetch_offset = offset;
        self.seeks += 1;
        self.state = State::Reading;
    }

    pub(crate) fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
    }

    /// Returns the next fetch, if `fetch_bytes` more fit into `share_bytes`. An empty buffer always
    /// allows one fetch, or a partition with large batches would stall.
    pub(crate) fn next_fetch(&self, fetch_bytes: usize, share_bytes: usize) -> Option<NextFetch> {
        let reads = matches!(self.state, State::Reading | State::Retrying(_));
        let fits = self.buffered_bytes == 0 || self.buffered_bytes + fetch_bytes <= share_bytes;
        (reads && fits).then_some(NextFetch { offset: self.fetch_offset, seeks: self.seeks })
    }

    /// Buffers a fetch response. Returns `false` if a seek has made it obsolete.
    ///
    /// # Errors
    /// The response does not start where the last one ended; nothing is buffered.
    pub(crate) fn on_fetched(
        &mut self,
        next_fetch: NextFetch,
        fetched: Fetched,
    ) -> Result<bool, ReadError> {
        if next_fetch.seeks != self.seeks {
            return Ok(false);
        }
        let expected = self.fetch_offset;
        // Decoding has checked the response against its request.
        let found = next_fetch.offset;
        if found != expected {
            return Err(ReadError::Gap { expected, found });
        }
        if matches!(self.state, State::Retrying(_)) {
            // Reading has recovered before the error was delivered, so drop the error.
            self.state = State::Reading;
        }
        self.fetch_offset = fetched.next_offset;
        let known = self.high_watermark.unwrap_or(0);
        self.high_watermark = Some(known.max(fetched.high_watermark));
        if !fetched.records.is_empty() {
            let bytes = fetched.records.iter().map(bytes_of).sum();
            self.buffered_bytes += bytes;
            let chunk = Chunk { records: fetched.records.into_iter(), bytes };
            self.buffered.push_back(Buffered::Records(chunk));
        }
        Ok(true)
    }

    /// Records a failed fetch. Fetching continues unless `stop` is set.
    pub(crate) fn on_error(&mut self, next_fetch: NextFetch, error: ReadError, stop: bool) {
        if next_fetch.seeks == self.seeks {
            self.state = if stop { State::Stopping(error) } else { State::Retrying(error) };
        }
    }

    /// Skips ahead after a gap. Unlike [`PartitionBuffer::seek`], this keeps the buffered records;
    /// the gap is reported after them.
    pub(crate) fn on_missed(&mut self, next_fetch: NextFetch, missed: Missed) {
        if next_fetch.seeks == self.seeks {
            self.fetch_offset = missed.next_offset;
            self.high_watermark = None;
            self.seeks += 1;
            self.buffered.push_back(Buffered::Missed(missed));
        }
    }

    /// Takes the next item to deliver, if there is one.
    pub(crate) fn take(&mut self) -> Option<Deliverable> {
        if self.paused {
            return None;
        }
        match self.buffered.pop_front() {
            Some(Buffered::Records(chunk)) => {
                self.buffered_bytes -= chunk.bytes;
                return Some(Deliverable::Records(chunk));
            }
            Some(Buffered::Missed(missed)) => return Some(Deliverable::Missed(missed)),
            None => {}
        }
        let (error, stopped) = match std::mem::replace(&mut self.state, State::Reading) {
            State::Reading => return None,
            State::Retrying(error) => (error, false),
            State::Stopping(error) => {
                self.state = State::Stopped;
                (error, true)
            }
            State::Stopped => {
                self.state = State::Stopped;
                return None;
            }
        };
        Some(Deliverable::Error { error, stopped })
    }

    /// Puts back the undelivered rest of the chunk that was taken last.
    pub(crate) fn put_back(&mut self, chunk: Chunk) {
        if !chunk.records.as_slice().is_empty() {
            self.buffered_bytes += chunk.bytes;
            self.buffered.push_front(Buffered::Records(chunk));
        }
    }

    /// Returns the first undelivered offset. It moves past a gap only once the gap is reported.
    pub(crate) fn offset(&self) -> u64 {
        let first = match self.buffered.front() {
            Some(Buffered::Records(chunk)) => {
                chunk.records.as_slice().first().map(|record| record.offset)
            }
            Some(Buffered::Missed(missed)) => Some(missed.offset),
            None => None,
        };
        first.unwrap_or(self.fetch_offset)
    }

    pub(crate) fn high_watermark(&self) -> Option<u64> {
        self.high_watermark
    }

    /// Whether the partition can still deliver something without a seek or a resume.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.paused && (!matches!(self.state, State::Stopped) || !self.buffered.is_empty())
    }
}

/// Decides what to do about an `offset` that a replica has reported as out of range.
///
/// `end` comes from a linearizable read at the leader: a lagging replica, or a new leader that does
/// not know its end offset yet, must not make the consumer believe that records have vanished.
pub(crate) fn out_of_range(
    policy: OutOfRange,
    offset: u64,
    log_start_offset: u64,
    end: u64,
) -> OutOfRangeStep {
    if (log_start_offset..=end).contains(&offset) {
        return OutOfRangeStep::Retry;
    }
    match policy {
        OutOfRange::Error => OutOfRangeStep::Stop,
        OutOfRange::Earliest => OutOfRangeStep::GoTo(log_start_offset),
        OutOfRange::Latest => OutOfRangeStep::GoTo(end),
    }
}

fn bytes_of(record: &ConsumedRecord) -> usize {
    let fields = [&record.key, &record.value].into_iter().flatten().map(bytes::Bytes::len);
    let headers = record
        .headers
        .iter()
        .map(|header| header.name.len() + header.value.as_ref().map_or(0, bytes::Bytes::len));
    RECORD_OVERHEAD_BYTES + fields.chain(headers).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn fetched(offset: u64, count: u64) -> Fetched {
        let record = |offset| ConsumedRecord {
            topic: "t".to_owned(),
            partition: 0,
            offset,
            timestamp_ms: 0,
            key: None,
            value: None,
            headers: Vec::new(),
            leader_epoch: 1,
        };
        Fetched {
            records: (offset..offset + count).map(record).collect(),
            next_offset: offset + count,
            log_start_offset: 0,
            high_watermark: 1000,
            staleness: None,
            served_by: 1,
        }
    }

    fn next_fetch(buffer: &PartitionBuffer) -> NextFetch {
        buffer.next_fetch(1, usize::MAX).expect("it reads")
    }

    fn gap() -> ReadError {
        ReadError::Gap { expected: 1, found: 2 }
    }

    #[test]
    fn a_fetch_from_before_a_seek_is_discarded() {
        let mut buffer = PartitionBuffer::new(5);
        let before = next_fetch(&buffer);
        buffer.seek(0);
        assert_eq!(buffer.on_fetched(before, fetched(5, 3)), Ok(false));
        assert!(buffer.take().is_none());
        assert_eq!(buffer.offset(), 0);
    }

    #[test]
    fn offsets_without_records_move_the_position() {
        let mut buffer = PartitionBuffer::new(5);
        buffer
            .on_fetched(next_fetch(&buffer), Fetched { next_offset: 9, ..fetched(5, 0) })
            .unwrap();
        assert_eq!(buffer.offset(), 9);
    }

    #[test]
    fn no_more_is_read_ahead_than_the_share_but_always_one_fetch() {
        let mut buffer = PartitionBuffer::new(0);
        assert!(buffer.next_fetch(100, 10).is_some());
        buffer.on_fetched(next_fetch(&buffer), fetched(0, 1)).unwrap();
        assert!(buffer.next_fetch(100, 10).is_none());
        assert!(buffer.next_fetch(100, 10_000).is_some());
        assert!(buffer.take().is_some());
        assert!(buffer.next_fetch(100, 10).is_some());
    }

    #[test]
    fn an_error_is_delivered_after_the_buffered_records() {
        let mut buffer = PartitionBuffer::new(0);
        buffer.on_fetched(next_fetch(&buffer), fetched(0, 2)).unwrap();
        buffer.on_error(next_fetch(&buffer), gap(), true);
        assert!(buffer.next_fetch(1, 1000).is_none(), "it has stopped");
        assert!(matches!(buffer.take(), Some(Deliverable::Records(_))));
        assert!(buffer.is_awaited());
        assert!(matches!(buffer.take(), Some(Deliverable::Error { stopped: true, .. })));
        assert!(buffer.take().is_none());
        assert!(!buffer.is_awaited());
        buffer.seek(2);
        assert!(buffer.is_awaited());
    }

    #[test]
    fn a_paused_partition_keeps_its_buffer() {
        let mut buffer = PartitionBuffer::new(0);
        buffer.on_fetched(next_fetch(&buffer), fetched(0, 2)).unwrap();
        buffer.set_paused(true);
        assert!(buffer.take().is_none());
        assert!(!buffer.is_awaited());
        buffer.set_paused(false);
        assert!(matches!(buffer.take(), Some(Deliverable::Records(_))));
    }

    #[test]
    fn the_rest_of_a_chunk_that_is_put_back_comes_first() {
        let mut buffer = PartitionBuffer::new(0);
        buffer.on_fetched(next_fetch(&buffer), fetched(0, 3)).unwrap();
        buffer.on_fetched(next_fetch(&buffer), fetched(3, 1)).unwrap();
        let Some(Deliverable::Records(mut chunk)) = buffer.take() else { panic!("records wait") };
        assert_eq!(chunk.records.next().map(|record| record.offset), Some(0));
        assert_eq!(buffer.offset(), 3);
        buffer.put_back(chunk);
        assert_eq!(buffer.offset(), 1);
    }

    #[test]
    fn a_gap_is_reported_between_the_records_before_and_after_it() {
        let mut buffer = PartitionBuffer::new(0);
        buffer.on_fetched(next_fetch(&buffer), fetched(0, 2)).unwrap();
        let before = next_fetch(&buffer);
        let missed = Missed {
            topic: "t".to_owned(),
            partition: 0,
            offset: 2,
            next_offset: 7,
            is_new_topic: false,
            lost_offset_first: None,
            malformed: None,
        };
        buffer.on_missed(before, missed.clone());
        assert_eq!(buffer.on_fetched(before, fetched(2, 1)), Ok(false), "asked before the jump");
        assert!(buffer.next_fetch(1, 1000).is_some());
        buffer.on_fetched(next_fetch(&buffer), fetched(7, 1)).unwrap();
        assert_eq!(buffer.offset(), 0);
        assert!(matches!(buffer.take(), Some(Deliverable::Records(_))));
        assert_eq!(buffer.offset(), 2, "a commit does not pass what nobody was told of");
        assert!(matches!(buffer.take(), Some(Deliverable::Missed(reported)) if reported == missed));
        assert_eq!(buffer.offset(), 7);
    }

    #[test]
    fn a_lagging_replica_is_retried_under_every_policy() {
        for policy in [OutOfRange::Error, OutOfRange::Earliest, OutOfRange::Latest] {
            assert_eq!(out_of_range(policy, 10, 0, 10), OutOfRangeStep::Retry);
        }
    }

    #[test]
    fn the_policy_decides_what_is_really_out_of_range() {
        use OutOfRangeStep::{GoTo, Stop};
        for offset in [4, 11] {
            assert_eq!(out_of_range(OutOfRange::Error, offset, 5, 10), Stop);
            assert_eq!(out_of_range(OutOfRange::Earliest, offset, 5, 10), GoTo(5));
            assert_eq!(out_of_range(OutOfRange::Latest, offset, 5, 10), GoTo(10));
        }
    }

    proptest! {
        /// Responses arrive late, twice or for the wrong offset, while the application pauses and
        /// seeks.
        #[test]
        fn offsets_are_delivered_without_gaps_for_any_responses(
            steps in prop::collection::vec((0_u8..6, 0_u64..20, 0_u64..5), 1..200),
        ) {
            let mut buffer = PartitionBuffer::new(0);
            let mut issued = Vec::new();
            let mut expected = 0;
            for (kind, a, b) in steps {
                match kind {
                    0 => issued.extend(buffer.next_fetch(1, 1000)),
                    1 => if let Some(&next_fetch) = issued.get(usize::try_from(a).unwrap()) {
                        let _ = buffer.on_fetched(next_fetch, fetched(next_fetch.offset, b));
                    },
                    2 => if let Some(&next_fetch) = issued.last() {
                        let _ = buffer.on_fetched(next_fetch, fetched(next_fetch.offset, b));
                    },
                    3 => buffer.set_paused(b > 2),
                    4 => {
                        buffer.seek(a);
                        expected = a;
                    }
                    _ => {
                        prop_assert_eq!(buffer.offset(), expected);
                        if let Some(Deliverable::Records(mut chunk)) = buffer.take() {
                            let first = chunk.records.next().expect("never empty");
                            prop_assert_eq!(first.offset, expected);
                            expected += 1;
                            buffer.put_back(chunk);
                        }
                    }
                }
            }
        }
    }
}
