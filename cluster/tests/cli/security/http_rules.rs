//! Tests the permissions that each HTTP call requires. A new call fails until it has a row.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quipu_client::NewTopic;
use quipu_secure::Credentials;
use serde_json::Value;

use super::nodes::{Cluster, PASSWORD};
use super::wire::check_needs;

/// What a handler's calls write is checked as an append of the caller.
const HANDLER: &str = "read topic:t, read topic:g.dead-letters";

/// Rows of operation ids, a valid query or body, and the required permissions.
const TABLE: &[(&str, &str, &str)] = &[
    ("list_topics list_groups describe_login", "", ""),
    ("sql", r#"{"sql":"SELECT 1"}"#, ""),
    ("append append_to_key", "{}", "write topic:t"),
    ("append_atomic", r#"{"parts":[{"topic":"t","events":[1]}]}"#, "write topic:t"),
    ("read follow list_keys read_key state history diff prove", "", "read topic:t"),
    ("query_tags", "{}", "read topic:t"),
    ("append_if", r#"{"events":[1]}"#, "write topic:t"),
    ("get trace", "?id=1&topics=t", "read topic:t"),
    ("describe_topic list_partitions", "", "describe topic:t"),
    ("create_topic", r#"{"name":"t"}"#, "create topic:t"),
    ("alter_topic", r#"{"settings":{"retention.ms":"7d"}}"#, "alter-configs topic:t"),
    ("add_partitions", r#"{"count":2}"#, "alter topic:t"),
    ("trim", r#"{"partition":0,"before":0}"#, "delete topic:t"),
    ("erase", r#"{"key":"k"}"#, "delete topic:t"),
    ("verify", "", "cluster-action cluster"),
    ("delete_topic", "", "delete topic:t"),
    ("poll", r#"{"topic":"t"}"#, "read group:g, read topic:t"),
    (
        "commit",
        r#"{"offsets":[{"topic":"t","partition":0,"offset":0}]}"#,
        "read group:g, read topic:t",
    ),
    ("seek", r#"{"topic":"t","to":"0"}"#, "read group:g, read topic:t"),
    ("measure_rules", "", "read topic:g.tasks"),
    ("list_letters", "", "read topic:g.dead-letters"),
    (
        "retry_letters drop_letters",
        r#"{"all":true}"#,
        "read topic:g.dead-letters, write topic:g.dead-letters",
    ),
    ("begin_handling end_handling", r#"{"topic":{"name":"t","id":""},"partitions":[]}"#, HANDLER),
    (
        "list_sequences",
        r#"{"topic":{"name":"t","id":""},"partitions":[],"in_order":true,"due":true}"#,
        HANDLER,
    ),
    (
        "next_step",
        r#"{"topic":{"name":"t","id":""},"sequence":{"partition":0,"offset":0},"offsets":[],
            "position":0,"in_order":true}"#,
        HANDLER,
    ),
    (
        "mark_call",
        r#"{"topic":{"name":"t","id":""},"crashes":{"partition":0,"offset":0,"count":0}}"#,
        HANDLER,
    ),
    ("report_result", r#"{"topic":{"name":"t","id":""},"partition":0,"offset":0}"#, HANDLER),
    ("leave", "", "read group:g"),
    ("describe_group list_offsets", "", "describe group:g"),
    ("delete_group", "", "delete group:g"),
    ("metrics list_moves", "", "describe cluster"),
    ("describe_settings", "", "describe-configs cluster"),
    ("change_access", r#"{"set_users":[{"name":"bob"}]}"#, "alter cluster"),
    ("create_token", r#"{"user":"ann"}"#, "alter cluster"),
    ("health list_nodes traffic latency backup integrity describe_access", "", "describe cluster"),
];

#[tokio::test]
async fn every_http_call_needs_what_was_decided_for_it() {
    let (cluster, owner) = Cluster::start(1, "closed", &[]).await;
    let ann = Credentials::Password("ann".into(), PASSWORD.into());
    // Only a node's certificate makes a forwarded login count.
    let as_node = URL_SAFE_NO_PAD.encode(r#"[{"Node":{"subject":"1"}},""]"#);
    let forged = Credentials::Token(format!("forwarded_{as_node}").into());
    assert_eq!(cluster.http(Some(&forged), "GET /v1/topics", "").await.0, 401);

    let (_, document) = cluster.http(None, "GET /openapi.json", "").await;
    let document: Value = serde_json::from_str(&document).unwrap();
    let mut unseen = Vec::from_iter(TABLE.iter().flat_map(|row| row.0.split(' ')));
    for (path, operations) in document["paths"].as_object().unwrap() {
        let path = path.replace("{topic}", "t").replace("{group}", "g").replace(['{', '}'], "");
        for (method, operation) in operations.as_object().unwrap() {
            let id = operation["operationId"].as_str().unwrap();
            unseen.retain(|name| *name != id);
            let row = TABLE.iter().find(|row| row.0.split(' ').any(|name| name == id));
            let (_, request, needs) = row.unwrap_or_else(|| panic!("nobody has decided on {id}"));
            let (query, body) = if method == "get" { (*request, "") } else { ("", *request) };
            let call = &format!("{} {path}{query}", method.to_uppercase());
            // The topic exists, unless the previous call has deleted it.
            drop(owner.admin().create_topic(NewTopic::new("t", 1)).await);
            assert_eq!(cluster.http(None, call, body).await.0, 401, "{call}");
            let is_denied = async || cluster.http(Some(&ann), call, body).await.0 == 403;
            check_needs(&owner, call, needs, is_denied).await;
        }
    }
    assert!(unseen.is_empty(), "{unseen:?}");
}
