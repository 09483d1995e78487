//! Kafka's transactions, request by request. The simulator and real clients run them under faults.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::*;
use node::version::Release;
use node_runtime::limits::MARKER_WAIT;
use quipu_batch::transactional::first_batch;
use quipu_batch::{Header, Record, partition_of_key};
use quipu_proto::v1::queries_client::QueriesClient;
use quipu_proto::v1::transactions_client::TransactionsClient;
use quipu_proto::v1::{self, SearchRequest};
use tokio::time::Instant;

use super::expected_versions::{expecting, index_keys};
use super::validation::{plain, start};
use crate::kit::kafka::{Client, fetch, node_with_topic, produce, topic_name};
use crate::kit::{TOPIC, TestNode, until};

pub(super) const CHECKED_APIS: [ApiKey; 6] = [
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
    ApiKey::DescribeTransactions,
    ApiKey::WriteTxnMarkers,
];

#[derive(Clone, Copy)]
struct Producer {
    name: &'static str,
    id: ProducerId,
    epoch: i16,
}

impl Producer {
    async fn init(client: &mut Client, name: &'static str, timeout_ms: i32) -> Producer {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(name.into())))
            .with_transaction_timeout_ms(timeout_ms);
        let given = until("a coordinator", async || {
            Some(client.call(5, &request).await).filter(|it| it.error_code == 0)
        })
        .await;
        Producer { name, id: given.producer_id, epoch: given.producer_epoch }
    }

    fn name(self) -> TransactionalId {
        TransactionalId(self.name.into())
    }

    /// Sends the epoch's first batch.
    async fn send(self, client: &mut Client, version: i16, key: &'static str) -> i16 {
        let batch = first_batch(
            &plain(&[expecting(key, &[])]),
            self.id.0.cast_unsigned(),
            self.epoch.cast_unsigned(),
        );
        let request = produce(batch).with_transactional_id(Some(self.name()));
        client.call(version, &request).await.responses[0].partition_responses[0].error_code
    }

    async fn add_partition(self, client: &mut Client, version: i16) -> i16 {
        let mut request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name())
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(self.epoch);
        let topic = request.v3_and_below_topics.push_mut(Default::default());
        (topic.name, topic.partitions) = (topic_name(), vec![0]);
        let topics = client.call(version, &request).await.results_by_topic_v3_and_below;
        topics[0].results_by_partition[0].partition_error_code
    }

    async fn send_offset(self, client: &mut Client, version: i16, offset: i64) -> i16 {
        let mut request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.name())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_group_id(group());
        let topic = request.topics.push_mut(Default::default());
        topic.name = topic_name();
        topic.partitions.push_mut(Default::default()).committed_offset = offset;
        client.call(version, &request).await.topics[0].partitions[0].error_code
    }

    async fn end(self, client: &mut Client, version: i16, commits: bool) -> i16 {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_committed(commits);
        client.call(version, &request).await.error_code
    }

    async fn abort_as_operator(self, client: &mut Client) -> i16 {
        let mut request = WriteTxnMarkersRequest::default();
        let marker = request.markers.push_mut(Default::default());
        (marker.producer_id, marker.producer_epoch) = (self.id, self.epoch);
        let topic = marker.topics.push_mut(Default::default());
        (topic.name, topic.partition_indexes) = (topic_name(), vec![0]);
        client.call(1, &request).await.markers[0].topics[0].partitions[0].error_code
    }

    async fn describe(
        self,
        client: &mut Client,
    ) -> describe_transactions_response::TransactionState {
        let request =
            DescribeTransactionsRequest::default().with_transactional_ids(vec![self.name()]);
        client.call(0, &request).await.transaction_states.remove(0)
    }
}

fn group() -> GroupId {
    GroupId("g".into())
}

/// Every version refuses a producer that has not initialized.
pub(super) async fn check_api(client: &mut Client, key: ApiKey, version: i16) {
    let nobody = Producer { name: "nobody", id: ProducerId(99), epoch: 0 };
    let unknown = ResponseError::InvalidProducerIdMapping;
    let (code, expected) = match key {
        ApiKey::AddPartitionsToTxn => (nobody.add_partition(client, version).await, unknown),
        ApiKey::TxnOffsetCommit => (nobody.send_offset(client, version, 0).await, unknown),
        ApiKey::EndTxn => (nobody.end(client, version, true).await, unknown),
        ApiKey::WriteTxnMarkers => {
            (nobody.abort_as_operator(client).await, ResponseError::InvalidTxnState)
        }
        ApiKey::DescribeTransactions => {
            (nobody.describe(client).await.error_code, ResponseError::TransactionalIdNotFound)
        }
        _ => {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(nobody.name())
                .with_group_id(group());
            (client.call(version, &request).await.error_code, unknown)
        }
    };
    assert_eq!(code, expected.code(), "{key:?} {version}");
}

/// Waits for this stable offset, and returns where the aborted transactions begin.
async fn aborted_up_to(client: &mut Client, stable_offset: i64) -> Vec<i64> {
    let data = until("the markers", async || {
        let mut response = client.call(12, &fetch(0).with_isolation_level(1)).await;
        response.responses[0].partitions.pop().filter(|it| it.last_stable_offset == stable_offset)
    });
    data.await.aborted_transactions.unwrap().iter().map(|it| it.first_offset).collect()
}

async fn with_open_transaction() -> (TestNode, Client, Producer) {
    let (node, mut client) = node_with_topic().await;
    let producer = Producer::init(&mut client, "p", 600_000).await;
    assert_eq!(producer.send(&mut client, 12, "a").await, 0);
    (node, client, producer)
}

#[tokio::test]
async fn an_older_client_writes_only_to_a_partition_of_its_open_transaction() {
    let (node, mut client) = node_with_topic().await;
    let (client, invalid) = (&mut client, ResponseError::InvalidTxnState.code());
    let producer = Producer::init(client, "p", 600_000).await;
    assert_eq!(producer.send(client, 9, "a").await, invalid);
    assert_eq!(
        [producer.add_partition(client, 3).await, producer.send(client, 9, "a").await],
        [0; 2]
    );
    for (commits, code) in [(false, 0), (false, 0), (true, invalid)] {
        assert_eq!(producer.end(client, 3, commits).await, code);
    }
    assert_eq!(aborted_up_to(client, 2).await, [0]);
    assert_eq!(producer.send(client, 9, "a").await, invalid);
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_new_producer_aborts_and_fences_the_old_one() {
    let (node, mut client, old) = with_open_transaction().await;
    Producer::init(&mut client, "p", 600_000).await;
    assert_eq!(client.fetch(0).await.last_stable_offset, 2);
    assert_eq!(old.send(&mut client, 12, "a").await, ResponseError::InvalidProducerEpoch.code());
    assert_eq!(old.end(&mut client, 5, true).await, ResponseError::ProducerFenced.code());
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_producer_that_initializes_with_id_0_is_a_new_one() {
    let (node, mut client, old) = with_open_transaction().await;
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(old.name()))
        .with_transaction_timeout_ms(600_000)
        .with_producer_id(ProducerId(0))
        .with_producer_epoch(0);
    for epoch in [1, 2] {
        let given = client.call(5, &request).await;
        assert_eq!((given.error_code, given.producer_id, given.producer_epoch), (0, old.id, epoch));
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_timeout_aborts_and_fences() {
    let (node, mut client) = node_with_topic().await;
    let producer = Producer::init(&mut client, "p", 1).await;
    assert_eq!(producer.add_partition(&mut client, 3).await, 0);
    until("the abort", async || {
        (producer.describe(&mut client).await.transaction_state.as_str() == "CompleteAbort")
            .then_some(())
    })
    .await;
    assert_eq!(producer.end(&mut client, 3, true).await, ResponseError::ProducerFenced.code());
    assert_eq!(producer.end(&mut client, 3, false).await, ResponseError::ProducerFenced.code());
    assert_eq!(producer.end(&mut client, 5, false).await, 0, "this response has the new epoch");
    node.stop_and_close().await;
}

#[tokio::test]
async fn health_names_a_long_transaction_and_an_operator_ends_it() {
    let (node, mut client, producer) = with_open_transaction().await;
    assert_eq!(producer.describe(&mut client).await.topics[0].partitions, [0]);
    until("the finding", async || {
        let health = node.admin().health(v1::HealthRequest { all_nodes: true }).await.ok()?;
        health.into_inner().findings.into_iter().find(|it| it.what.contains("transaction \"p\""))
    })
    .await;
    assert_eq!(producer.abort_as_operator(&mut client).await, 0);
    assert_eq!(aborted_up_to(&mut client, 2).await, [0]);
    assert_eq!(producer.end(&mut client, 3, false).await, ResponseError::ProducerFenced.code());
    node.stop_and_close().await;
}

#[tokio::test]
async fn pending_offsets_are_unstable_and_the_later_commit_wins() {
    let (node, mut client, first) = with_open_transaction().await;
    let client = &mut client;
    let second = Producer::init(client, "q", 600_000).await;
    assert_eq!(
        [first.send_offset(client, 5, 7).await, second.send_offset(client, 5, 9).await],
        [0; 2]
    );
    let request = OffsetFetchRequest::default()
        .with_group_id(group())
        .with_topics(None)
        .with_require_stable(true);
    let fetch =
        async |client: &mut Client| client.call(7, &request).await.topics[0].partitions.remove(0);
    assert_eq!(fetch(client).await.error_code, ResponseError::UnstableOffsetCommit.code());
    for producer in [second, first] {
        assert_eq!(producer.end(client, 5, true).await, 0);
        // This waits for the markers.
        Producer::init(client, producer.name, 1).await;
        assert_eq!(fetch(client).await.committed_offset, 9);
    }
    node.stop_and_close().await;
}

async fn committed_end(client: &mut Client) -> i64 {
    let mut request = ListOffsetsRequest::default().with_isolation_level(1);
    let topic = request.topics.push_mut(Default::default());
    topic.name = topic_name();
    topic.partitions.push_mut(Default::default()).timestamp = -1;
    client.call(5, &request).await.topics[0].partitions[0].offset
}

#[tokio::test]
async fn offsets_wait_for_a_commit_and_not_for_an_open_transaction() {
    let (node, mut client, producer) = with_open_transaction().await;
    let client = &mut client;
    assert_eq!(producer.send_offset(client, 5, 7).await, 0);
    let request = OffsetFetchRequest::default().with_group_id(group()).with_topics(None);
    // One quick round proves that there is no fixed wait, however busy the machine is.
    until("answers without a wait", async || {
        let began = Instant::now();
        assert_eq!(committed_end(client).await, 0);
        assert!(client.call(7, &request).await.topics.is_empty());
        (began.elapsed() < MARKER_WAIT).then_some(())
    })
    .await;
    assert_eq!(producer.end(client, 5, true).await, 0);
    let began = Instant::now();
    assert!(committed_end(client).await == 2 || began.elapsed() >= MARKER_WAIT);
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_consumer_gets_no_marker_of_an_atomic_append_and_nothing_of_a_refused_one() {
    let (node, mut client) = start(Release::default(), 4, &[("keys", "indexed")]).await;
    let producer = node.log().new_producer(v1::NewProducerRequest {}).await.unwrap().into_inner();
    // The first key belongs to partition 0, which prepares its part whatever the other one says.
    let other = ["a", "b", "c"].into_iter().find(|it| partition_of_key(it.as_bytes(), 4) != 0);
    let append = async |sequence, version| {
        let parts = [("acct-23", sequence), (other.unwrap(), version)].map(|(key, version)| {
            let expected = v1::KeyVersion { key: key.into(), version: u64::from(version) };
            v1::AtomicPart {
                topic: TOPIC.to_owned(),
                partition: partition_of_key(key.as_bytes(), 4),
                batch: plain(&[expecting(key, &[])]),
                expect_versions: vec![expected],
                load_token: String::new(),
            }
        });
        let (producer_id, parts) = (producer.producer_id, parts.into());
        let request = v1::AppendAtomicRequest { producer_id, sequence, parts, ..<_>::default() };
        TransactionsClient::new(node.channel.clone()).append_atomic(request).await.is_ok()
    };
    assert_eq!([append(0, 0).await, append(1, 9).await], [true, false]);
    let end = client.fetch(0).await.high_watermark;
    let end = until("the markers", async || {
        let data = client.fetch(0).await;
        (data.last_stable_offset >= end).then_some(data.high_watermark.cast_unsigned())
    })
    .await;
    assert!(end >= 4, "the refused append has left nothing");
    for level in [0, 1] {
        // The last offset and record count of each batch.
        let mut batches = async |version, offset| {
            let request = fetch(offset).with_isolation_level(level);
            let data = client.call(version, &request).await.responses[0].partitions.remove(0);
            assert_eq!(data.aborted_transactions.unwrap_or_default(), []);
            let batches = quipu_batch::split(data.records.unwrap());
            let headers = batches.map(|batch| quipu_batch::verify(&batch.unwrap()).unwrap());
            Vec::from_iter(headers.map(|it| (it.last_offset(), it.record_count)))
        };
        assert_eq!(batches(10, 0).await, [(end - 1, 1)]);
        assert_eq!(batches(10, 1).await, []);
        assert_eq!(batches(12, 0).await, [(0, 1), (end - 1, 0)]);
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_key_is_locked_until_its_marker() {
    let (node, mut client) = start(Release::default(), 1, &[("keys", "indexed")]).await;
    let client = &mut client;
    let (first, second) =
        (Producer::init(client, "p", 600_000).await, Producer::init(client, "q", 600_000).await);
    assert_eq!(first.send(client, 12, "a").await, 0);
    assert_eq!(second.send(client, 12, "a").await, ResponseError::TransactionAbortable.code());
    assert_eq!(client.produce(plain(&[expecting("b", &["0"])])).await.base_offset, 1);
    assert_eq!(first.end(client, 5, true).await, 0);
    assert_eq!(client.produce(plain(&[expecting("a", &["1"])])).await.base_offset, 3);
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_search_finds_an_event_behind_an_open_transaction() {
    let (node, mut client) = start(Release::default(), 1, &[("events", "indexed")]).await;
    let producer = Producer::init(&mut client, "p", 600_000).await;
    assert_eq!(producer.send(&mut client, 12, "a").await, 0);
    let event = Record { headers: vec![Header::new("ce_id", "e")], ..Record::default() };
    assert_eq!(client.produce(plain(&[event])).await.base_offset, 1);
    let search = SearchRequest { id: "e".into(), ..SearchRequest::default() };
    let found = QueriesClient::new(node.channel.clone()).get(search).await.unwrap();
    assert_eq!(found.into_inner().events.len(), 1);
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_later_key_index_counts_only_committed_records() {
    let (node, mut client, aborting) = with_open_transaction().await;
    let client = &mut client;
    let committing = Producer::init(client, "q", 600_000).await;
    assert_eq!([committing.send(client, 12, "a").await, index_keys(client).await], [0; 2]);
    assert_eq!(
        [aborting.end(client, 5, false).await, committing.end(client, 5, true).await],
        [0; 2]
    );
    let checked = until("the index", async || {
        let sent = client.produce(plain(&[expecting("a", &["1"])])).await;
        Some(sent).filter(|sent| sent.error_code != ResponseError::PolicyViolation.code())
    });
    assert_eq!(checked.await.base_offset, 4);
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_deleted_topic_needs_no_marker() {
    let (node, mut client, producer) = with_open_transaction().await;
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name()]);
    assert_eq!(client.call(5, &delete).await.responses[0].error_code, 0);
    assert_eq!(producer.end(&mut client, 5, true).await, 0);
    assert_eq!(Producer::init(&mut client, "p", 1).await.epoch, 2);
    node.stop_and_close().await;
}

#[tokio::test]
async fn below_its_level_a_producer_gets_an_error_that_ends_it() {
    let (node, mut client) = start(Release::acting_as("0.3").unwrap(), 1, &[]).await;
    let fatal = ResponseError::TransactionalIdAuthorizationFailed.code();
    let find = FindCoordinatorRequest::default().with_key_type(1).with_key("payments".into());
    let found = client.call(2, &find).await;
    assert_eq!(found.error_code, fatal);
    assert!(found.error_message.unwrap().contains("feature level 7"));
    let id = Some(TransactionalId("payments".into()));
    let init =
        InitProducerIdRequest::default().with_transactional_id(id).with_transaction_timeout_ms(1);
    assert_eq!(client.call(4, &init).await.error_code, fatal);
    node.stop_and_close().await;
}
