//! Reads of batches that older releases stored without validation: malformed, or with wrong
//! headers.

use quipu_cel::Filter;

use super::super::*;
use node_partition::{
    BatchReadError, Isolation, OffsetPosition, OffsetQuery, ReadError, Reservation,
};
use node_storage::{Durability, Engine as _, WriteBatch};

/// Starts one node, and returns it with its replica of a new topic.
async fn single_replica() -> ([TestNode; 1], Arc<Partition>) {
    single_replica_on(Arc::new(MemoryEngine::new())).await
}

async fn single_replica_on(engine: Arc<MemoryEngine>) -> ([TestNode; 1], Arc<Partition>) {
    let nodes = [start_on(1, free_port(), Disk::Given(engine), &[]).await];
    form_cluster(&nodes).await;
    create_unreplicated_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    let partition = wait_for_replica(leader(&nodes, "t", 0).await, "t", 0).await;
    (nodes, partition)
}

/// Appends records with these timestamps, after `change` has modified the encoded batch.
async fn store(partition: &Partition, times: &[i64], change: impl FnOnce(&mut [u8])) {
    let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
    for timestamp_ms in times.iter().copied() {
        let value = Some(vec![7; 3_000].into());
        builder.push(&Record { timestamp_ms, value, ..Record::default() }).unwrap();
    }
    let mut batch = builder.build(None).unwrap().to_vec();
    change(&mut batch);
    let checksum = crc32c::crc32c(&batch[quipu_batch::CHECKSUM_START..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    let new = NewAppend::plain(batch.into(), deadline_in(9));
    partition.enqueue(new).await.unwrap().answer().await.unwrap();
}

fn claiming(max_ms: i64) -> impl FnOnce(&mut [u8]) {
    move |batch| batch[35..43].copy_from_slice(&max_ms.to_be_bytes())
}

/// Returns the offset and timestamp found. Each attempt has no time budget, so it must resume where
/// the previous one stopped.
async fn search(partition: &Partition, position: OffsetPosition) -> Option<(u64, i64)> {
    for _ in 0..100 {
        let level = Level::Committed;
        let deadline = deadline_in(9);
        let search_until = Instant::now();
        let query = OffsetQuery {
            isolation: Isolation::Native,
            position,
            level,
            deadline,
            search_until,
            may_store: true,
        };
        match partition.find_offset(query, &mut Reservation::unshared()).await {
            Err(ReadError::Fault(BatchReadError::SearchUnfinished { .. })) => {}
            found => {
                return found.unwrap().record.map(|record| (record.offset, record.timestamp_ms));
            }
        }
    }
    panic!("the search for {position:?} gets no further");
}

/// The offsets that one filtered read returns, and its next offset.
async fn select(
    partition: &Partition,
    offset: u64,
    filter: &str,
) -> Result<(Vec<u64>, u64), ReadError> {
    let level = Level::Committed;
    let wait_until = Instant::now();
    let deadline = deadline_in(9);
    let query = FetchQuery {
        isolation: Isolation::Native,
        offset,
        bytes_max: 1 << 20,
        bytes_min: 0,
        wait_until,
        level,
        deadline,
    };
    let filter = Filter::new(filter).unwrap();
    let read = partition.events().select(query, &filter, 0, &mut Reservation::unshared()).await?;
    Ok((
        read.picking.records.iter().map(|record| record.offset).collect(),
        read.fetched.next_offset,
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn searches_and_filters_go_by_the_times_of_records_whatever_headers_claim() {
    let (_nodes, partition) = single_replica().await;
    let mut times = Vec::new();
    for number in 0..40_i64 {
        let mut batch = [0, 1, 2].map(|index| number * 10 + (number * 7 + index * 13) % 31);
        if number == 2 {
            batch[0] = 9_000_000;
        }
        let claims = [-1, batch[0], batch[0] + 5_000];
        store(&partition, &batch, claiming(claims[times.len() / 3 % 3])).await;
        times.extend(batch);
    }
    // Offset 7 is in the batch with the far-future record, just after that record.
    for start in [0, 7, 100] {
        partition.trim(Some(start), deadline_in(9)).await.unwrap();
        let kept = || (0..).zip(times.iter().copied()).filter(|(offset, _)| *offset >= start);
        for ms in (0..450).rev().step_by(7).chain([10_000_000]) {
            let expected = kept().find(|(_, time)| *time >= ms);
            assert_eq!(search(&partition, OffsetPosition::EventTime(ms)).await, expected, "{ms}");
        }
        let greatest = kept().min_by_key(|(_, time)| -time);
        assert_eq!(search(&partition, OffsetPosition::GreatestTime).await, greatest);
    }
    store(&partition, &[1_000, 3_000], claiming(1_000)).await;
    assert_eq!(
        select(&partition, 100, "timestamp > timestamp(2)").await.unwrap(),
        (vec![121], 122)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_search_has_read_is_stored_if_the_level_allows_it_and_is_not_read_again() {
    let engines = [(); 2].map(|()| Arc::new(MemoryEngine::new()));
    let (_nodes, first) = single_replica_on(engines[0].clone()).await;
    let (_nodes, second) = single_replica_on(engines[1].clone()).await;
    for ms in 0..4 {
        store(&first, &[ms; 100], claiming(-1)).await;
        store(&second, &[ms; 100], claiming(-1)).await;
    }
    let finds_nothing = async |partition: &Partition, search_until, may_store| {
        let position = OffsetPosition::EventTime(9);
        let level = Level::Committed;
        let deadline = deadline_in(9);
        let query = OffsetQuery {
            isolation: Isolation::Native,
            position,
            level,
            deadline,
            search_until,
            may_store,
        };
        let found = partition.find_offset(query, &mut Reservation::unshared()).await;
        assert_eq!(found.unwrap().record, None);
    };
    let key = keys::time_ranges(first.group());
    finds_nothing(&first, deadline_in(30), false).await;
    assert_eq!(engines[0].get(Space::State, &key).unwrap(), None);
    finds_nothing(&first, deadline_in(30), true).await;

    // The second node stands in for the first after a restart. It gets no time to scan the log.
    let mut rows = WriteBatch::new();
    rows.put(Space::State, key.clone(), engines[0].get(Space::State, &key).unwrap().unwrap());
    engines[1].write(rows, Durability::Buffered).unwrap();
    finds_nothing(&second, Instant::now(), true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_batch_stops_a_filter_at_its_fault_and_no_search() {
    let (_nodes, partition) = single_replica().await;
    store(&partition, &[10], |_| {}).await;
    // One header claims three records, and the next claims gzip compression.
    store(&partition, &[20], |batch| (batch[26], batch[60]) = (2, 3)).await;
    store(&partition, &[30], |batch| batch[22] = 1).await;
    store(&partition, &[40], |_| {}).await;
    assert_eq!(select(&partition, 0, "true").await.unwrap(), (vec![0, 1], 2));
    for at in 2..5 {
        let Err(ReadError::Fault(BatchReadError::Malformed { offset, .. })) =
            select(&partition, at, "true").await
        else {
            panic!("offset {at} is not told as malformed");
        };
        assert_eq!(offset, at);
    }
    assert_eq!(select(&partition, 5, "true").await.unwrap(), (vec![5], 6));
    for (ms, found) in [(15, (1, 20)), (25, (4, 30)), (35, (5, 40))] {
        assert_eq!(search(&partition, OffsetPosition::EventTime(ms)).await, Some(found));
    }
}
