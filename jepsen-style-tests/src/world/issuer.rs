//! The simulated OpenID Connect issuer: it takes a new key every few seconds, and often fails.
//!
//! All that it does follows from the simulated time, so it needs no host and no state.

use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use node::config::IssuerConfig;
use node::env::Socket;
use quipu_client::Secret;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

/// The beginning of its users' names.
pub const NAME: &str = "acme";
/// On loopback, because nodes fetch keys from elsewhere only with TLS.
pub(super) const ADDRESS: &str = "localhost:8080";

const URL: &str = "https://login.example";
const AUDIENCE: &str = "quipu";
const KEY_SECONDS: u64 = 4;
/// It publishes the keys of this many periods, which outlast every user.
const PUBLISHED_KEYS: u64 = 50;
/// Longer than any step of a clock.
const TOKEN_LIFETIME: Duration = Duration::from_hours(24 * 365);

/// Which key signs a token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Signer {
    Issuer,
    /// A key that the issuer never publishes, under the id of its current one.
    Forger,
}

pub fn token(user: &str, group: &str, signer: Signer) -> Secret {
    let exp = (super::clock::EPOCH + TOKEN_LIFETIME).as_secs();
    let claims = json!({ "iss": URL, "aud": AUDIENCE, "sub": user, "groups": group, "exp": exp });
    let header = json!({ "alg": "EdDSA", "kid": current_key().to_string() });
    let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    let key = pair(if signer == Signer::Issuer { current_key() } else { u64::MAX });
    format!("{signed}.{}", BASE64.encode(key.sign(signed.as_bytes()))).into()
}

pub(super) fn config() -> IssuerConfig {
    IssuerConfig {
        name: NAME.to_owned(),
        url: URL.to_owned(),
        audience: AUDIENCE.to_owned(),
        keys_url: Some(format!("http://{ADDRESS}")),
        ..IssuerConfig::default()
    }
}

/// Answers one request, with the keys from when it arrived.
pub(super) fn connect() -> io::Result<Socket> {
    // A hash, because a period could match that of the nodes' retries.
    let delay = match xxh3_64(&now().as_micros().to_le_bytes()) % 16 {
        0..3 => return Err(io::ErrorKind::ConnectionRefused.into()),
        3 => Duration::from_secs(15),
        4..8 => Duration::from_millis(1_500),
        _ => Duration::from_millis(20),
    };
    let keys = (0..=current_key()).rev().zip(0..PUBLISHED_KEYS).map(|(number, _)| {
        let x = BASE64.encode(pair(number).public_key());
        json!({ "kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": x })
    });
    let answer = format!("HTTP/1.0 200 OK\r\n\r\n{}", json!({ "keys": Vec::from_iter(keys) }));
    let (client, server) = tokio::io::duplex(1 << 16);
    tokio::spawn(async move {
        let mut server = BufReader::new(server);
        while server.read_line(&mut String::new()).await.is_ok_and(|length| length > 2) {}
        sleep(delay).await;
        drop(server.write_all(answer.as_bytes()).await);
    });
    Ok(Socket::new(client))
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

fn current_key() -> u64 {
    now().as_secs() / KEY_SECONDS
}

fn pair(number: u64) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&number.to_le_bytes().repeat(4)).expect("32 bytes")
}
