//! Tests when the leader moves the log start, and that the space before it is freed.

use node_core::partition::retention::Retention;
use node_runtime::metrics::GaugeMetric;
use node_storage::{Engine, KeyRange, ScanLimit, Space, keys};

use super::*;

const HOUR_MS: u64 = 3_600_000;

#[test]
fn retention_deletes_up_to_the_last_checkpoint_that_a_limit_or_a_trim_allows() {
    with_seeds(6, async |rng| {
        let mut config = model::random_config(rng);
        let (bytes, ms) = (rng.u64(..30_000), rng.u64(..1_000));
        let retention =
            Retention { bytes: rng.bool().then_some(bytes), ms: rng.bool().then_some(ms) };
        config.retention = retention;
        let mut fixture = Fixture::start(config).await;
        for _ in 0..30 {
            fixture.set_clock(fixture.now_ms() + rng.u64(..200));
            fixture.append(&Batch::random(rng, fixture.now_ms(), false)).await;
            if rng.u8(..8) == 0 {
                fixture.trim(rng.u64(..=fixture.model.end())).await;
            }
            let before = fixture.partition.view();
            let last = before.checkpoints.iter().rfind(|checkpoint| {
                checkpoint.next_offset <= before.log_start
                    || retention.ms.is_some_and(|ms| fixture.now_ms() - checkpoint.time.ms() > ms)
                    || (retention.bytes)
                        .is_some_and(|bytes| before.bytes_total - checkpoint.bytes_total >= bytes)
            });
            let stored_from = last.map_or(0, |checkpoint| checkpoint.next_offset);
            fixture.model.log_start = before.log_start.max(stored_from);
            fixture.partition.retain().await;
            let after = fixture.partition.view();
            assert_eq!(
                (after.stored_from, after.log_start),
                (stored_from, fixture.model.log_start)
            );
        }
    });
}

/// One record in a topic that keeps records for an hour, and makes no checkpoint by size.
async fn one_record() -> Fixture {
    let retention = Retention { bytes: None, ms: Some(HOUR_MS) };
    let mut fixture = Fixture::start(TopicConfig { retention, ..TopicConfig::default() }).await;
    fixture.set_clock(100 * HOUR_MS);
    fixture.append(&[Batch::of([event(0, 0)])]).await;
    fixture
}

#[tokio::test(start_paused = true)]
async fn an_idle_partition_loses_its_last_records_and_their_entries_but_only_by_its_leader() {
    let mut fixture = one_record().await;
    let entry = fixture.model.at(0).entry.index;
    fixture.partition.retain().await;
    assert_eq!(fixture.partition.raft.summary().last_index, Some(entry), "nothing is due");

    fixture.reopen(usize::MAX).await;
    for (hours, checkpoints, log_start) in [(102, 0, 0), (104, 1, 0), (106, 1, 1)] {
        fixture.set_clock(hours * HOUR_MS);
        fixture.partition.retain().await;
        let view = fixture.partition.view();
        assert_eq!((view.checkpoints.len(), view.log_start), (checkpoints, log_start));
        if !fixture.partition.leads() {
            fixture.elect().await;
        }
    }
    wait_until_purged(&fixture, entry).await;
    assert!(!is_stored(&fixture, Space::State, &keys::indexes(GROUP)));
}

fn is_stored(fixture: &Fixture, space: Space, range: &KeyRange) -> bool {
    !fixture.engine.scan(space, range, ScanLimit::items(1)).unwrap().is_empty()
}

async fn wait_until_purged(fixture: &Fixture, entry: u64) {
    let until = deadline();
    while is_stored(fixture, Space::Log, &keys::log_through(GROUP, entry)) {
        assert!(Instant::now() < until, "entry {entry} is not purged");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_whose_entry_is_purged_while_it_waits_answers_from_the_new_log_start() {
    let mut config = indexed();
    config.checkpoint_list.bytes = 1;
    let mut fixture = Fixture::start(config).await;
    for _ in 0..2 {
        fixture.append(&[Batch::of([event(0, limits::SMALL_ANSWER_BYTES_MAX)])]).await;
    }
    let partition = fixture.partition.clone();
    let node = ReadMemory::new(GaugeMetric::default());
    let [mut other, mut first, mut second, mut third, mut fourth] =
        [(); 5].map(|()| node.reservation(limits::READ_WAIT_MAX));
    other.resize(limits::READ_MEMORY_BYTES);
    let purge = async {
        // The paused clock advances only when all four reads wait for memory.
        tokio::time::sleep(Duration::from_secs(1)).await;
        fixture.trim(1).await;
        partition.retain().await;
        wait_until_purged(&fixture, fixture.model.at(0).entry.index).await;
        other.resize(0);
    };
    let by_id = events::by_id(0);
    let (fetched, by_key, by_time, found, ()) = tokio::join!(
        Box::pin(partition.fetch_within(query(0, 1), &mut first)),
        Box::pin(partition.keys().read_key(super::keys::after("k", 0), &mut second)),
        Box::pin(partition.find_offset(times::search(OffsetPosition::EventTime(0)), &mut third)),
        Box::pin(partition.events().find(&by_id, &mut fourth)),
        purge,
    );
    assert!(matches!(fetched, Err(ReadError::OutOfRange { log_start: 1, .. })));
    assert!(matches!(by_key, Err(ReadError::KeyGone { version: 1 })));
    assert_eq!(by_time.unwrap().offset, 1);
    model::Stored::assert_picked(fixture.model.kept_from(1), &found.unwrap().picking.records);
}

#[tokio::test(start_paused = true)]
async fn records_from_a_clock_that_was_ahead_age_by_monotonic_time() {
    let fixture = one_record().await;
    fixture.set_clock(HOUR_MS);
    assert_eq!(fixture.partition.time_ahead_ms(), 99 * HOUR_MS);
    // The first half hour brings the checkpoint, which must then be held for more than an hour.
    for log_start in [0, 0, 0, 0, 0, 1] {
        fixture.partition.retain().await;
        assert_eq!(fixture.partition.view().log_start, log_start);
        tokio::time::advance(Duration::from_millis(HOUR_MS / 2)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_topic_with_indexed_keys_passes_a_limited_number_of_checkpoints_at_once() {
    let passed_max = u64::try_from(limits::KEYED_CHECKPOINTS_PASSED_MAX).unwrap();
    for (keys_indexed, log_start) in [(true, passed_max), (false, passed_max + 2)] {
        let mut config = TopicConfig { keys_indexed, ..TopicConfig::default() };
        (config.checkpoint_list.bytes, config.retention.bytes) = (1, Some(0));
        let mut fixture = Fixture::start(config).await;
        for _ in 0..passed_max + 2 {
            fixture.append(&[Batch::of([event(0, 0)])]).await;
        }
        fixture.partition.retain().await;
        assert_eq!(fixture.partition.view().log_start, log_start);
    }
}
