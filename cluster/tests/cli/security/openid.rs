//! Tests the tokens of an issuer on each protocol, their renewal, and the logins of each listener.
//! `client/scenes/test_openid.py` has a real issuer, and other people's clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kafka_caller::Connection;
use kafka_protocol::messages::{MetadataRequest, SaslHandshakeRequest};
use quipu_client::access::{Changes, Rule};
use quipu_client::{
    AppendOptions, AppendRecord, Client, ClientConfig, ErrorCode, NewTopic, Position,
    ProduceRecord, ProducerConfig, Secret, TokenSource,
};
use quipu_secure::Credentials;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::nodes::{Cluster, PASSWORD, add_user, rules, until};
use super::sessions::bearer;

const URL: &str = "https://acme.example";

fn pair() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap()
}

fn token(user: &str, groups: &[String], seconds: f64) -> Secret {
    let exp = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64() + seconds;
    let claims = json!({ "iss": URL, "aud": "quipu", "sub": user, "groups": groups, "exp": exp });
    let signed = [json!({ "alg": "EdDSA" }), claims].map(|it| BASE64.encode(it.to_string()));
    let signed = signed.join(".");
    format!("{signed}.{}", BASE64.encode(pair().sign(signed.as_bytes()))).into()
}

/// Serves the key set, and returns the file of `oidc-issuers`.
async fn issuer() -> tempfile::NamedTempFile {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let keys = format!("keys-url = 'http://{}'", listener.local_addr().unwrap());
    let key = json!({ "kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(pair().public_key()) });
    let answer = format!("HTTP/1.0 200 OK\r\n\r\n{}", json!({ "keys": [key] }));
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let mut socket = BufReader::new(socket);
            while socket.read_line(&mut String::new()).await.is_ok_and(|length| length > 2) {}
            drop(socket.write_all(answer.as_bytes()).await);
        }
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    let table = format!("[acme]\nurl = '{URL}'\naudience = 'quipu'\nleeway-seconds = 0\n{keys}");
    std::fs::write(&file, table).unwrap();
    file
}

async fn start(count: u16, logins: &[(&'static str, &'static str)]) -> (Cluster, Client) {
    let file = issuer().await;
    let path = file.path().to_str().unwrap().to_owned().leak();
    let variables = [logins, &[("QUIPUD_OIDC_ISSUERS", &*path)]].concat();
    let (cluster, owner) = Cluster::start(count, "require", &variables).await;
    let add_rules = rules("group:acme:shop", "write topic:orders, read topic:orders");
    owner.access().change(Changes { add_rules, ..Changes::default() }).await.unwrap();
    (cluster, owner)
}

async fn append(client: &Client, partition: u32) -> Result<(), quipu_client::AppendError> {
    let records = vec![AppendRecord::new("placed")];
    client.append("orders", partition, records, AppendOptions::default()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_has_the_permissions_of_its_groups_on_every_protocol() {
    let (cluster, owner) = start(3, &[]).await;
    owner.admin().create_topic(NewTopic::new("wages", 1)).await.unwrap();
    add_user(&owner, "ann", rules("ann", "all cluster, all topic:*")).await;
    // As large as a token can be.
    let mut groups = Vec::from_iter((0..450).map(|number| format!("{number:036}")));
    groups.push("shop".to_owned());
    let ann = token("ann", &groups, 3_600.0);

    let client = cluster.client(cluster.tls().token(ann.clone())).await;
    append(&client, 0).await.unwrap();
    assert!(client.admin().describe_topic("wages").await.is_err(), "she is not the local ann");
    append(&cluster.client(cluster.tls().password("any", ann.clone())).await, 0).await.unwrap();

    let login = Credentials::Token(ann.clone());
    // Other nodes lead some of these keys' partitions.
    for key in 0..9 {
        let call = format!("POST /v1/topics/orders/keys/{key}/events");
        let (status, body) = cluster.http(Some(&login), &call, "{}").await;
        assert!(status < 300, "{status} {body}");
    }
    let own: Value = cluster.http(Some(&login), "GET /v1/login", "").await.1.parse().unwrap();
    assert_eq!(
        (&own["user"], &own["groups"][450]),
        (&"acme:ann".into(), &"group:acme:shop".into())
    );

    let mut kafka = cluster.kafka(None).await;
    let lifetime_ms = bearer(&mut kafka, "", ann.expose()).await.session_lifetime_ms;
    assert!((3_000_000..=3_600_000).contains(&lifetime_ms), "{lifetime_ms}");
    let topics = kafka.call(4, &MetadataRequest::default().with_topics(None)).await.unwrap().topics;
    assert_eq!(topics.len(), 1);

    let add_rules = vec![Rule { deny: true, ..rules("acm:ann", "all cluster").remove(0) }];
    owner.access().change(Changes { add_rules, ..Changes::default() }).await.unwrap_err();
    let denial = Rule { deny: true, ..rules("acme:*", "write topic:orders").remove(0) };
    let add_rules = [vec![denial], rules("other:bob", "read topic:orders")].concat();
    owner.access().change(Changes { add_rules, ..Changes::default() }).await.unwrap();
    let denied = append(&client, 0).await.unwrap_err().to_string();
    assert!(denied.contains("user:acme:ann may not write"), "{denied}");
    let set_users =
        vec![quipu_client::access::NewUser { name: "acme:ann".into(), ..<_>::default() }];
    owner.access().change(Changes { set_users, ..Changes::default() }).await.unwrap_err();

    let expired = Credentials::Token(token("bob", &[], -5.0));
    let (status, body) = cluster.http(Some(&expired), "GET /v1/topics", "").await;
    assert!(status == 401 && body.contains("it expired"), "{body}");
    let login = "--tls-authority tls/authority.pem --tls-certificate tls/owner.pem";
    let health = cluster.quipu(&format!("cluster health {login}")).1;
    assert!(health.contains("oidc-issuers has no issuer other"), "{health}");
    let log = cluster.log();
    assert!(log.contains("oidc of acme:bob: the token is refused") && !log.contains(ann.expose()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_and_single_calls_outlast_their_tokens() {
    let (cluster, owner) = start(1, &[]).await;
    let issued = Arc::new(AtomicU32::new(0));
    let count = issued.clone();
    let source = TokenSource::new(move || {
        count.fetch_add(1, Ordering::Relaxed);
        std::future::ready(Ok::<_, String>(token("app", &["shop".to_owned()], 3.0)))
    });
    let client = cluster.client(cluster.tls().token_source(source)).await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let mut rounds = 0;
    while issued.load(Ordering::Relaxed) < 6 {
        producer
            .send(ProduceRecord { partition: Some(0), ..ProduceRecord::new("orders", "a") })
            .await
            .await
            .unwrap();
        append(&client, 0).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        rounds += 1;
    }
    assert_eq!(
        owner.list_offsets("orders", 0, Position::Latest).await.unwrap().high_watermark,
        2 * rounds
    );

    let ended = TokenSource::new(async || Ok::<_, String>(token("app", &[], -1.0)));
    let login = cluster.tls().token_source(ended);
    let refused = Client::connect_with(ClientConfig::new(cluster.addresses()), login).await;
    assert!(refused.unwrap_err().to_string().contains("it expired"));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_listener_takes_only_its_own_logins() {
    let logins = [
        ("QUIPUD_LOGINS", "token"),
        ("QUIPUD_KAFKA_LOGINS", "anonymous+oidc"),
        ("QUIPUD_API_LOGINS", "oidc"),
    ];
    let (cluster, owner) = start(3, &logins).await;
    add_user(&owner, "ann", rules("ann", "all topic:*")).await;
    cluster.authority.issue("ann", &[], 1).unwrap();
    let own_token = owner.access().create_token("ann", Duration::from_hours(1)).await.unwrap().1;
    let issued = token("ann", &["shop".to_owned()], 3_600.0);

    append(&cluster.client(cluster.tls().token(own_token.clone())).await, 0).await.unwrap();
    for (login, reason) in [
        (cluster.tls().password("ann", PASSWORD), "no login by password, only by token"),
        (cluster.tls().token(issued.clone()), "no login by oidc"),
        (cluster.tls().token("opaque"), "nor a JSON Web Token"),
        (cluster.authority.login_of("ann"), "CN=ann does not log in on this listener"),
    ] {
        let config = ClientConfig::new(cluster.addresses());
        let refused = Client::connect_with(config, login).await.unwrap_err();
        let quipu_client::ConnectError::Unreachable { tried } = &refused else {
            panic!("{refused}")
        };
        assert!(tried[0].1.is(ErrorCode::Unauthenticated), "{refused}");
        assert!(refused.to_string().contains(reason), "{refused}");
    }

    for (token, status) in [(issued, 200), (own_token, 401)] {
        let login = Credentials::Token(token);
        assert_eq!(cluster.http(Some(&login), "GET /v1/topics/orders", "").await.0, status);
    }
    // Not even a node's certificate logs in there.
    let mut socket = BufReader::new(cluster.socket_as(Some("owner"), &cluster.nodes[0].api).await);
    socket.write_all(b"GET /v1/topics HTTP/1.1\r\n\r\n").await.unwrap();
    socket.flush().await.unwrap();
    let mut line = String::new();
    socket.read_line(&mut line).await.unwrap();
    assert!(line.contains("401"), "{line}");

    let handshake = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
    let offered = cluster.kafka(None).await.call(1, &handshake).await.unwrap().mechanisms;
    assert_eq!(Vec::from_iter(offered.iter().map(|it| it.as_str())), ["PLAIN", "OAUTHBEARER"]);
    let visible_count = async || {
        let socket = TcpStream::connect(&cluster.nodes[0].kafka).await.unwrap();
        let all = MetadataRequest::default().with_topics(None);
        Some(Connection::new(socket, "test").call(4, &all).await.ok()?.topics.len())
    };
    assert_eq!(visible_count().await, None);
    assert!(cluster.log().contains("there is no user ANONYMOUS"));
    add_user(&owner, "ANONYMOUS", Vec::new()).await;
    assert_eq!(until("a plain client is served", visible_count).await, 0);
    add_user(&owner, "ANONYMOUS", rules("ANONYMOUS", "read topic:orders")).await;
    assert_eq!(visible_count().await, Some(1));
}
