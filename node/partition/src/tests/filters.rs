//! Tests filtered reads, and how every read that decodes records treats large or malformed ones.

use quipu_batch::{Compression, HEADER_BYTES, names};
use quipu_cel::Filter;

use super::model::{IDS, KEYS, Stored};
use super::*;

type Predicate<'a> = &'a dyn Fn(&Record) -> bool;

async fn select(fixture: &Fixture, filter: &str, query: FetchQuery) -> Result<Selected, ReadError> {
    let (filter, memory) = (Filter::new(filter).unwrap(), &mut Reservation::unshared());
    let selected = fixture.partition.events().select(query, &filter, 7, memory).await?;
    assert_eq!(memory.bytes(), selected.picking.bytes);
    Ok(selected)
}

#[test]
fn the_pages_of_a_filtered_read_have_exactly_the_matching_records() {
    with_histories(4, async |fixture, rng| {
        let model = &fixture.model;
        let (key, id) = (rng.u64(..KEYS).to_string(), rng.u64(..IDS).to_string());
        let ms = rng.i64(1_000_000..=i64::try_from(fixture.now_ms()).unwrap());
        let since =
            format!("1970-01-01T00:{:02}:{:02}.{:03}Z", ms / 60_000, ms / 1_000 % 60, ms % 1_000);
        let filters: [(String, Predicate<'_>); 5] = [
            (format!("key == '{key}' || id == '{id}'"), &|record| {
                record.key.as_deref() == Some(key.as_bytes())
                    || record.header(names::ID).unwrap() == id.as_bytes()
            }),
            (format!("time >= timestamp('{since}')"), &|record| record.timestamp_ms >= ms),
            (format!("timestamp < timestamp('{since}')"), &|record| record.timestamp_ms < ms),
            (format!("timestamp >= timestamp('{since}')"), &|record| record.timestamp_ms >= ms),
            ("partition != 7".to_owned(), &|_| false),
        ];
        for (filter, matches) in filters {
            let start = rng.u64(model.log_start..=model.end());
            let (mut offset, mut picked) = (start, Vec::new());
            while offset < model.end() {
                let bytes_max = 1 << rng.u8(8..18);
                let page = select(fixture, &filter, query(offset, bytes_max)).await.unwrap();
                assert!(page.picking.bytes <= bytes_max || page.picking.records.len() == 1);
                assert!(page.fetched.next_offset > offset);
                offset = page.fetched.next_offset;
                picked.extend(page.picking.records);
            }
            assert_eq!(offset, model.end());
            let expected = model.kept_from(start).filter(|stored| matches(&stored.record));
            Stored::assert_picked(expected, &picked);
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_filtered_read_goes_on_until_its_response_is_full() {
    let mut fixture = Fixture::start(TopicConfig::default()).await;
    for _ in 0..4 {
        fixture.append(&[Batch::of([event(0, limits::SCANNED_BYTES_AT_ONCE / 2)])]).await;
    }
    let two = select(&fixture, "offset != 1", query(1, usize::MAX)).await.unwrap();
    assert_eq!((two.picking.records.len(), two.fetched.next_offset), (2, 4));
    assert!(two.picking.bytes > limits::SCANNED_BYTES_AT_ONCE);
    for (bytes_max, next_offset) in [(two.picking.bytes, 3), (two.picking.bytes - 1, 2)] {
        let page = select(&fixture, "offset != 1", query(0, bytes_max)).await.unwrap();
        assert_eq!(page.fetched.next_offset, next_offset);
    }
}

#[tokio::test(start_paused = true)]
async fn a_filter_skips_the_times_that_an_earlier_one_has_read_and_still_finds_late_events() {
    let mut fixture = Fixture::start(TopicConfig::default()).await;
    // More than one read may decode.
    let value_bytes = limits::SELECT_STEPS_MAX * 16 / 20;
    for second in (0..30).chain([0]).chain(30..35) {
        fixture
            .append(&[Batch::of([event(second * 1_000 + 5, value_bytes), event(99_000, 0)])])
            .await;
    }
    let scan = async |fixture: &Fixture, filter| {
        let (mut offset, mut found, mut reads) = (0, Vec::new(), 0);
        while offset < fixture.model.end() {
            let page = select(fixture, filter, query(offset, usize::MAX)).await.unwrap();
            found.extend(page.picking.records.iter().map(|picked| picked.offset));
            (offset, reads) = (page.fetched.next_offset, reads + 1);
        }
        (found, reads)
    };
    let early = "timestamp < timestamp(1)";
    assert_eq!(scan(&fixture, early).await, (vec![0, 60], 2));
    assert_eq!(scan(&fixture, early).await, (vec![0, 60], 1));
    fixture.append(&[Batch::of([event(99_000, 0), event(7, 0)])]).await;
    assert_eq!(scan(&fixture, early).await, (vec![0, 60, 73], 1));
    assert_eq!(scan(&fixture, "timestamp < timestamp(1) || offset == 9").await.0, [0, 9, 60, 73]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_expands_beyond_the_limit_of_small_ones_is_read_by_key_and_time() {
    let mut fixture = Fixture::start(indexed()).await;
    let records = vec![event(1, limits::SMALL_BATCH_PLAIN_BYTES_MAX), event(2, 0)];
    fixture.append(&[Batch::encode(records, Compression::Lz4, None)]).await;
    let (partition, memory) = (&fixture.partition, &mut Reservation::unshared());
    let by_time = times::search(OffsetPosition::EventTime(2));
    assert_eq!(partition.find_offset(by_time, memory).await.unwrap().offset, 1);
    assert_eq!(partition.keys().read_key(keys::after("k", 1), memory).await.unwrap().offsets, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_read_of_highly_compressed_batches_ends_at_its_cost_limit() {
    let mut fixture = Fixture::start(indexed()).await;
    let headers = vec![quipu_batch::Header::new(names::ID, "other")];
    let other = Record { key: None, headers, ..event(0, limits::DECODED_BYTES_PER_ANSWER_MAX / 8) };
    fixture.append(&vec![Batch::encode(vec![event(0, 0), other], Compression::Lz4, None); 9]).await;
    let (partition, memory) = (&fixture.partition, &mut Reservation::unshared());
    assert_eq!(
        partition.keys().read_key(keys::after("k", 0), memory).await.unwrap().offsets.len(),
        8
    );
    assert_eq!(partition.events().find(&events::by_id(0), memory).await.unwrap().next_offset, 16);
    // A filtered read may decode about half as much.
    let selected = select(&fixture, "key == 'k'", query(0, 1 << 10)).await.unwrap();
    assert_eq!(selected.fetched.next_offset, 8);
}

#[tokio::test(start_paused = true)]
async fn a_read_stops_before_a_malformed_batch_and_the_next_one_reports_it() {
    let mut fixture = Fixture::start(indexed()).await;
    let mut malformed = Batch::of([event(20, 0)]);
    let mut bytes = malformed.bytes.to_vec();
    bytes[HEADER_BYTES..].fill(0xff);
    // Setting the timestamp also makes the checksum valid again.
    malformed.bytes = quipu_batch::with_max_timestamp(&bytes, 20);
    fixture.append(&[Batch::of([event(10, 0)]), malformed, Batch::of([event(30, 0)])]).await;
    let (partition, memory) = (&fixture.partition, &mut Reservation::unshared());
    let is_reported =
        |error| matches!(error, ReadError::Fault(BatchReadError::Malformed { offset: 1, .. }));

    assert_eq!(select(&fixture, "true", query(0, 1 << 10)).await.unwrap().fetched.next_offset, 1);
    assert!(is_reported(select(&fixture, "true", query(1, 1 << 10)).await.unwrap_err()));
    assert_eq!(partition.keys().read_key(keys::after("k", 0), memory).await.unwrap().offsets, [0]);
    assert!(is_reported(partition.keys().read_key(keys::after("k", 1), memory).await.unwrap_err()));

    // A search by time trusts the header, and the event index skips the batch.
    for (ms, offset) in [(20, 1), (21, 2)] {
        let by_time = times::search(OffsetPosition::EventTime(ms));
        let found = partition.find_offset(by_time, &mut Reservation::unshared()).await;
        assert_eq!(found.unwrap().offset, offset);
    }
    let found = partition.events().find(&events::by_id(0), memory).await.unwrap().picking.records;
    assert_eq!(Vec::from_iter(found.iter().map(|one| one.offset)), [0, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_filter_does_not_trust_the_timestamp_of_an_unvalidated_header() {
    let mut fixture = Fixture::start(TopicConfig::default()).await;
    let mut batch = Batch::of([event(0, 0), event(5_000, 0)]);
    batch.bytes = quipu_batch::with_max_timestamp(&batch.bytes, 0);
    fixture.append(&[batch]).await;
    let filter = "timestamp > timestamp('1970-01-01T00:00:01Z')";
    let selected = select(&fixture, filter, query(0, 1 << 10)).await.unwrap();
    Stored::assert_picked(fixture.model.kept_from(1), &selected.picking.records);
}
