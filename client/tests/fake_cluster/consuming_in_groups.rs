//! Tests of the group consumer: the assignment changes between records, and only uncommitted
//! records are delivered again.

use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use quipu_client::{
    Code, CommitMode, ConsumerConfig, ErrorCode, GroupConfig, GroupConsumer, Listener, OutOfRange,
    PartitionEvent,
};
use quipu_proto::v1;
use tokio::time::timeout;

use crate::fake::{FakeCluster, settle};

/// The listener's events, such as "assigned 0 1", "revoked 1" and "lost 0".
pub(crate) type Events = Arc<Mutex<Vec<String>>>;

pub(crate) async fn consumer(
    cluster: &FakeCluster,
    config: GroupConfig,
) -> (GroupConsumer, Events) {
    let events = Events::default();
    let noted = events.clone();
    let listener = Listener::new(move |event| {
        let (what, topic_partitions) = match event {
            PartitionEvent::Assigned(topic_partitions) => ("assigned", topic_partitions),
            PartitionEvent::Revoked(topic_partitions) => ("revoked", topic_partitions),
            PartitionEvent::Lost(topic_partitions) => ("lost", topic_partitions),
        };
        let numbers: Vec<String> =
            topic_partitions.iter().map(|assigned| assigned.partition.to_string()).collect();
        noted.lock().unwrap().push(format!("{what} {}", numbers.join(" ")));
    });
    let config = GroupConfig { listener: Some(listener), ..config };
    (cluster.client().await.group_consumer(config).unwrap(), events)
}

pub(crate) fn config() -> GroupConfig {
    let commit = CommitMode::AfterProcessing(Duration::from_secs(1));
    GroupConfig { commit, ..GroupConfig::new("g", ["t"]) }
}

/// Partition n gets the values "n-0" to "n-9".
pub(crate) fn filled(partitions: usize) -> FakeCluster {
    let cluster = FakeCluster::start(partitions);
    for number in 0..partitions {
        cluster.partition(number, |partition| {
            for offset in 0..10 {
                partition.add(&format!("{number}-{offset}"));
            }
        });
    }
    cluster
}

pub(crate) fn assign(cluster: &FakeCluster, generation: i64, partitions: &[u32]) {
    cluster.state().assignment = (generation, partitions.to_vec());
}

pub(crate) async fn take(consumer: &mut GroupConsumer, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    for _ in 0..count {
        let record = consumer.next().await.unwrap();
        values.push(String::from_utf8(record.value.unwrap().to_vec()).unwrap());
    }
    values
}

pub(crate) async fn nothing_more(consumer: &mut GroupConsumer, within: Duration) {
    assert!(timeout(within, consumer.next()).await.is_err());
}

pub(crate) fn owned(cluster: &FakeCluster) -> Vec<u32> {
    let state = cluster.state();
    let last = state.heartbeats.last().expect("a heartbeat was sent");
    last.owned.iter().flat_map(|part| part.partitions.clone()).collect()
}

pub(crate) fn committed(cluster: &FakeCluster) -> Vec<(u32, u64)> {
    let state = cluster.state();
    let group = state.groups.get("g").into_iter().flatten();
    group.map(|((_, partition), offset)| (*partition, offset.offset)).collect()
}

pub(crate) fn values(partition: u32, offsets: std::ops::Range<u64>) -> Vec<String> {
    offsets.map(|offset| format!("{partition}-{offset}")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_member_goes_on_after_every_node_has_run_on_an_empty_directory() {
    let cluster = filled(1);
    assign(&cluster, 3, &[0]);
    let (mut consumer, _) = consumer(&cluster, config()).await;
    assert_eq!(take(&mut consumer, 10).await, values(0, 0..10));
    cluster.state().uninitialized.extend([1, 2, 3]);
    let outage = Duration::from_secs(60);
    let errors = consumer.records().take_until(tokio::time::sleep(outage));
    let errors: Vec<_> = errors.map(Result::unwrap_err).collect().await;
    assert!(!errors.is_empty() && errors.iter().all(|error| error.retriable()), "{errors:?}");

    cluster.state().uninitialized.clear();
    cluster.partition(0, |partition| partition.add("0-10"));
    let mut records = consumer.records().filter_map(|record| ready(record.ok()));
    assert_eq!(timeout(outage, records.next()).await.unwrap().unwrap().offset, 10);
}

#[tokio::test(start_paused = true)]
async fn only_processed_records_are_committed() {
    let cluster = filled(1);
    assign(&cluster, 3, &[0]);
    let (mut consumer, events) = consumer(&cluster, config()).await;
    assert_eq!(take(&mut consumer, 4).await, values(0, 0..4));
    // The application works on the fourth record past the interval, then requests the next.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(committed(&cluster), []);
    assert_eq!(take(&mut consumer, 1).await, values(0, 4..5));
    settle().await;
    assert_eq!(committed(&cluster), [(0, 4)]);
    consumer.close().await.unwrap();
    assert_eq!(committed(&cluster), [(0, 5)]);
    assert_eq!(cluster.state().heartbeats.last().unwrap().generation, -1);
    assert_eq!(*events.lock().unwrap(), ["assigned 0"]);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_whose_join_is_unanswered_leaves_too() {
    let cluster = filled(1);
    // The fake holds a heartbeat whose generation is current.
    assign(&cluster, 0, &[0]);
    let (consumer, _) = consumer(&cluster, config()).await;
    settle().await;
    consumer.leave().await;
    let mut generations = Vec::from_iter(cluster.state().heartbeats.iter().map(|it| it.generation));
    // A call is repeated until it reaches the coordinator.
    generations.dedup();
    assert_eq!(generations, [0, -1]);
}

#[tokio::test(start_paused = true)]
async fn it_begins_at_the_group_offset() {
    let cluster = filled(1);
    let groups = cluster.client().await.groups();
    groups.commit("g", vec![quipu_client::GroupOffset::new("t", 0, 7)]).await.unwrap();
    assign(&cluster, 3, &[0]);
    let (mut consumer, _) = consumer(&cluster, config()).await;
    assert_eq!(take(&mut consumer, 3).await, values(0, 7..10));
    nothing_more(&mut consumer, Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn a_partition_goes_only_when_the_application_is_done_with_its_records() {
    let cluster = filled(2);
    assign(&cluster, 3, &[0, 1]);
    let (mut consumer, events) = consumer(&cluster, config()).await;
    let mut seen = take(&mut consumer, 12).await;
    assign(&cluster, 4, &[0]);
    settle().await;
    settle().await;
    // The member knows of the revocation but is still busy, so it reports both partitions.
    assert_eq!(cluster.state().heartbeats.last().unwrap().generation, 4);
    assert_eq!(owned(&cluster), [0, 1]);
    let before = committed(&cluster);
    let of_one = u64::try_from(seen.iter().filter(|value| value.starts_with('1')).count()).unwrap();

    // The rest of partition 0 arrives, each record once, and nothing more of partition 1.
    let rest = seen.iter().filter(|value| value.starts_with('0')).count();
    if rest < 10 {
        seen.extend(take(&mut consumer, 10 - rest).await);
    }
    nothing_more(&mut consumer, Duration::from_secs(3)).await;
    let of = |partition: char| {
        seen.iter().filter(|value| value.starts_with(partition)).cloned().collect::<Vec<_>>()
    };
    assert_eq!(of('0'), values(0, 0..10));
    assert_eq!(of('1'), values(1, 0..of_one));
    assert_ne!(committed(&cluster), before);
    assert!(committed(&cluster).contains(&(1, of_one)), "committed before it was given up");
    assert_eq!(owned(&cluster), [0]);
    assert_eq!(*events.lock().unwrap(), ["assigned 0 1", "revoked 1"]);
}

#[tokio::test(start_paused = true)]
async fn a_partition_that_comes_does_not_disturb_the_others() {
    let cluster = filled(2);
    assign(&cluster, 3, &[0]);
    let (mut consumer, events) = consumer(&cluster, config()).await;
    let mut seen = take(&mut consumer, 3).await;
    assign(&cluster, 4, &[0, 1]);
    settle().await;
    seen.extend(take(&mut consumer, 17).await);
    seen.sort();
    assert_eq!(seen, [values(0, 0..10), values(1, 0..10)].concat());
    nothing_more(&mut consumer, Duration::from_secs(3)).await;
    assert_eq!(*events.lock().unwrap(), ["assigned 0", "assigned 1"]);
}

#[tokio::test(start_paused = true)]
async fn a_coordinator_that_takes_long_holds_up_no_partition_that_stays() {
    let cluster = filled(3);
    assign(&cluster, 3, &[0, 1]);
    let (mut consumer, events) = consumer(&cluster, config()).await;
    take(&mut consumer, 20).await;
    nothing_more(&mut consumer, Duration::from_secs(3)).await;
    cluster.state().offsets_take = Duration::from_millis(1_500);
    // One partition is revoked and committed, another is assigned, and a periodic commit is due.
    assign(&cluster, 4, &[0, 2]);
    for number in 10..40 {
        cluster.partition(0, |partition| {
            partition.add(&format!("0-{number}"));
        });
        let asked = tokio::time::Instant::now();
        let given = take(&mut consumer, 1).await;
        if given[0].starts_with('0') {
            assert!(asked.elapsed() < Duration::from_millis(200), "{:?}", asked.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    take(&mut consumer, 10).await;
    assert_eq!(*events.lock().unwrap(), ["assigned 0 1", "revoked 1", "assigned 2"]);
    settle().await;
    assert_eq!(owned(&cluster), [0, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_partition_is_handed_over_while_the_application_is_at_work_on_another() {
    let cluster = filled(2);
    assign(&cluster, 3, &[0, 1]);
    let (mut consumer, _) = consumer(&cluster, config()).await;
    take(&mut consumer, 20).await;
    nothing_more(&mut consumer, Duration::from_secs(3)).await;
    cluster.state().offsets_take = Duration::from_millis(500);
    assign(&cluster, 4, &[0]);
    settle().await;
    cluster.partition(0, |partition| {
        partition.add("0-10");
    });
    take(&mut consumer, 1).await;
    // The application does not request another record for a long time.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(owned(&cluster), [0]);
}

#[tokio::test(start_paused = true)]
async fn a_partition_that_is_taken_away_before_it_was_begun_is_given_back() {
    let cluster = filled(2);
    assign(&cluster, 3, &[0]);
    let (mut consumer, _) = consumer(&cluster, config()).await;
    take(&mut consumer, 1).await;
    // Both changes arrive while the application is working on its first record.
    assign(&cluster, 4, &[0, 1]);
    settle().await;
    assign(&cluster, 5, &[0]);
    settle().await;
    assert_eq!(owned(&cluster), [0, 1]);
    take(&mut consumer, 1).await;
    settle().await;
    assert_eq!(owned(&cluster), [0]);
}

#[tokio::test(start_paused = true)]
async fn an_expired_member_loses_its_partitions_and_rejoins_with_a_new_id() {
    let cluster = filled(1);
    assign(&cluster, 3, &[0]);
    let (mut consumer, events) = consumer(&cluster, config()).await;
    take(&mut consumer, 4).await;
    let before = cluster.state().heartbeats[0].member_id.clone();
    cluster.state().expiries.push_back(ErrorCode::UnknownMember);
    assign(&cluster, 9, &[0]);
    settle().await;
    settle().await;
    let late = consumer.commit().await.unwrap_err();
    assert_eq!(late.code(), Code::Server(ErrorCode::UnknownMember), "it has joined anew since");
    // Nothing was committed, so all records are delivered again.
    assert_eq!(take(&mut consumer, 10).await, values(0, 0..10));
    assert_eq!(*events.lock().unwrap(), ["assigned 0", "lost 0", "assigned 0"]);
    let joins: Vec<String> = cluster
        .state()
        .heartbeats
        .iter()
        .filter(|heartbeat| heartbeat.generation == 0)
        .map(|heartbeat| heartbeat.member_id.clone())
        .collect();
    assert_eq!((joins.len(), &joins[0]), (2, &before));
    assert_ne!(joins[1], before);
}

#[tokio::test(start_paused = true)]
async fn a_fenced_member_stops_permanently() {
    let cluster = filled(1);
    assign(&cluster, 3, &[0]);
    let named = GroupConfig { instance_id: Some("pod-a".to_owned()), ..config() };
    let (mut consumer, events) = consumer(&cluster, named).await;
    take(&mut consumer, 1).await;
    cluster.state().expiries.push_back(ErrorCode::GroupInstanceFenced);
    settle().await;
    for _ in 0..2 {
        let error = consumer.next().await.unwrap_err();
        assert_eq!(error.code(), Code::Server(ErrorCode::GroupInstanceFenced));
        assert!(!error.retriable());
    }
    assert_eq!(*events.lock().unwrap(), ["assigned 0", "lost 0"]);
    let heartbeats = cluster.state().heartbeats.len();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.state().heartbeats.len(), heartbeats);
}

#[tokio::test(start_paused = true)]
async fn a_slow_application_keeps_its_session() {
    let cluster = filled(1);
    assign(&cluster, 3, &[0]);
    let (mut consumer, _) = consumer(&cluster, config()).await;
    take(&mut consumer, 1).await;
    let before = cluster.state().heartbeats.len();
    tokio::time::sleep(Duration::from_secs(60)).await;
    // Each heartbeat waits for a third of the session timeout.
    let heartbeats = cluster.state().heartbeats.len() - before;
    assert!((15..=20).contains(&heartbeats), "{heartbeats} in a minute");
    assert_eq!(take(&mut consumer, 9).await, values(0, 1..10));
}

#[tokio::test(start_paused = true)]
async fn the_coordinator_is_followed_when_it_moves() {
    let cluster = filled(1);
    assign(&cluster, 3, &[0]);
    let (mut consumer, events) = consumer(&cluster, config()).await;
    take(&mut consumer, 2).await;
    cluster.elect(Some(2));
    assert_eq!(take(&mut consumer, 8).await, values(0, 2..10));
    nothing_more(&mut consumer, Duration::from_secs(12)).await;
    assert!(cluster.calls(2, "group_heartbeat") > 0);
    assert_eq!(committed(&cluster), [(0, 10)]);
    assert_eq!(*events.lock().unwrap(), ["assigned 0"]);
}

#[tokio::test(start_paused = true)]
async fn manual_commits_are_the_applications_own() {
    let cluster = filled(1);
    assign(&cluster, 3, &[0]);
    let manual = GroupConfig { commit: CommitMode::Manual, ..config() };
    let (mut consumer, _) = consumer(&cluster, manual).await;
    take(&mut consumer, 3).await;
    consumer.commit().await.unwrap();
    assert_eq!(committed(&cluster), [(0, 3)]);
    take(&mut consumer, 3).await;
    nothing_more(&mut consumer, Duration::from_secs(0)).await;
    consumer.close().await.unwrap();
    assert_eq!(committed(&cluster), [(0, 3)]);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_retention_has_passed_commits_what_it_did_and_stops_or_goes_on() {
    let cluster = filled(2);
    cluster.partition(1, |partition| partition.log_start = 5);
    let behind =
        v1::GroupOffset { topic: "t".to_owned(), partition: 1, offset: 2, ..Default::default() };
    let offsets = [(("t".to_owned(), 1), behind)].into();
    cluster.state().groups.insert("g".to_owned(), offsets);
    assign(&cluster, 1, &[0]);
    let strict = ConsumerConfig { out_of_range: OutOfRange::Error, ..Default::default() };
    let commit = CommitMode::AfterProcessing(Duration::from_secs(3600));
    let config = GroupConfig { commit, ..GroupConfig::new("g", ["t"]) };
    let (mut stops, _) =
        consumer(&cluster, GroupConfig { consumer: strict, ..config.clone() }).await;
    let mut done = u64::try_from(take(&mut stops, 3).await.len()).unwrap();
    assign(&cluster, 2, &[0, 1]);
    let error = loop {
        match stops.next().await {
            Ok(record) => done = record.offset + 1,
            Err(error) => break error,
        }
    };
    assert_eq!(error.code(), Code::Server(ErrorCode::OffsetOutOfRange));
    assert_eq!(committed(&cluster), [(0, done), (1, 2)]);
    drop(stops);

    let (mut goes_on, _) = consumer(&cluster, config).await;
    let (reported, missed) = std::sync::mpsc::channel();
    goes_on.on_missed(move |missed| reported.send(missed.records()).unwrap());
    assign(&cluster, 3, &[1]);
    assert_eq!(take(&mut goes_on, 5).await, ["1-5", "1-6", "1-7", "1-8", "1-9"]);
    assert_eq!(missed.try_recv(), Ok(3));
    goes_on.close().await.unwrap();
    assert_eq!(committed(&cluster), [(0, done), (1, 10)]);
}
