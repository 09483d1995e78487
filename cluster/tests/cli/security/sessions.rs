//! Tests SASL logins, and changes of passwords and rules through Kafka's admin APIs.

use std::time::Duration;

use kafka_caller::Connection;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::*;
use quipu_client::Client;
use quipu_client::access::{Changes, Rule, allow};
use quipu_secure::Stream;
use quipu_secure::scram::Hash;

use super::nodes::{Cluster, PASSWORD, add_user, rules};

type KafkaConnection = Connection<Box<dyn Stream>>;

async fn authenticate(
    connection: &mut KafkaConnection,
    message: String,
) -> SaslAuthenticateResponse {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    connection.call(2, &request).await.unwrap()
}

async fn choose(connection: &mut KafkaConnection, mechanism: &'static str) -> i16 {
    let request = SaslHandshakeRequest::default().with_mechanism(mechanism.into());
    connection.call(1, &request).await.unwrap().error_code
}

pub(crate) async fn bearer(
    connection: &mut KafkaConnection,
    acts_as: &str,
    token: &str,
) -> SaslAuthenticateResponse {
    assert_eq!(choose(connection, "OAUTHBEARER").await, 0);
    authenticate(connection, format!("n,{acts_as},\x01auth=Bearer {token}\x01\x01")).await
}

async fn is_served(connection: &mut KafkaConnection) -> bool {
    connection.call(4, &MetadataRequest::default()).await.is_ok()
}

#[tokio::test]
async fn kafka_clients_log_in_and_change_access_as_on_kafka() {
    let (cluster, owner) = Cluster::start(1, "closed", &[]).await;
    add_user(&owner, "ann", rules("ann", "alter cluster")).await;
    add_user(&owner, "bob", Vec::new()).await;
    Box::pin(a_session_goes_on_with_a_new_token(&cluster, &owner)).await;
    Box::pin(a_changed_password_ends_for_every_mechanism(&cluster)).await;
    Box::pin(a_rule_that_never_applies_is_refused_or_named(&owner)).await;
}

async fn a_session_goes_on_with_a_new_token(cluster: &Cluster, owner: &Client) {
    let failed = ResponseError::SaslAuthenticationFailed.code();
    let token = async |user, hours| {
        owner.access().create_token(user, Duration::from_hours(hours)).await.unwrap()
    };
    let first = token("ann", 1).await;
    let second = token("ann", 2).await;
    let other = token("bob", 1).await;
    let mut connection = cluster.kafka(None).await;
    let lifetime_ms = bearer(&mut connection, "", first.1.expose()).await.session_lifetime_ms;
    assert!((3_000_000..=3_600_000).contains(&lifetime_ms), "{lifetime_ms}");
    assert_eq!(choose(&mut connection, "PLAIN").await, ResponseError::IllegalSaslState.code());
    assert!(
        bearer(&mut connection, "a=ann", second.1.expose()).await.session_lifetime_ms > 3_600_000
    );
    let remove_tokens = vec![first.0.id];
    owner.access().change(Changes { remove_tokens, ..Changes::default() }).await.unwrap();
    assert!(is_served(&mut connection).await);
    assert_eq!(bearer(&mut connection, "", other.1.expose()).await.error_code, failed);
    assert!(!is_served(&mut connection).await);

    let mut connection = cluster.kafka(None).await;
    assert_eq!(bearer(&mut connection, "a=ann", other.1.expose()).await.error_code, failed);
    assert!(!is_served(&mut connection).await);

    let mut connection = cluster.kafka(None).await;
    let challenge = bearer(&mut connection, "", first.1.expose()).await;
    assert_eq!(challenge.error_code, 0);
    assert_eq!(challenge.auth_bytes, r#"{"status":"invalid_token"}"#);
    assert_eq!(authenticate(&mut connection, "\x01".to_owned()).await.error_code, failed);
    assert!(!is_served(&mut connection).await);
}

async fn a_changed_password_ends_for_every_mechanism(cluster: &Cluster) {
    let logs_in = async |password: &str| {
        let mut connection = cluster.kafka(None).await;
        choose(&mut connection, "PLAIN").await;
        authenticate(&mut connection, format!("\0bob\0{password}")).await.error_code == 0
    };
    assert!(logs_in(PASSWORD).await && logs_in(&format!("{PASSWORD}\n")).await);
    let mut admin = cluster.kafka(Some("ann")).await;
    for (mechanism, hash, count) in [(2, Hash::Sha512, 1), (1, Hash::Sha256, 2)] {
        let new = ScramCredentialUpsertion::default()
            .with_name("bob".into())
            .with_mechanism(mechanism)
            .with_iterations(4_096)
            .with_salt("salt".into())
            .with_salted_password(hash.salted(&"another".into(), b"salt", 4_096).into());
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![new]);
        assert_eq!(admin.call(0, &request).await.unwrap().results[0].error_code, 0);
        assert!(logs_in("another").await && !logs_in(PASSWORD).await);
        let all = admin.call(0, &DescribeUserScramCredentialsRequest::default()).await.unwrap();
        assert_eq!(all.results[1].credential_infos.len(), count);
    }
}

async fn a_rule_that_never_applies_is_refused_or_named(owner: &Client) {
    let deny = async |user| {
        let add_rules = vec![Rule { deny: true, ..allow(user, "read", "topic:orders") }];
        owner.access().change(Changes { add_rules, ..Changes::default() }).await
    };
    let error = deny("CN=app,O=Acme").await.unwrap_err().to_string();
    assert!(error.contains("tls-user-subject"), "{error}");
    add_user(owner, "CN=app,O=Acme", Vec::new()).await;
    deny("CN=app,O=Acme").await.unwrap();
    deny("bbo").await.unwrap();
    let findings = format!("{:?}", owner.admin().cluster_health().await.unwrap().findings);
    assert!(findings.contains("1 of the permissions never apply: `deny bbo read"), "{findings}");
}
