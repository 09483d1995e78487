//! Tests the lookup of offsets by timestamp, entry time and Raft term.

use super::super::fetch::TermEnd;
use super::super::time_search::TimedRecord;
use super::model::Stored;
use super::*;
use crate::Isolation;

pub(super) fn search(position: OffsetPosition) -> OffsetQuery {
    let (deadline, level) = (deadline(), Level::Linearizable);
    OffsetQuery {
        isolation: Isolation::Native,
        position,
        level,
        deadline,
        search_until: deadline,
        may_store: true,
    }
}

/// Searches without time to spare, and repeats the search until it is finished. Returns the result
/// and the number of attempts.
async fn search_in_steps(partition: &Partition, position: OffsetPosition) -> (OffsetsFound, u32) {
    for attempts in 1..100 {
        let query = OffsetQuery { search_until: Instant::now(), ..search(position) };
        match partition.find_offset(query, &mut Reservation::unshared()).await {
            Err(ReadError::Fault(BatchReadError::SearchUnfinished { .. })) => {}
            found => return (found.unwrap(), attempts),
        }
    }
    panic!("the search for {position:?} makes no progress");
}

#[test]
fn a_search_by_timestamp_finds_the_first_record_that_reaches_it() {
    with_histories(8, async |Fixture { partition, model, .. }, rng| {
        let times = Vec::from_iter(model.kept_from(0).map(|stored| stored.record.timestamp_ms));
        let greatest_ms = times.iter().copied().max().unwrap_or(0);
        for _ in 0..8 {
            let near_ms = rng.choice(&times).unwrap_or(&0) + rng.i64(0..=1);
            let (position, target_ms) = match rng.u8(..6) {
                0 => (OffsetPosition::GreatestTime, greatest_ms),
                1 => (OffsetPosition::EventTime(greatest_ms + 1), greatest_ms + 1),
                _ => (OffsetPosition::EventTime(near_ms), near_ms),
            };
            let memory = &mut Reservation::unshared();
            let found = partition.find_offset(search(position), memory).await.unwrap();
            let first = model.kept_from(0).find(|stored| stored.record.timestamp_ms >= target_ms);
            let expected = first.map(|Stored { offset, record, entry, .. }| TimedRecord {
                offset: *offset,
                timestamp_ms: record.timestamp_ms,
                term: entry.term,
            });
            assert_eq!(found.record, expected, "{position:?}");
            assert_eq!(found.offset, first.map_or(model.end(), |first| first.offset));
        }
    });
}

#[test]
fn entry_times_terms_and_indexes_are_those_of_the_entries() {
    with_histories(4, async |Fixture { partition, model, .. }, rng| {
        let offset_of = async |position| {
            let memory = &mut Reservation::unshared();
            partition.find_offset(search(position), memory).await.unwrap().offset
        };
        let first_where = |reached: &dyn Fn(&Stored) -> bool| {
            model.kept_from(0).find(|stored| reached(stored)).map_or(model.end(), |one| one.offset)
        };
        assert_eq!(offset_of(OffsetPosition::Earliest).await, model.log_start);
        assert_eq!(offset_of(OffsetPosition::Latest).await, model.end());
        let last = model.kept_from(0).last().map_or(0, |last| last.entry.index);
        assert_eq!(partition.entry_at(u64::MAX).await, Some(last));

        for stored in model.kept_from(0).filter(|stored| stored.offset % 16 == 0) {
            let ms = stored.entry_time_ms + rng.u64(0..=1);
            let expected = first_where(&|other| other.entry_time_ms >= ms);
            assert_eq!(offset_of(OffsetPosition::EntryTime(ms)).await, expected);
            assert_eq!(partition.term_at(stored.offset).await, Some(stored.entry.term));
            assert_eq!(partition.entry_at(stored.offset).await, Some(stored.entry.index));
        }
        for term in 0..=partition.raft.summary().term {
            let offset = first_where(&|stored| stored.entry.term > term);
            let last = model.kept_from(0).take_while(|stored| stored.offset < offset).last();
            let expected = TermEnd { term: last.map(|last| last.entry.term), offset };
            assert_eq!(partition.end_of_term(term, deadline()).await.unwrap(), expected);
        }
    });
}

/// A log of 64 entries and 2 MiB, in which each record's timestamp is its offset.
async fn long_log(validates: bool) -> Fixture {
    let mut fixture = Fixture::start(TopicConfig::default()).await;
    fixture.validates = validates;
    for timestamp_ms in 0..64 {
        fixture.append(&[Batch::of([event(timestamp_ms, 32 << 10)])]).await;
    }
    assert_eq!(fixture.partition.fetch(query(0, 1)).await.unwrap().is_validated, validates);
    fixture
}

#[tokio::test(start_paused = true)]
async fn a_validated_log_is_bisected_and_not_scanned() {
    let fixture = long_log(true).await;
    let (found, attempts) =
        search_in_steps(&fixture.partition, OffsetPosition::EventTime(60)).await;
    assert_eq!(found.offset, 60);
    assert!(attempts <= 2, "{attempts} attempts");
}

#[tokio::test(start_paused = true)]
async fn an_unvalidated_log_is_scanned_only_once_even_across_a_restart() {
    let mut fixture = long_log(false).await;
    let position = OffsetPosition::EventTime(32);
    let (found, attempts) = search_in_steps(&fixture.partition, position).await;
    assert_eq!((found.offset, attempts), (32, 33));
    fixture.restart().await;
    let (found, attempts) = search_in_steps(&fixture.partition, position).await;
    assert_eq!((found.offset, attempts), (32, 1));
}

#[tokio::test(start_paused = true)]
async fn a_trimmed_record_does_not_have_the_greatest_timestamp() {
    let mut fixture = Fixture::start(TopicConfig::default()).await;
    fixture.validates = true;
    fixture.append(&[Batch::of([event(100, 0), event(5, 0)]), Batch::of([event(7, 0)])]).await;
    fixture.trim(1).await;
    let (found, _) = search_in_steps(&fixture.partition, OffsetPosition::GreatestTime).await;
    assert_eq!(found.offset, 2);
}
