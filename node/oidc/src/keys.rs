//! An issuer's public keys (RFC 7517), and the signatures that they verify (RFC 7518).
//!
//! A key's type and `alg` decide which algorithms it takes. So a token can't choose `none`, or have
//! a public key used as the secret of an HMAC.

use ring::signature::{self as ring_signature, RsaPublicKeyComponents, UnparsedPublicKey};
use serde::Deserialize;
use serde_json::Value;

use crate::token::{Token, decode};
use crate::{TokenError, quoted, refused};
use node_runtime::limits;

const ALGORITHMS: [&str; 10] =
    ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA", "Ed25519"];

const RSA_BYTES_MIN: usize = 256;

/// The signing keys of one issuer.
#[derive(Default)]
pub(crate) struct KeySet(Vec<Key>);

/// Why no key verifies a token.
pub(crate) enum Mismatch {
    UnknownKey,
    OtherAlgorithm,
    ShortKey,
    WrongSignature,
}

#[derive(Deserialize)]
struct Key {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

impl KeySet {
    /// Leaves out keys for encryption, and those of other types.
    pub(crate) fn parse(json: &Value) -> Result<KeySet, String> {
        let listed = json["keys"].as_array().ok_or("its answer is no key set")?;
        let keys = listed.iter().filter_map(|key| Key::deserialize(key).ok()).filter(|key| {
            key.usage.as_ref().is_none_or(|usage| usage == "sig")
                && ["RSA", "EC", "OKP"].contains(&key.kty.as_str())
        });
        let keys = Vec::from_iter(keys);
        if keys.len() > limits::ISSUER_KEYS_MAX {
            return Err(format!("it has more than {} keys", limits::ISSUER_KEYS_MAX));
        }
        Ok(KeySet(keys))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Tries the keys with the token's `kid`, or all if it has none.
    pub(crate) fn verify(&self, token: &Token<'_>) -> Result<(), Mismatch> {
        let mut mismatch = Mismatch::UnknownKey;
        let kid = &token.header.kid;
        for key in self.0.iter().filter(|key| kid.is_none() || key.kid == *kid) {
            match key.verifies(token) {
                Some(true) => return Ok(()),
                Some(false) if key.is_short() => mismatch = Mismatch::ShortKey,
                Some(false) => mismatch = Mismatch::WrongSignature,
                None if matches!(mismatch, Mismatch::UnknownKey) => {
                    mismatch = Mismatch::OtherAlgorithm;
                }
                None => {}
            }
        }
        Err(mismatch)
    }
}

impl Key {
    fn is_short(&self) -> bool {
        self.n.as_deref().and_then(decode).is_some_and(|modulus| modulus.len() < RSA_BYTES_MIN)
    }

    /// Returns `None` if the token's algorithm is not one of this key.
    fn verifies(&self, token: &Token<'_>) -> Option<bool> {
        let algorithm = token.header.alg.as_str();
        if self.alg.as_ref().is_some_and(|own| own != algorithm) {
            return None;
        }
        let (message, signature) = (token.signed.as_bytes(), &token.signature);
        let part = |part: &Option<String>| decode(part.as_ref()?);
        let rsa = |parameters| {
            // Some issuers keep the sign byte of a big integer, which ring refuses.
            let number = |it| Some(Vec::from_iter(part(it)?.into_iter().skip_while(|it| *it == 0)));
            let key = RsaPublicKeyComponents { n: number(&self.n)?, e: number(&self.e)? };
            Some(key.verify(parameters, message, signature).is_ok())
        };
        let curve = |parameters| {
            let uncompressed = [vec![4], part(&self.x)?, part(&self.y)?].concat();
            Some(
                UnparsedPublicKey::new(parameters, uncompressed).verify(message, signature).is_ok(),
            )
        };
        match (self.kty.as_str(), self.crv.as_deref(), algorithm) {
            ("RSA", _, "RS256") => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA256),
            ("RSA", _, "RS384") => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA384),
            ("RSA", _, "RS512") => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA512),
            ("RSA", _, "PS256") => rsa(&ring_signature::RSA_PSS_2048_8192_SHA256),
            ("RSA", _, "PS384") => rsa(&ring_signature::RSA_PSS_2048_8192_SHA384),
            ("RSA", _, "PS512") => rsa(&ring_signature::RSA_PSS_2048_8192_SHA512),
            ("EC", Some("P-256"), "ES256") => curve(&ring_signature::ECDSA_P256_SHA256_FIXED),
            ("EC", Some("P-384"), "ES384") => curve(&ring_signature::ECDSA_P384_SHA384_FIXED),
            ("OKP", Some("Ed25519"), "EdDSA" | "Ed25519") => {
                let key = UnparsedPublicKey::new(&ring_signature::ED25519, part(&self.x)?);
                Some(key.verify(message, signature).is_ok())
            }
            _ => None,
        }
    }
}

impl Mismatch {
    pub(crate) fn error(&self, token: &Token<'_>) -> TokenError {
        let key = quoted(token.header.kid.as_deref().unwrap_or_default());
        refused(match self {
            Self::UnknownKey => format!("its issuer has no key {key}"),
            Self::OtherAlgorithm => {
                format!("it is signed by {}, which is no algorithm of its key", token.header.alg)
            }
            Self::ShortKey => format!("its key has fewer than {} bits", RSA_BYTES_MIN * 8),
            Self::WrongSignature => "its signature is wrong".to_owned(),
        })
    }
}

/// Refuses a token that no key could verify.
pub(crate) fn check_header(token: &Token<'_>) -> Result<(), TokenError> {
    let algorithm = token.header.alg.as_str();
    if algorithm.eq_ignore_ascii_case("none") || token.signature.is_empty() {
        Err(refused("it is unsigned"))
    } else if !ALGORITHMS.contains(&algorithm) {
        let (algorithm, known) = (quoted(algorithm), ALGORITHMS.join(", "));
        Err(refused(format!("it is signed by {algorithm}, and the algorithms are {known}")))
    } else if token.header.crit.is_some() {
        Err(refused("it has critical extensions, which are not supported"))
    } else {
        Ok(())
    }
}
