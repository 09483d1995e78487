//! Tests each login method, its revocation and its audit record, and that no output has a secret.

use std::fs;
use std::time::Duration;

use kafka_protocol::messages::{MetadataRequest, SaslHandshakeRequest};
use local_nodes::health::admin_with;
use local_nodes::http;
use quipu_client::access::Changes;
use quipu_secure::Credentials;

use super::nodes::{Cluster, PASSWORD, add_user, rules, until};

#[tokio::test]
async fn the_audit_has_what_people_did_and_no_output_has_a_secret() {
    let (cluster, owner) =
        Cluster::start(1, "closed", &[("QUIPUD_LOG_LEVEL", "trace,openraft=debug")]).await;
    let file = |name| cluster.folder.path().join(name);
    let mut shown = String::new();
    let utf16 = format!("\u{feff}{PASSWORD}\r\n\r\n");
    fs::write(file("password"), Vec::from_iter(utf16.encode_utf16().flat_map(u16::to_le_bytes)))
        .unwrap();
    fs::write(file("wrong"), "MARKED wrong").unwrap();
    add_user(&owner, "bob", Vec::new()).await;
    let (_, token) = owner.access().create_token("bob", Duration::from_hours(1)).await.unwrap();
    fs::write(file("token"), token.expose()).unwrap();
    for (command, code, expected) in [
        ("topic ls", 3, "TLS"),
        ("topic ls --tls-authority tls/authority.pem", 1, "needs a login"),
        ("context add o --tls-authority tls/authority.pem --tls-certificate tls/owner.pem", 0, ""),
        ("context add a --tls-authority tls/authority.pem --user ann", 0, ""),
        ("context ls", 0, "ann"),
        ("--context o user add ann --new-password-file password", 0, "added user ann"),
        ("--context a read orders", 1, "user:ann may not describe topic:orders"),
        ("--context o acl add ann admin", 0, "topic:_audit"),
        ("--context a acl why ann read topic:orders", 0, "allow ann all topic:*"),
        ("--context a acl why bob read topic:orders", 1, "no rule allows it"),
        ("--context a topic rm orders --yes", 0, ""),
        ("--context a token ls", 0, "bob"),
        ("--context a user rm bbo", 1, "there is no user bbo"),
        ("--context a topic ls --token-file token", 0, ""),
        ("--context a topic ls --token-file wrong", 1, "the login failed"),
        ("--context a topic ls --user ann --password-file wrong", 1, "the login failed"),
        ("--context a topic ls --user MARKED", 1, "the login failed"),
        ("--context o topic rm _audit --yes", 1, "nobody may delete"),
        ("--context o topic set _audit retention.ms=1", 1, "nobody may alter-configs"),
    ] {
        let ran = cluster.quipu(command);
        assert!(ran.0 == code && ran.1.contains(expected), "{command}: {ran:?}");
        shown += &ran.1;
    }
    for call in ["Log/Append", "Admin/TrimPartition", "Admin/AddPartitions"] {
        let response =
            cluster.grpc(Some("ann"), &format!("/quipu.v1.{call}"), b"\n\x06_audit".into()).await;
        assert!(response.starts_with("nobody may"), "{call}: {response}");
    }
    assert!(
        cluster.kafka(Some("MARKED")).await.call(4, &MetadataRequest::default()).await.is_err()
    );
    let read = async || Some(cluster.quipu("--context a read _audit -o cloudevents").1);
    let audit = until("the audit", async || {
        read().await.filter(|text| text.contains("alter topic:_audit"))
    })
    .await;
    for expected in [
        ["audit.act", "user:ann", r#""topic:orders: delete","outcome":"ok""#],
        ["audit.act", "CN=owner", "add user ann"],
        ["audit.login", "user:bob", r#""token","outcome":"ok""#],
        ["audit.login", "127.0.0.1", r#""password of ann","outcome":"failed""#],
        ["audit.refusal", "user:ann", "describe topic:orders"],
    ] {
        assert!(
            audit.lines().any(|line| expected.iter().all(|part| line.contains(part))),
            "{expected:?}: {audit}"
        );
    }
    let client = cluster.client(cluster.tls().token(token.clone())).await;
    has_no_secret(&cluster, &format!("{shown}{audit}{client:?}"), token.expose()).await;
}

/// Asserts that no secret occurs in `shown`, the log, the metrics or the settings.
async fn has_no_secret(cluster: &Cluster, shown: &str, token: &str) {
    let address = &cluster.nodes[0].http;
    assert_eq!(http::get(address, "/metrics").await.unwrap().0, 400);
    let metrics = http::metrics_with(address, Some(&cluster.authority)).await.unwrap();
    let settings = cluster.quipud(0, "closed").arg("--print-config").output().unwrap();
    let all = format!("{shown}{metrics:?}{settings:?}{}", cluster.log());
    assert!(all.contains("tls-key") && all.contains("TRACE"));
    let key = fs::read_to_string(cluster.authority.files_of("node-1").1).unwrap();
    let header = Credentials::Password("ann".into(), PASSWORD.into()).to_header();
    for secret in [
        "MARKED",
        "77, 65, 82, 75",
        &token[24..],
        &header.expose()[6..],
        key.lines().nth(2).unwrap(),
    ] {
        assert_eq!(all.lines().find(|line| line.contains(secret)), None);
    }
}

#[tokio::test]
async fn a_revoked_user_is_out_on_every_node_while_the_leader_changes() {
    let (mut cluster, owner) = Cluster::start(3, "require", &[]).await;
    add_user(&owner, "ann", rules("ann", "describe cluster")).await;
    add_user(&owner, "bob", rules("bob", "describe cluster")).await;
    cluster.authority.issue("ann", &[], 1).unwrap();
    let (token, text) = owner.access().create_token("bob", Duration::from_hours(1)).await.unwrap();
    let (_, brief) = owner.access().create_token("bob", Duration::from_secs(1)).await.unwrap();
    let mut admins = Vec::new();
    for login in [
        cluster.tls().password("ann", PASSWORD),
        cluster.authority.login_of("ann"),
        cluster.tls().token(text),
    ] {
        for node in &cluster.nodes {
            let admin =
                until("a login", async || admin_with(&node.grpc, login.clone()).await.ok()).await;
            admins.push_mut(admin).inspect().await.unwrap();
        }
    }
    let plain = tokio::net::TcpStream::connect(&cluster.nodes[0].kafka).await.unwrap();
    let offered = kafka_caller::Connection::new(plain, "test")
        .call(1, &SaslHandshakeRequest::default())
        .await;
    assert!(
        offered
            .unwrap()
            .mechanisms
            .iter()
            .map(|mechanism| mechanism.as_str())
            .eq(["SCRAM-SHA-256", "SCRAM-SHA-512"])
    );

    let leader = owner.admin().describe_cluster().await.unwrap().metadata_leader.unwrap();
    cluster.nodes.swap(usize::try_from(leader - 1).unwrap(), 2);
    let mut connection = cluster.kafka(Some("ann")).await;
    connection.call(4, &MetadataRequest::default()).await.unwrap();
    let remove_users = vec!["ann".into()];
    let remove_tokens = vec![token.id];
    owner
        .access()
        .change(Changes { remove_users, remove_tokens, ..Changes::default() })
        .await
        .unwrap();
    cluster.nodes[2].process.kill();
    tokio::time::sleep(Duration::from_secs(5)).await;
    for admin in admins {
        assert!(admin.inspect().await.is_err());
    }
    assert!(connection.call(4, &MetadataRequest::default()).await.is_err());
    let log_in = async |login| admin_with(&cluster.nodes[0].grpc, login).await.ok();
    until("bob's password", async || log_in(cluster.tls().password("bob", PASSWORD)).await).await;
    assert!(log_in(cluster.tls().token(brief)).await.is_none());
}

#[tokio::test]
async fn subjects_connections_and_the_audits_retention_follow_their_settings() {
    let variables = [
        ("QUIPUD_TLS_USER_SUBJECT", "CN=app-(.+)"),
        ("QUIPUD_MAX_CONNECTIONS_PER_ADDRESS", "16"),
        ("QUIPUD_AUDIT_RETENTION_DAYS", "2"),
    ];
    let (cluster, owner) = Cluster::start(1, "closed", &variables).await;
    let audit =
        until("the audit", async || owner.admin().describe_topic("_audit").await.ok()).await;
    assert_eq!(audit.configs["retention.ms"], "172800000");
    add_user(&owner, "ann", Vec::new()).await;
    let mut let_in = Vec::new();
    for (name, expected) in [("ann", 0..1), ("app-ann", 1..16)] {
        cluster.authority.issue(name, &[], 1).unwrap();
        for _ in 0..expected.end {
            let_in
                .extend(admin_with(&cluster.nodes[0].grpc, cluster.authority.login_of(name)).await);
        }
        assert!(expected.contains(&let_in.len()), "{name}: {}", let_in.len());
    }
    let mut other = cluster.quipud(0, "closed");
    other.env("QUIPUD_TLS_NODE_SUBJECT", "O=shop");
    let Cluster { nodes, folder: _kept, .. } = cluster;
    drop(nodes);
    assert!(format!("{:?}", other.output()).contains("lacks O=shop"));
}
