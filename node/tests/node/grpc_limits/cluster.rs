//! A node before and after the cluster bootstrap, and invalid bootstraps and starts.

use std::path::Path;

use futures::StreamExt;
use node::StartError;
use node::env::Env;
use node::storage::StorageError;
use quipu_proto::v1;
use quipu_proto::v1::ErrorCode;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::pb::{v1 as reflection, v1alpha as old_reflection};

use crate::kit::grpc::{append, assert_rejected, batch, error_of, fetch, fresh_node};
use crate::kit::{TOPIC, TestNode, free_port, init_cluster, node_config, try_start, until};

const SERVICES: [&str; 11] = [
    "grpc.health.v1.Health",
    "quipu.v1.Access",
    "quipu.v1.Admin",
    "quipu.v1.Data",
    "quipu.v1.Events",
    "quipu.v1.Groups",
    "quipu.v1.Keys",
    "quipu.v1.Log",
    "quipu.v1.Queries",
    "quipu.v1.Tags",
    "quipu.v1.Transactions",
];

fn status(response: &HealthCheckResponse) -> ServingStatus {
    response.status()
}

async fn try_start_on(label: u64, port: u16, directory: &Path) -> Result<TestNode, StartError> {
    try_start(node_config(label, port), Env::real(directory.to_owned())).await
}

fn health_of(service: &str) -> HealthCheckRequest {
    HealthCheckRequest { service: service.to_owned() }
}

#[tokio::test]
async fn a_fresh_node_returns_not_initialized_and_names_the_remedy() {
    let node = fresh_node(4).await;
    let code = ErrorCode::NotInitialized;
    let message_part = "quipu cluster init";
    assert_rejected(node.log().append(append(TOPIC, 0, batch(&["a"]))).await, code, message_part);
    assert_rejected(node.log().fetch(fetch(TOPIC, 0, 0)).await, code, message_part);
    assert_rejected(node.log().new_producer(v1::NewProducerRequest {}).await, code, message_part);
    let stream = node.log().append_stream(futures::stream::empty()).await;
    assert_rejected(stream, code, message_part);
    let list = v1::ListGroupsRequest::default();
    assert_rejected(node.groups().list_groups(list).await, code, message_part);
    assert_rejected(node.admin().list_topics(v1::ListTopicsRequest {}).await, code, message_part);

    let cluster = node.admin().describe_cluster(v1::DescribeClusterRequest {}).await.unwrap();
    let cluster = cluster.into_inner();
    assert_eq!((cluster.cluster_id.as_str(), cluster.asked_node), ("", 4));
    assert!(cluster.nodes.is_empty());
    let health = node.admin().health(v1::HealthRequest::default()).await.unwrap().into_inner();
    assert!(!health.healthy && health.problems[0].contains(message_part), "{health:?}");
    node.stop().await;
}

#[tokio::test]
async fn the_health_service_follows_the_nodes_life() {
    let node = fresh_node(1).await;
    let mut client = HealthClient::new(node.channel.clone());
    let mut watched = client.watch(health_of("")).await.unwrap().into_inner();
    let first = watched.next().await.unwrap().unwrap();
    assert_eq!(status(&first), ServingStatus::NotServing);
    let unknown = client.check(health_of("quipu.v2.Log")).await.unwrap_err();
    assert_eq!(unknown.code(), tonic::Code::NotFound);

    init_cluster([&node]).await;
    assert_eq!(status(&watched.next().await.unwrap().unwrap()), ServingStatus::Serving);
    for service in ["Log", "Events", "Groups", "Admin", "Access"] {
        let checked = client.check(health_of(&format!("quipu.v1.{service}"))).await.unwrap();
        assert_eq!(status(checked.get_ref()), ServingStatus::Serving, "{service}");
    }
    let mut unknown = client.watch(health_of("quipu.v2.Log")).await.unwrap().into_inner();
    assert_eq!(status(&unknown.next().await.unwrap().unwrap()), ServingStatus::ServiceUnknown);

    node.node.stop().await;
    // A final status arrives only if it is sent before the connection closes.
    while let Some(Ok(last)) = watched.next().await {
        assert_eq!(status(&last), ServingStatus::NotServing);
    }
}

#[tokio::test]
async fn a_cluster_is_formed_once_and_becomes_healthy() {
    let node = fresh_node(1).await;
    let id = init_cluster([&node]).await;
    assert_eq!(init_cluster([&node]).await, id, "a repeat is the same cluster");
    let health = until("a healthy cluster", async || {
        let health = node.admin().health(v1::HealthRequest::default()).await.unwrap().into_inner();
        health.healthy.then_some(health)
    });
    let health = health.await;
    assert_eq!((health.leaderless_groups, health.dead_nodes), (0, 0));
    assert_eq!(health.groups, 5, "metadata and four coordinators");
    node.create_topic(TOPIC, &[]).await;
    let cluster = node.admin().describe_cluster(v1::DescribeClusterRequest {}).await.unwrap();
    let cluster = cluster.into_inner();
    assert_eq!((cluster.cluster_id, cluster.metadata_leader), (id, 1));
    let [only] = cluster.nodes.as_slice() else { panic!("{:?}", cluster.nodes) };
    assert!(only.alive);
    assert_eq!((only.node_id, only.leaders, only.replicas), (1, 2, 2));
    assert_eq!(only.address, node.address);
    node.stop().await;
}

#[tokio::test]
async fn a_cluster_of_nodes_that_do_not_fit_together_is_refused() {
    let node = fresh_node(1).await;
    let init = async |addresses: &[&String]| {
        let addresses = addresses.iter().map(ToString::to_string).collect();
        node.admin().init_cluster(v1::InitClusterRequest { addresses }).await
    };
    let invalid = ErrorCode::InvalidArgument;
    assert_rejected(init(&[]).await, invalid, "name every node");
    assert_rejected(init(&[&"a b:1".to_owned()]).await, invalid, "addresses: ");
    assert_rejected(init(&[&node.address, &node.address]).await, invalid, "are one node");
    let same_id = fresh_node(1).await;
    let same_label = init(&[&node.address, &same_id.address]).await;
    assert_rejected(same_label, invalid, "same --node-id");
    assert_rejected(init(&[&same_id.address]).await, invalid, "not among the addresses");
    let other = fresh_node(2).await;
    init_cluster([&other]).await;
    let closed_port = format!("127.0.0.1:{}", free_port());
    let unreachable = init(&[&node.address, &closed_port]).await.unwrap_err();
    let error = error_of(&unreachable);
    assert!(error.retriable && error.message.contains("start that node"), "{error:?}");

    init_cluster([&node]).await;
    let fresh = fresh_node(3).await;
    let two_clusters = v1::InitClusterRequest {
        addresses: vec![fresh.address.clone(), node.address.clone(), other.address.clone()],
    };
    let two_clusters = fresh.admin().init_cluster(two_clusters).await;
    assert_rejected(two_clusters, ErrorCode::AlreadyInitialized, "belongs to cluster");
    node.stop().await;
    same_id.stop().await;
    other.stop().await;
    fresh.stop().await;
}

#[tokio::test]
async fn a_busy_port_and_another_nodes_directory_stop_the_start_with_the_reason() {
    let node = fresh_node(1).await;
    let elsewhere = tempfile::tempdir().unwrap();
    let port = node.port();
    let busy = try_start_on(2, port, elsewhere.path()).await.err().unwrap();
    assert!(matches!(busy, StartError::Listen { .. }), "{busy}");
    assert!(busy.to_string().contains("is another process using the port?"), "{busy}");

    let in_use = try_start_on(1, free_port(), node.directory.as_ref().unwrap().path()).await;
    let in_use = in_use.err().unwrap();
    assert!(matches!(in_use, StartError::Storage(StorageError::InUse { .. })), "{in_use}");

    node.node.stop().await;
    let TestNode { node: stopped, channel, directory, .. } = node;
    drop((stopped, channel));
    let directory = directory.unwrap();
    // The store is released when the last task of the stopped node ends.
    let foreign = until("the store to be released", async || {
        let started = try_start_on(2, free_port(), directory.path()).await;
        match started.err().unwrap() {
            StartError::Storage(StorageError::InUse { .. }) => None,
            other => Some(other),
        }
    });
    let foreign = foreign.await;
    assert!(matches!(foreign, StartError::Identity(_)), "{foreign}");
    assert!(foreign.to_string().contains("node-id"), "{foreign}");
}

#[tokio::test]
async fn reflection_lists_the_public_services_in_both_of_its_versions() {
    let node = fresh_node(1).await;
    let mut new =
        reflection::server_reflection_client::ServerReflectionClient::new(node.channel.clone());
    let request = reflection::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(reflection::server_reflection_request::MessageRequest::ListServices(
            String::new(),
        )),
    };
    let mut responses =
        new.server_reflection_info(futures::stream::iter([request])).await.unwrap().into_inner();
    let response = responses.next().await.unwrap().unwrap().message_response.unwrap();
    use reflection::server_reflection_response::MessageResponse;
    let MessageResponse::ListServicesResponse(list) = response else { panic!("{response:?}") };
    let mut names: Vec<String> = list.service.into_iter().map(|service| service.name).collect();
    names.sort();
    assert_eq!(names, SERVICES);

    let mut old =
        old_reflection::server_reflection_client::ServerReflectionClient::new(node.channel.clone());
    let symbol = old_reflection::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(
            old_reflection::server_reflection_request::MessageRequest::FileContainingSymbol(
                "quipu.v1.Log".to_owned(),
            ),
        ),
    };
    let mut responses =
        old.server_reflection_info(futures::stream::iter([symbol])).await.unwrap().into_inner();
    let response = responses.next().await.unwrap().unwrap().message_response.unwrap();
    use old_reflection::server_reflection_response::MessageResponse as OldResponse;
    assert!(matches!(response, OldResponse::FileDescriptorResponse(_)), "{response:?}");
    node.stop().await;
}
