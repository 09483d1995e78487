//! Checks tokens against an issuer in memory. The tests with Keycloak have RSA's algorithms.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _,
};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::{Identity, Issuers, Token, TokenError};
use node_runtime::config::{IssuerConfig, NodeConfig};
use node_runtime::env::{Listener, Network, Socket};
use node_runtime::limits;

const URL: &str = "http://localhost:8080/acme";
const NOW: u64 = 1_000_000;

/// Answers with its keys, or never if it has none.
#[derive(Default)]
struct FakeIssuer {
    keys: Mutex<Option<Value>>,
    fetch_count: AtomicU32,
}

struct FakeNetwork(Arc<FakeIssuer>);

impl Network for FakeNetwork {
    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Listener>> {
        unreachable!("a client does not listen")
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Socket>> {
        assert_eq!(address, "localhost:8080");
        let (issuer, (client, mut server)) = (self.0.clone(), tokio::io::duplex(1 << 16));
        tokio::spawn(async move {
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                request.push(char::from(server.read_u8().await.unwrap()));
            }
            let body = if request.starts_with("GET /keys ") {
                issuer.fetch_count.fetch_add(1, Ordering::Relaxed);
                issuer.keys.lock().clone().map(|keys| json!({ "keys": keys }))
            } else {
                Some(json!({ "issuer": URL, "jwks_uri": "http://localhost:8080/keys" }))
            };
            if let Some(body) = body.map(|body| body.to_string()) {
                let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
                drop(server.write_all((head + &body).as_bytes()).await);
            }
            drop(server.read_u8().await);
        });
        Box::pin(std::future::ready(Ok(Socket::new(client))))
    }
}

struct Node {
    issuer: Arc<FakeIssuer>,
    issuers: Arc<Issuers>,
    config: NodeConfig,
    _refresh: JoinSet<()>,
    folder: Arc<tempfile::TempDir>,
}

impl Node {
    fn start(keys: Value, change: impl FnOnce(&mut IssuerConfig)) -> Node {
        let folder = tempfile::tempdir().unwrap();
        let mut config = NodeConfig { data_dir: folder.path().into(), ..NodeConfig::default() };
        let (name, url, audience) = ("acme".into(), URL.into(), "quipu".into());
        config.security.issuers = vec![IssuerConfig { name, url, audience, ..Default::default() }];
        change(&mut config.security.issuers[0]);
        let issuer = FakeIssuer { keys: Mutex::new(Some(keys)), ..FakeIssuer::default() };
        Node::open(Arc::new(issuer), config, Arc::new(folder))
    }

    fn restart(self) -> Node {
        Node::open(self.issuer, self.config, self.folder)
    }

    fn open(issuer: Arc<FakeIssuer>, config: NodeConfig, folder: Arc<tempfile::TempDir>) -> Node {
        let network: Arc<dyn Network> = Arc::new(FakeNetwork(issuer.clone()));
        let (issuers, mut refresh) = (Arc::new(Issuers::new(&config, &network)), JoinSet::new());
        let refreshed = issuers.clone();
        refresh.spawn(async move { refreshed.refresh().await });
        Node { issuer, issuers, config, _refresh: refresh, folder }
    }

    async fn check(&self, text: &str) -> Result<Identity, TokenError> {
        let token = Token::parse(text).unwrap();
        self.issuers.of(&token)?.check(&token, NOW * 1_000).await
    }

    async fn refusal(&self, text: &str) -> String {
        match self.check(text).await {
            Err(TokenError::Refused(reason)) => reason,
            other => panic!("{other:?}"),
        }
    }
}

fn pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn key(kid: &str, seed: u8) -> Value {
    let x = BASE64.encode(pair(seed).public_key());
    json!({ "kty": "OKP", "crv": "Ed25519", "kid": kid, "x": x })
}

/// A valid token of `ann`, but for the claims in `changes`.
fn encoded(header: &Value, changes: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let mut claims = json!({ "iss": URL, "aud": "quipu", "sub": "ann", "exp": NOW + 20 });
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let signed = [header, &claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64.encode(sign(signed.as_bytes())))
}

fn token(kid: &str, seed: u8, changes: &Value) -> String {
    let header = json!({ "alg": "EdDSA", "kid": kid });
    encoded(&header, changes, |text| pair(seed).sign(text).as_ref().into())
}

#[tokio::test(start_paused = true)]
async fn a_token_names_its_user_and_groups_by_the_configured_claims() {
    let node = Node::start(json!([key("a", 1)]), |config| {
        config.groups_claim = "kubernetes.io.namespace".into();
    });
    let changes = json!({
        "aud": ["api", "quipu"],
        "sub": "system:serviceaccount:shop:app",
        "kubernetes.io": { "namespace": "shop" },
    });
    let expected = Identity {
        user: "acme:system:serviceaccount:shop:app".into(),
        groups: vec!["shop".into()],
        ends_ms: (NOW + 20) * 1_000,
    };
    assert_eq!(node.check(&token("a", 1, &changes)).await, Ok(expected));
}

#[tokio::test(start_paused = true)]
async fn a_wrong_claim_is_refused_with_its_reason() {
    let node = Node::start(json!([key("a", 1)]), |_| {});
    let many = Vec::from_iter((0..=limits::ISSUED_GROUPS_MAX).map(|number| number.to_string()));
    for (changes, reason) in [
        (json!({ "exp": NOW - 30 }), "it expired 30 s ago"),
        (json!({ "exp": -1e300 }), "it expired"),
        (json!({ "exp": "never" }), "no time of expiry"),
        (json!({ "nbf": NOW + 31 }), "valid only in 31 s"),
        (json!({ "aud": ["account", "quipu2"] }), "its audience is \"account quipu2\""),
        (json!({ "aud": null }), "its audience is \"\""),
        (json!({ "iss": format!("{URL}/") }), "oidc-issuers; a final / differs"),
        (json!({ "sub": "" }), "no claim sub"),
        (json!({ "sub": "*" }), "has a *"),
        (json!({ "sub": "a\nb" }), "control character"),
        (json!({ "groups": [{ "name": "ops" }] }), "no text or list of texts"),
        (json!({ "_claim_names": { "groups": "src1" } }), "left out the claim groups"),
        (json!({ "groups": many }), "over 1000 groups"),
        (json!({ "padding": "a".repeat(limits::ISSUED_TOKEN_BYTES_MAX) }), "it has over"),
    ] {
        let refusal = node.refusal(&token("a", 1, &changes)).await;
        assert!(refusal.contains(reason), "{reason}: {refusal}");
    }
    for changes in [json!({ "exp": NOW - 29 }), json!({ "nbf": NOW + 30 }), json!({ "exp": 1e300 })]
    {
        node.check(&token("a", 1, &changes)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_email_names_a_user_unless_it_is_unverified() {
    let node = Node::start(json!([key("a", 1)]), |config| config.user_claim = "email".into());
    let of = |flag: Value| token("a", 1, &json!({ "email": "a@b", "email_verified": flag }));
    assert_eq!(node.check(&of(true.into())).await.unwrap().user, "acme:a@b");
    assert_eq!(node.refusal(&of("false".into())).await, "its email is not verified");
}

#[tokio::test(start_paused = true)]
async fn the_key_decides_the_algorithm() {
    let (random, algorithm) = (SystemRandom::new(), &ECDSA_P256_SHA256_FIXED_SIGNING);
    let secret = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
    let curve = EcdsaKeyPair::from_pkcs8(algorithm, secret.as_ref(), &random).unwrap();
    let [x, y] = [1..33, 33..65].map(|part| BASE64.encode(&curve.public_key().as_ref()[part]));
    let mut for_encryption = key("e", 1);
    for_encryption["use"] = "enc".into();
    let short = json!({ "kty": "RSA", "kid": "r", "n": BASE64.encode([255; 128]), "e": "AQAB" });
    let ec = json!({ "kty": "EC", "crv": "P-256", "kid": "c", "x": x, "y": y });
    let node =
        Node::start(json!([key("a", 1), ec, short, for_encryption, { "kty": "new" }, 7]), |_| {});
    let signed = |header| {
        encoded(&header, &json!({}), |text| curve.sign(&random, text).unwrap().as_ref().into())
    };
    node.check(&signed(json!({ "alg": "ES256", "kid": "c" }))).await.unwrap();
    node.check(&signed(json!({ "alg": "ES256" }))).await.unwrap();
    for (text, reason) in [
        (encoded(&json!({ "alg": "ES256" }), &json!({}), |_| Vec::new()), "it is unsigned"),
        (signed(json!({ "alg": "nOne" })), "it is unsigned"),
        (signed(json!({ "alg": "HS256", "kid": "c" })), "signed by \"HS256\""),
        (signed(json!({ "alg": "ES256", "kid": "a" })), "no algorithm of its key"),
        (signed(json!({ "alg": "ES256", "crit": ["b64"] })), "critical extensions"),
        (signed(json!({ "alg": "RS256", "kid": "r" })), "fewer than 2048 bits"),
        (token("a", 2, &json!({})), "its signature is wrong"),
        (token("e", 1, &json!({})), "its issuer has no key \"e\""),
    ] {
        let refusal = node.refusal(&text).await;
        assert!(refusal.contains(reason), "{reason}: {refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_key_works_at_once_and_a_removed_one_ends() {
    let node = Node::start(json!([key("a", 1)]), |_| {});
    node.check(&token("a", 1, &json!({}))).await.unwrap();
    for (kid, seed) in [("b", 2), ("b", 3)] {
        *node.issuer.keys.lock() = Some(json!([key(kid, seed)]));
        node.check(&token(kid, seed, &json!({}))).await.unwrap();
    }
    *node.issuer.keys.lock() = Some(json!([]));
    sleep(limits::ISSUER_FETCHED_EVERY + 3 * limits::ISSUER_FETCH_PAUSE_MIN).await;
    assert!(node.refusal(&token("b", 3, &json!({}))).await.contains("no key"));
    assert!(node.issuers.all()[0].trouble().unwrap().contains("no signing key"));
}

#[tokio::test(start_paused = true)]
async fn forged_tokens_cause_at_most_one_fetch_a_second() {
    let node = Node::start(json!([key("a", 1)]), |_| {});
    let (begun_at, forged) = (Instant::now(), token("z", 9, &json!({})));
    for _ in 0..5 {
        join_all((0..100).map(|_| node.refusal(&forged))).await;
    }
    let count = u64::from(node.issuer.fetch_count.load(Ordering::Relaxed));
    assert!(count <= 1 + begun_at.elapsed().as_secs() && count <= 6, "{count}");
}

#[tokio::test(start_paused = true)]
async fn known_keys_outlast_the_issuer_and_a_restart() {
    let node = Node::start(json!([key("a", 1)]), |_| {});
    let (known, unknown) = (token("a", 1, &json!({})), token("b", 2, &json!({})));
    node.check(&known).await.unwrap();
    *node.issuer.keys.lock() = None;
    let node = node.restart();
    let begun_at = Instant::now();
    node.check(&known).await.unwrap();
    assert_eq!(begun_at.elapsed(), Duration::ZERO);
    assert!(matches!(node.check(&unknown).await, Err(TokenError::Unavailable(_))));
    sleep(limits::ISSUER_FETCH_WITHIN).await;
    assert!(node.issuers.all()[0].trouble().unwrap().contains("does not answer"));

    *node.issuer.keys.lock() = Some(json!([key("b", 2)]));
    sleep(limits::ISSUER_FETCH_WITHIN + limits::ISSUER_RETRIED_EVERY).await;
    assert_eq!(node.issuers.all()[0].trouble(), None);
    node.check(&unknown).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_issuer_with_another_name_for_itself_gives_no_keys() {
    let url = format!("{URL}/");
    let node = Node::start(json!([key("a", 1)]), |config| config.url.clone_from(&url));
    let error = node.check(&token("a", 1, &json!({ "iss": url }))).await.unwrap_err();
    assert!(error.to_string().contains("url must be exactly that"), "{error}");
}
