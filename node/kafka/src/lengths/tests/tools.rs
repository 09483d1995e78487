//! Examples of the requests about quotas, leaders, replicas and producers.

use kafka_protocol::messages as m;

use super::*;

/// Two equal elements, each the default after `fill`.
fn two<T: Default + Clone>(fill: impl FnOnce(&mut T)) -> Vec<T> {
    let mut element = T::default();
    fill(&mut element);
    vec![element; 2]
}

pub(super) fn example(key: ApiKey, version: i16) -> Bytes {
    macro_rules! example {
        ($request:ident, $list:ident: $element:ty, |$item:ident| $fill:expr) => {{
            let mut request = m::$request::default();
            request.$list = two(|$item: &mut $element| $fill).into();
            encoded(&request, version)
        }};
    }
    match key {
        ApiKey::DescribeClientQuotas => example!(
            DescribeClientQuotasRequest,
            components: m::describe_client_quotas_request::ComponentData,
            |component| component.entity_type = text("user")
        ),
        ApiKey::AlterClientQuotas => example!(
            AlterClientQuotasRequest,
            entries: m::alter_client_quotas_request::EntryData,
            |entry| (entry.entity, entry.ops) = (two(|_| {}), two(|_| {}))
        ),
        ApiKey::ElectLeaders => example!(
            ElectLeadersRequest,
            topic_partitions: m::elect_leaders_request::TopicPartitions,
            |topic| (topic.topic, topic.partitions) = (name(), vec![0, 1])
        ),
        ApiKey::AlterPartitionReassignments => example!(
            AlterPartitionReassignmentsRequest,
            topics: m::alter_partition_reassignments_request::ReassignableTopic,
            |topic| {
                topic.partitions = two(|_| {});
                topic.partitions[0].replicas = Some(vec![BrokerId(1); 2]);
            }
        ),
        ApiKey::ListPartitionReassignments => example!(
            ListPartitionReassignmentsRequest,
            topics: m::list_partition_reassignments_request::ListPartitionReassignmentsTopics,
            |topic| (topic.name, topic.partition_indexes) = (name(), vec![0, 1])
        ),
        ApiKey::DescribeQuorum => example!(
            DescribeQuorumRequest,
            topics: m::describe_quorum_request::TopicData,
            |topic| (topic.topic_name, topic.partitions) = (name(), two(|_| {}))
        ),
        ApiKey::DescribeProducers => example!(
            DescribeProducersRequest,
            topics: m::describe_producers_request::TopicRequest,
            |topic| (topic.name, topic.partition_indexes) = (name(), vec![0, 1])
        ),
        ApiKey::ListTransactions => {
            let request = m::ListTransactionsRequest::default();
            let request = request.with_state_filters(vec![text("Ongoing"); 2]);
            encoded(&request.with_producer_id_filters(two(|_| {})), version)
        }
        ApiKey::DescribeTopicPartitions => {
            let request = m::DescribeTopicPartitionsRequest::default().with_topics(two(|_| {}));
            encoded(&request.with_cursor(Some(Default::default())), version)
        }
        ApiKey::AddPartitionsToTxn => example!(
            AddPartitionsToTxnRequest,
            v3_and_below_topics: m::add_partitions_to_txn_request::AddPartitionsToTxnTopic,
            |topic| (topic.name, topic.partitions) = (name(), vec![0, 1])
        ),
        ApiKey::TxnOffsetCommit => example!(
            TxnOffsetCommitRequest,
            topics: m::txn_offset_commit_request::TxnOffsetCommitRequestTopic,
            |topic| (topic.name, topic.partitions) = (name(), two(|_| {}))
        ),
        ApiKey::WriteTxnMarkers => example!(
            WriteTxnMarkersRequest,
            markers: m::write_txn_markers_request::WritableTxnMarker,
            |marker| marker.topics = two(|_| {})
        ),
        ApiKey::DescribeTransactions => example!(
            DescribeTransactionsRequest,
            transactional_ids: TransactionalId,
            |id| id.0 = text("id")
        ),
        ApiKey::AddOffsetsToTxn => encoded(&m::AddOffsetsToTxnRequest::default(), version),
        ApiKey::ShareGroupHeartbeat => {
            let request = m::ShareGroupHeartbeatRequest::default().with_rack_id(Some(text("a")));
            encoded(&request.with_subscribed_topic_names(Some(vec![name(); 2])), version)
        }
        ApiKey::EndTxn => encoded(&m::EndTxnRequest::default(), version),
        other => access::example(other, version),
    }
}
