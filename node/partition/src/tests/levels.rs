//! Tests the consistency levels on every read path, with and without a leader.

use super::*;

/// Reads at `level` by offset, filter, time, key and event id.
async fn read_each_way(fixture: &Fixture, level: Level) -> [Result<(), ReadError>; 5] {
    let (partition, memory) = (&fixture.partition, &mut Reservation::unshared());
    let fetch = || FetchQuery { level, ..query(0, 1) };
    let filter = quipu_cel::Filter::new("true").unwrap();
    let by_time = || OffsetQuery { level, ..times::search(OffsetPosition::EventTime(0)) };
    [
        partition.fetch(fetch()).await.map(drop),
        partition.events().select(fetch(), &filter, 0, memory).await.map(drop),
        partition.find_offset(by_time(), memory).await.map(drop),
        partition
            .keys()
            .read_key(KeyQuery { level, ..keys::after("k", 0) }, memory)
            .await
            .map(drop),
        partition.events().find(&FindQuery { level, ..events::by_id(0) }, memory).await.map(drop),
    ]
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_only_committed_reads_are_served() {
    let mut fixture = Fixture::start(indexed()).await;
    fixture.append(&[Batch::of([event(0, 1)])]).await;
    fixture.reopen(usize::MAX).await;
    for read in read_each_way(&fixture, Level::Linearizable).await {
        assert!(matches!(read, Err(ReadError::NoLeader { .. })), "{read:?}");
    }
    for read in read_each_way(&fixture, Level::Bounded(Duration::MAX)).await {
        assert!(matches!(read, Err(ReadError::Stale { lag: None })), "{read:?}");
    }
    for read in read_each_way(&fixture, Level::Committed).await {
        read.unwrap();
    }
    let term_end = fixture.partition.end_of_term(1, deadline()).await;
    assert!(matches!(term_end, Err(ReadError::NoLeader { .. })), "{term_end:?}");

    // The leader may have an offset that this replica lacks.
    let ahead = FetchQuery { level: Level::Committed, ..query(5, 1) };
    let fetched = fixture.partition.fetch(ahead).await.unwrap();
    assert_eq!((fetched.next_offset, fetched.staleness), (5, None));
}

#[tokio::test(start_paused = true)]
async fn a_sole_leader_is_never_stale_and_only_linearizable_reads_take_a_read_index() {
    let fixture = Fixture::start(TopicConfig::default()).await;
    let taken = &fixture.partition.context.metrics.raft.read_index_given;
    let bounded = Level::Bounded(Duration::ZERO);
    for (level, count) in [(Level::Committed, 0), (bounded, 0), (Level::Linearizable, 1)] {
        let before = taken.get();
        let fetched = fixture.partition.fetch(FetchQuery { level, ..query(0, 1) }).await.unwrap();
        assert_eq!((fetched.staleness, taken.get() - before), (Some(Duration::ZERO), count));
    }
}

#[tokio::test(start_paused = true)]
async fn a_linearizable_read_waits_for_a_leader_and_for_what_a_power_cut_left_unapplied() {
    let mut fixture = Fixture::start(TopicConfig::default()).await;
    fixture.append(&[Batch::of([event(0, 1)])]).await;
    // With a slow disk, a new leader has a read index long before it applies anything.
    fixture.engine.set_sync_delay(limits::READ_INDEX_RETRY * 5);
    fixture.reopen(0).await;
    assert_eq!(fixture.partition.view().high_watermark, 0);
    let (fetched, ()) = tokio::join!(fixture.partition.fetch(query(0, 1)), fixture.elect());
    assert_eq!(fetched.unwrap().next_offset, 1);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_fetch_ends_when_its_replica_stops_leading() {
    let fixture = Fixture::start(TopicConfig::default()).await;
    let wait_until = Instant::now() + limits::FETCH_WAIT_MAX;
    let fetch = FetchQuery { wait_until, level: Level::Committed, ..query(0, 1) };
    let (fetched, ()) =
        tokio::join!(fixture.partition.fetch(fetch), fixture.partition.raft.shutdown());
    assert_eq!(fetched.unwrap().staleness, None);
    assert!(Instant::now() < wait_until);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_linearizable_fetch_confirms_the_leader_again_at_intervals() {
    let fixture = Fixture::start(TopicConfig::default()).await;
    let taken = &fixture.partition.context.metrics.raft.read_index_given;
    let before = taken.get();
    let wait_until = Instant::now() + limits::FETCH_RECHECK_INTERVAL * 3;
    fixture.partition.fetch(FetchQuery { wait_until, ..query(0, 1) }).await.unwrap();
    assert_eq!(taken.get() - before, 3);
}

/// A read can outlive its replica, and would then take aborted records for committed ones.
#[tokio::test(start_paused = true)]
async fn a_closed_replica_serves_no_read_because_its_rows_may_be_deleted() {
    let mut fixture = Fixture::start(indexed()).await;
    fixture.append(&[Batch::of([event(0, 1)])]).await;
    fixture.partition.raft.shutdown().await;
    for read in read_each_way(&fixture, Level::Committed).await {
        assert!(matches!(read, Err(ReadError::Stopped(_))), "{read:?}");
    }
}
