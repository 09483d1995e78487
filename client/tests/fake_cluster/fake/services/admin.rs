//! The admin service of the fake cluster. The calls that no test needs answer UNIMPLEMENTED.

use super::*;

#[tonic::async_trait]
impl Admin for Node {
    async fn init_cluster(
        &self,
        _: Request<v1::InitClusterRequest>,
    ) -> RpcResult<v1::InitClusterResponse> {
        self.cluster.state().formed = true;
        response(Ok(v1::InitClusterResponse { cluster_id: self.cluster.id.to_owned() }))
    }

    async fn describe_cluster(
        &self,
        _: Request<v1::DescribeClusterRequest>,
    ) -> RpcResult<v1::DescribeClusterResponse> {
        self.note("describe_cluster");
        let formed = self.cluster.state().formed;
        let is_cut_off = self.cluster.state().cut_off == Some(self.id);
        let nodes = [3, 1, 2].into_iter().filter(|_| formed).map(|node_id| v1::NodeInfo {
            node_id,
            address: self.cluster.address(node_id),
            alive: !is_cut_off || node_id == self.id,
            silent: self.cluster.state().silent.as_ref().map(|silent| silent.contains(&node_id)),
            ..v1::NodeInfo::default()
        });
        response(Ok(v1::DescribeClusterResponse {
            window_bytes: None,
            cluster_id: if formed { self.cluster.id.to_owned() } else { String::new() },
            asked_node: self.id,
            nodes: nodes.collect(),
            metadata_leader: self.cluster.state().coordinator,
        }))
    }

    async fn health(&self, _: Request<v1::HealthRequest>) -> RpcResult<v1::HealthResponse> {
        response(Ok(v1::HealthResponse { healthy: true, groups: 7, ..Default::default() }))
    }

    async fn create_topic(
        &self,
        request: Request<v1::CreateTopicRequest>,
    ) -> RpcResult<v1::CreateTopicResponse> {
        self.note("create_topic");
        let request = request.into_inner();
        let coordinator = self.cluster.state().coordinator;
        let created = self.lead(Some(coordinator)).and_then(|()| {
            self.reject_if_scripted()?;
            if self.cluster.state().topics.contains_key(&request.topic) {
                return Err(final_rejection(ErrorCode::TopicExists));
            }
            self.cluster.create(&request.topic, usize::try_from(request.partitions).unwrap());
            self.describe_by_name(&request.topic)
        });
        response(created.map(|topic| v1::CreateTopicResponse { topic: Some(topic) }))
    }

    async fn list_topics(
        &self,
        _: Request<v1::ListTopicsRequest>,
    ) -> RpcResult<v1::ListTopicsResponse> {
        let state = self.cluster.state();
        let topics = state.topics.iter().rev().map(|(topic, known)| v1::TopicSummary {
            topic: topic.clone(),
            partitions: u32::try_from(known.partitions.len()).unwrap(),
            replication_factor: 3,
        });
        response(Ok(v1::ListTopicsResponse { topics: topics.collect() }))
    }

    async fn describe_topic(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> RpcResult<v1::DescribeTopicResponse> {
        self.note("describe_topic");
        let found = self.describe_by_name(&request.get_ref().topic);
        let mut described =
            response(found.map(|topic| v1::DescribeTopicResponse { topic: Some(topic) }))?;
        if !self.describe_lineage(request).await?.into_inner().ancestors.is_empty() {
            described.metadata_mut().insert(quipu_proto::HAS_ANCESTORS, 1.into());
        }
        Ok(described)
    }

    async fn describe_lineage(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> RpcResult<v1::TopicLineage> {
        let name = &request.get_ref().topic;
        let ancestors = self.cluster.state().topics.get(name).map(|it| it.ancestors.clone());
        let ancestors = ancestors.unwrap_or_default();
        let found = self.describe_by_name(name);
        response(found.map(|topic| v1::TopicLineage { topic: Some(topic), ancestors }))
    }

    async fn alter_topic(
        &self,
        request: Request<v1::AlterTopicRequest>,
    ) -> RpcResult<v1::AlterTopicResponse> {
        let request = request.into_inner();
        let altered = {
            let mut state = self.cluster.state();
            let lead = self.lead(Some(state.coordinator));
            let topic = state.topics.get_mut(&request.topic);
            lead.and_then(|()| topic.ok_or(final_rejection(ErrorCode::UnknownTopic)))
                .map(|topic| topic.configs.extend(request.configs))
        };
        let altered = altered.and_then(|()| self.describe_by_name(&request.topic));
        response(altered.map(|topic| v1::AlterTopicResponse { topic: Some(topic) }))
    }

    async fn delete_topic(
        &self,
        request: Request<v1::DeleteTopicRequest>,
    ) -> RpcResult<v1::DeleteTopicResponse> {
        let gone = self.cluster.state().topics.remove(&request.get_ref().topic);
        let gone = gone.map(|_| v1::DeleteTopicResponse {});
        response(gone.ok_or(final_rejection(ErrorCode::UnknownTopic)))
    }

    async fn add_partitions(
        &self,
        request: Request<v1::AddPartitionsRequest>,
    ) -> RpcResult<v1::AddPartitionsResponse> {
        let v1::AddPartitionsRequest { topic, partitions } = request.into_inner();
        self.cluster.grow(&topic, usize::try_from(partitions).unwrap());
        let topic = self.describe_topic(Request::new(v1::DescribeTopicRequest { topic })).await?;
        response(Ok(v1::AddPartitionsResponse { topic: topic.into_inner().topic }))
    }

    async fn describe_replica(
        &self,
        request: Request<v1::DescribeReplicaRequest>,
    ) -> RpcResult<v1::DescribeReplicaResponse> {
        let at_offset = request.get_ref().at_offset;
        response(Ok(v1::DescribeReplicaResponse {
            node_id: self.id,
            role: "follower".to_owned(),
            chain_hash_offset: at_offset.unwrap_or(9),
            ..v1::DescribeReplicaResponse::default()
        }))
    }

    async fn move_leader(
        &self,
        request: Request<v1::MoveLeaderRequest>,
    ) -> RpcResult<v1::MoveLeaderResponse> {
        let request = request.into_inner();
        let mut state = self.cluster.state();
        let moved = self.led(&mut state, &request.topic, request.partition).map(|partition| {
            partition.leader = Some(request.to_node);
            partition.epoch += 1;
            v1::MoveLeaderResponse {}
        });
        response(moved)
    }
}
