//! Tests the permissions that each gRPC method requires. A new method fails until it has a row.

use prost::Message as _;
use quipu_client::NewTopic;

use super::nodes::{Cluster, PASSWORD, add_user, rules};
use super::wire::check_needs;

/// Rows of method names, a valid request in the syntax of [`encoded`], and the required
/// permissions.
const TABLE: &[(&str, &str, &str)] = &[
    ("DescribeCluster NewProducer ListTopics ListGroups", "", ""),
    ("Append", "1=t", "write topic:t"),
    (
        "AppendAtomic",
        "3{ 1=t 4{ 1=k } } 4{ 1=g 2{ 1=t } }",
        "write topic:t, read group:g, read topic:t",
    ),
    ("AbortTransaction", "1=x", "alter cluster"),
    ("AppendStream", "2{ 1=t }", "write topic:t"),
    ("AppendAfterLoad", "1=1-1 2{ 1=t 6{ 1=k } }", "write topic:t"),
    ("CommandStream", "2{ 1=1-1 2{ 1=t 6{ 1=k } } }", "write topic:t"),
    ("Fetch Follow Find ListKeys Decode State Prove ListErasedKeys", "1=t", "read topic:t"),
    ("Query", "1=t", "read topic:t"),
    ("AppendIf", "1{ } 2{ 1=t }", "read topic:t, write topic:t"),
    ("Get Trace", "1=id 2=t", "read topic:t"),
    ("ReadKey ReadErasedVersion Load", "1=t 3=k", "read topic:t"),
    ("ReadKeyBackward", "1{ 1=t 3=k }", "read topic:t"),
    ("ReadStream", "2{ 1=t }", "read topic:t"),
    ("Select FollowSelected Scan", "1{ 1=t } 2=true", "read topic:t"),
    ("Seek DescribeRecords FindOrderTime DescribeSqlCopy", "1=t", "read topic:t"),
    ("Read Subscribe Close", "1{ 1=t }", "read topic:t"),
    ("AwaitRecords", "1{ 1{ 1=t } }", "read topic:t"),
    ("ListOffsets", "1=t 3=1", "describe topic:t"),
    ("DescribeTopic DescribeLineage", "1=t", "describe topic:t"),
    ("CreateTopic", "1=t 2=1", "create topic:t"),
    ("AlterTopic", "1=t 2{ 1=retention.ms 2=7d }", "alter-configs topic:t"),
    ("DescribeClusterSettings", "", "describe-configs cluster"),
    ("AlterClusterSettings", "1{ 1=log.retention.ms 2=7d }", "alter-configs cluster"),
    ("AddPartitions", "1=t 2=2", "alter topic:t"),
    ("DeleteTopic TrimPartition", "1=t", "delete topic:t"),
    ("Erase", "1=t 2=k", "delete topic:t"),
    ("DeclareCopies", "1=g.dead-letters 2=t", "write topic:g.dead-letters, read topic:t"),
    ("GroupHeartbeat", "1=g 2=m 8=t", "read group:g, read topic:t"),
    ("CommitOffsets", "1=g 2{ 1=t }", "read group:g, read topic:t"),
    ("FetchOffsets DescribeGroup", "1=g", "describe group:g"),
    ("DeleteGroup", "1=g", "delete group:g"),
    ("Health InspectNode DescribeFeatures DescribeNodes", "", "describe cluster"),
    ("PlanRebalance DescribeReplica DescribeAccess DescribeIntegrity", "", "describe cluster"),
    ("ListTransactions ListMoves DescribeTraffic DescribeLatency", "", "describe cluster"),
    ("DescribeBackup", "", "describe cluster"),
    ("BackUp", "", "cluster-action cluster"),
    ("Restore RestoreWith BeginBackup HandOver", "", "cluster-action cluster, alter cluster"),
    ("MoveReplicas CancelMove Verify", "1=t", "cluster-action cluster"),
    ("Explain", "1{ 1=bob 2=all 3=cluster }", "describe cluster"),
    ("InitCluster FinalizeLevel PlaceReplicas MoveLeader", "", "cluster-action cluster"),
    ("DrainNode ResumeNode RemoveNode CancelRemoval", "1=99", "cluster-action cluster"),
    ("ChangeAccess CreateToken", "", "alter cluster"),
];

/// Encodes protobuf from `NUMBER=VALUE` (an integer or a string) and `NUMBER{ … }` (a message).
fn encoded(words: &mut std::str::SplitWhitespace<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some((field, value)) = words.next().and_then(|word| word.split_once(['=', '{'])) {
        let field = field.parse().unwrap();
        match value.parse() {
            Ok(number) => prost::encoding::uint32::encode(field, &number, &mut bytes),
            _ if value.is_empty() => {
                prost::encoding::bytes::encode(field, &encoded(words), &mut bytes)
            }
            _ => prost::encoding::string::encode(field, &value.to_owned(), &mut bytes),
        }
    }
    bytes
}

async fn send(cluster: &Cluster, user: Option<&str>, path: &str, request: &str) -> String {
    cluster.grpc(user, path, encoded(&mut request.split_whitespace())).await
}

#[tokio::test]
async fn every_call_needs_what_was_decided_for_it() {
    let (cluster, owner) = Cluster::start(1, "closed", &[]).await;
    owner.admin().create_topic(NewTopic::new("t", 1)).await.unwrap();
    add_user(&owner, "root", rules("root", "all cluster, all topic:*, all group:*")).await;
    for file in prost_types::FileDescriptorSet::decode(quipu_proto::DESCRIPTORS).unwrap().file {
        for (service, call) in file
            .service
            .iter()
            .flat_map(|of| of.method.iter().map(move |method| (of.name(), method.name())))
        {
            let path = &format!("/{}.{service}/{call}", file.package());
            if file.package() != "quipu.v1" {
                let response = send(&cluster, Some("root"), path, "").await;
                assert_eq!(response, "this call needs the certificate of a node", "{path}");
                continue;
            }
            let row = TABLE.iter().find(|row| row.0.split(' ').any(|name| name == call));
            let (_, request, needs) = row.unwrap_or_else(|| panic!("nobody has decided on {path}"));
            assert!(send(&cluster, None, path, request).await.contains("needs a login"), "{path}");
            let is_denied =
                async || send(&cluster, Some("ann"), path, request).await.contains("ann may not");
            check_needs(&owner, path, needs, is_denied).await;
        }
    }
}

#[tokio::test]
async fn a_producer_sees_only_the_settings_that_clients_need() {
    let (cluster, owner) = Cluster::start(1, "closed", &[]).await;
    owner.admin().create_topic(NewTopic::new("t", 1)).await.unwrap();
    add_user(&owner, "ann", rules("ann", "write topic:t")).await;
    add_user(&owner, "bob", rules("bob", "describe topic:t, describe-configs topic:t")).await;
    for (user, sees_all) in [("ann", false), ("bob", true)] {
        let client = cluster.client(cluster.tls().password(user, PASSWORD)).await;
        let topic = client.admin().describe_topic("t").await.unwrap();
        assert!(topic.configs.contains_key("max.batch.bytes"), "{user}");
        assert_eq!(topic.configs.contains_key("retention.ms"), sees_all, "{user}");
    }
}

#[tokio::test]
async fn a_search_of_all_topics_covers_those_that_its_user_may_read() {
    let (cluster, owner) = Cluster::start(1, "closed", &[]).await;
    for name in ["read", "written"] {
        let configs = [("events".to_owned(), "indexed".to_owned())].into();
        owner.admin().create_topic(NewTopic { configs, ..NewTopic::new(name, 1) }).await.unwrap();
    }
    add_user(&owner, "ann", rules("ann", "read topic:read, write topic:written")).await;
    let client = cluster.client(cluster.tls().password("ann", PASSWORD)).await;
    let events = client.events().await.unwrap();
    assert_eq!(events.partitions(), [quipu_client::TopicPartition::new("read", 0)]);
    assert_eq!(events.get("id").await.unwrap(), []);
}

#[tokio::test]
async fn what_a_user_may_not_see_is_listed_by_neither_protocol() {
    use kafka_protocol::messages as kafka;
    let (cluster, owner) = Cluster::start(1, "closed", &[]).await;
    add_user(&owner, "root", rules("root", "all topic:*, all group:*")).await;
    add_user(&owner, "ann", rules("ann", "describe cluster, read topic:sh*, read group:shown"))
        .await;
    for topic in ["hidden", "shown"] {
        owner.admin().create_topic(NewTopic::new(topic, 1)).await.unwrap();
    }
    for group in (0..20).map(|number| format!("hidden-{number}")).chain(["shown".to_owned()]) {
        let commit = format!("1={group} 2{{ 1=hidden }} 2{{ 1=shown }}");
        assert_eq!(
            send(&cluster, Some("root"), "/quipu.v1.Groups/CommitOffsets", &commit).await,
            ""
        );
    }
    let mut connection = cluster.kafka(Some("ann")).await;
    let offsets =
        kafka::OffsetFetchRequest::default().with_group_id(kafka::GroupId("shown".into()));
    let lists = [
        send(&cluster, Some("ann"), "/quipu.v1.Admin/ListTopics", "").await,
        send(&cluster, Some("ann"), "/quipu.v1.Groups/ListGroups", "3=1").await,
        send(&cluster, Some("ann"), "/quipu.v1.Groups/FetchOffsets", "1=shown").await,
        send(&cluster, Some("ann"), "/quipu.v1.Groups/DescribeGroup", "1=shown 2=1").await,
        format!(
            "{:?}",
            connection.call(4, &kafka::MetadataRequest::default().with_topics(None)).await
        ),
        format!("{:?}", connection.call(4, &kafka::ListGroupsRequest::default()).await),
        format!(
            "{:?}",
            connection.call(4, &kafka::DescribeLogDirsRequest::default().with_topics(None)).await
        ),
        format!("{:?}", connection.call(4, &offsets.with_topics(None)).await),
    ];
    assert!(
        lists.iter().all(|list| list.contains("shown") && !list.contains("hidden")),
        "{lists:#?}"
    );
}
