//! Tests fetches: offsets, byte limits, long polling and the memory budget.

use std::pin::pin;

use futures::poll;
use node_runtime::metrics::GaugeMetric;
use node_storage::memory::Damage;
use node_storage::{Space, keys};
use quipu_batch::{BatchHeader, Header, names};

use super::*;

#[test]
fn a_fetch_returns_the_whole_batches_from_its_offset_that_fit_its_limit() {
    with_histories(6, async |Fixture { partition, model, .. }, rng| {
        for _ in (0..12).filter(|_| model.log_start < model.end()) {
            let offset = rng.u64(model.log_start..model.end());
            // The end offset and total size of the first batch, the first two, and so on.
            let mut bytes = 0;
            let lasts = model.kept_from(offset).filter(|last| last.offset + 1 == last.batch.end);
            let prefixes = Vec::from_iter(lasts.map(|last| {
                bytes += last.batch_bytes;
                (last.batch.end, bytes)
            }));
            let bytes_max = rng.choice(&prefixes).unwrap().1 - rng.usize(..=1);
            let fetched = partition.fetch(query(offset, bytes_max)).await.unwrap();
            assert_eq!((fetched.log_start, fetched.high_watermark), (model.log_start, model.end()));

            let mut next = model.at(offset).batch.start;
            for batch in quipu_batch::split(fetched.record_set.clone()).map(Result::unwrap) {
                let epoch = BatchHeader::parse(&batch).unwrap().partition_leader_epoch;
                assert_eq!(u64::try_from(epoch), Ok(model.at(next).entry.term));
                for read in quipu_batch::decode(batch).unwrap() {
                    assert_eq!((read.offset, &read.record), (next, &model.at(next).record));
                    next += 1;
                }
            }
            assert_eq!(fetched.next_offset, next);
            let first_end = prefixes[0].0;
            if partition.config().events.ids_unique {
                // A batch has another size without its duplicates.
                assert!(next >= first_end);
                assert!(next == first_end || fetched.record_set.len() <= bytes_max);
            } else {
                // A fetch also stops once it has read entries of that size.
                let entries = Vec::from_iter(model.kept_from(offset));
                let mut entries = entries.chunk_by(|one, next| one.entry == next.entry);
                let mut read_bytes = 0;
                let last = entries.find(|entry| {
                    read_bytes += entry[0].entry_bytes;
                    read_bytes >= bytes_max
                });
                let read_end = last.and_then(<[_]>::last).map_or(u64::MAX, |last| last.batch.end);
                let fitting =
                    prefixes.iter().rfind(|(end, bytes)| *end <= read_end && *bytes <= bytes_max);
                assert_eq!(next, fitting.map_or(first_end, |(end, _)| *end));
            }
        }
    });
}

#[test]
fn only_offsets_from_the_log_start_to_the_end_are_in_range() {
    with_histories(3, async |Fixture { partition, model, .. }, _| {
        let (start, end) = (model.log_start, model.end());
        for outside in start.checked_sub(1).into_iter().chain([end + 1]) {
            let fetch = FetchQuery { level: Level::Committed, ..query(outside, 1) };
            let Err(ReadError::OutOfRange { offset, log_start, high_watermark }) =
                partition.fetch(fetch).await
            else {
                panic!("{outside} is in range");
            };
            assert_eq!((offset, log_start, high_watermark), (outside, start, end));
        }
        let first = partition.fetch(query(start, 1)).await.unwrap();
        assert_eq!(first.next_offset, model.kept_from(0).next().map_or(end, |one| one.batch.end));
        let last = partition.fetch(query(end, 1)).await.unwrap();
        assert_eq!((last.record_set.len(), last.next_offset), (0, end));
        let beyond = partition.trim(Some(end + 1), deadline()).await;
        assert!(matches!(beyond, Err(TrimError::Read(ReadError::OutOfRange { .. }))));
    });
}

#[tokio::test(start_paused = true)]
async fn a_fetch_waits_for_its_minimum_but_not_beyond_its_time_or_its_limit() {
    let mut fixture = Fixture::start(TopicConfig::default()).await;
    let partition = fixture.partition.clone();
    let batches = [Batch::of([event(0, 100)])];
    let (bytes, wait) = (batches[0].bytes.len(), Duration::from_millis(2_500));
    let waiting = |offset, bytes_min, bytes_max| {
        let wait_until = Instant::now() + wait;
        partition.fetch(FetchQuery { bytes_min, wait_until, ..query(offset, bytes_max) })
    };
    let started = Instant::now();
    let mut grown = pin!(partition.changed(1, true));
    let appends = async {
        fixture.append(&batches).await;
        assert!(poll!(&mut grown).is_pending());
        fixture.append(&batches).await;
        assert!(poll!(&mut grown).is_ready());
    };
    let (fetched, ()) = tokio::join!(waiting(0, 2 * bytes, usize::MAX), appends);
    assert_eq!(fetched.unwrap().next_offset, 2);
    assert_eq!(waiting(0, usize::MAX, bytes).await.unwrap().next_offset, 1);
    assert!(started.elapsed() < wait);

    for (offset, bytes_min) in [(0, 2 * bytes + 1), (2, 0)] {
        let started = Instant::now();
        assert_eq!(waiting(offset, bytes_min, usize::MAX).await.unwrap().next_offset, 2);
        assert_eq!(started.elapsed(), wait);
    }
}

#[tokio::test(start_paused = true)]
async fn without_free_memory_only_the_first_read_of_a_response_waits() {
    let mut fixture = Fixture::start(indexed()).await;
    for bytes in [0, limits::SMALL_ANSWER_BYTES_MAX] {
        fixture.append(&[Batch::of([event(0, bytes)])]).await;
    }
    let partition = &fixture.partition;
    let node = ReadMemory::new(GaugeMetric::default());
    let reservation = || node.reservation(limits::READ_WAIT_MAX);
    let mut other = reservation();
    other.resize(limits::READ_MEMORY_BYTES);

    let timed_out = partition.fetch_within(query(1, 1), &mut reservation()).await;
    assert!(matches!(timed_out, Err(ReadError::Fault(BatchReadError::NoMemory(_)))));
    let by_key = partition.keys().read_key(super::keys::after("k", 0), &mut reservation()).await;
    assert_eq!(by_key.unwrap().offsets, [0]);
    let mut memory = reservation();
    memory.resize(10);
    let skipped = partition.fetch_within(query(1, 1), &mut memory).await.unwrap();
    assert_eq!((skipped.record_set.len(), skipped.next_offset), (0, 1));

    memory.resize(0);
    let release = async {
        while !node.is_contended() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        other.resize(0);
    };
    let (first, ()) = tokio::join!(partition.fetch_within(query(1, 1), &mut memory), release);
    let bytes = first.unwrap().record_set.len();
    partition.fetch_within(query(1, 1), &mut memory).await.unwrap();
    assert!(bytes > limits::SMALL_ANSWER_BYTES_MAX);
    assert_eq!(memory.bytes(), 2 * bytes);
}

#[tokio::test(start_paused = true)]
async fn a_fetch_removes_duplicates_from_a_limited_number_of_batches() {
    let mut config = TopicConfig::default();
    config.events.ids_unique = true;
    let mut fixture = Fixture::start(config).await;
    let twice = |id: usize| {
        let headers = vec![Header::new(names::ID, id.to_string())];
        Batch::of(vec![Record { headers, ..Record::default() }; 2])
    };
    let batches_max = limits::DEDUPLICATED_BATCHES_PER_READ_MAX;
    fixture.append(&Vec::from_iter((0..=batches_max).map(twice))).await;
    let fetched = fixture.partition.fetch(query(0, usize::MAX)).await.unwrap();
    assert_eq!(usize::try_from(fetched.next_offset), Ok(batches_max));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_index_record_fails_the_reads_that_begin_at_it() {
    let mut fixture = Fixture::start(indexed()).await;
    for _ in 0..2 {
        fixture.append(&[Batch::of([event(0, 1)])]).await;
    }
    fixture.restart().await;
    let (partition, memory) = (&fixture.partition, &mut Reservation::unshared());
    assert_eq!(partition.events().find(&events::by_id(0), memory).await.unwrap().next_offset, 2);
    assert!(fixture.engine.damage(Space::State, &keys::index(GROUP, 1), Damage::Unreadable));
    assert_eq!(partition.fetch(query(0, 1)).await.unwrap().next_offset, 1);
    assert_eq!(partition.events().find(&events::by_id(0), memory).await.unwrap().next_offset, 1);
    let fetched = partition.fetch(query(1, 1)).await.map(drop);
    for failed in [fetched, partition.events().find(&events::by_id(1), memory).await.map(drop)] {
        assert!(matches!(failed, Err(ReadError::Fault(BatchReadError::Index(_)))), "{failed:?}");
    }
}
