//! Any two lines as a SCRAM client's first and last message.
//!
//! A made-up proof never passes. One made with the password does, and only in its own exchange.
#![no_main]

#[expect(dead_code, reason = "only `Secret` is needed")]
#[path = "../../../lib/tls/src/credentials.rs"]
mod credentials;
#[expect(dead_code, reason = "salting a password parses nothing")]
#[path = "../../../lib/tls/src/scram.rs"]
mod scram;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use credentials::Secret;
use scram::{Exchange, Hash, Stored};

const SALTED: &[u8] = b"stands for a salted password";

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut lines = input.splitn(2, |byte| *byte == b'\n');
    let (first, last) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    log_in(if first.len() % 2 == 0 { Hash::Sha256 } else { Hash::Sha512 }, first, last);
});

fn log_in(hash: Hash, first: &[u8], made_up: &[u8]) {
    let Some(mut exchange) = Exchange::begin(first) else { return };
    let keys = hash.keys(SALTED);
    let stored = Stored { hash, salt: b"salt", iterations: 1, keys: &keys };
    let challenge = exchange.challenge(stored, "server");
    assert_eq!(exchange.finish(stored, made_up), None);

    // The client's side of RFC 5802.
    let text = str::from_utf8(first).expect("it was accepted");
    let bare = text.splitn(3, ',').nth(2).expect("it was accepted");
    let header = STANDARD.encode(&text[..text.len() - bare.len()]);
    let nonce = bare.split(',').nth(1).expect("it was accepted");
    let signed = format!("c={header},{nonce}server");
    let auth_message = format!("{bare},{challenge},{signed}").into_bytes();
    let (stored_key, server_key) = keys.split_at(hash.output_bytes());
    let signature = hash.sign(stored_key, &auth_message);
    let pairs = hash.sign(SALTED, b"Client Key").into_iter().zip(signature);
    let proof = Vec::from_iter(pairs.map(|(key, signature)| key ^ signature));
    let last = |proof: &[u8]| format!("{signed},p={}", STANDARD.encode(proof)).into_bytes();
    let answer = format!("v={}", STANDARD.encode(hash.sign(server_key, &auth_message)));
    assert_eq!(exchange.finish(stored, &last(&proof)), Some(answer));

    // The right proof with another end: shorter, longer, or as long.
    let kept = made_up.first().map_or(0, |byte| usize::from(*byte).min(proof.len()));
    let changed = [&proof[..kept], made_up.get(1..).unwrap_or_default()].concat();
    assert_eq!(exchange.finish(stored, &last(&changed)).is_some(), changed == proof);

    let mut replayed = Exchange::begin(first).expect("it was accepted");
    replayed.challenge(stored, "another");
    assert_eq!(replayed.finish(stored, &last(&proof)), None);
}
