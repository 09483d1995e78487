//! SCRAM (RFC 5802, RFC 7677), the server's side, without channel binding.
//!
//! As in Kafka, a password counts as its UTF-8 bytes, without SASLprep.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq as _;

use crate::Secret;

/// The hash function of the SCRAM mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hash {
    Sha256,
    Sha512,
}

/// The stored form of a password. It suffices to verify a proof, but not to create one.
#[derive(Clone, Copy)]
pub struct Stored<'a> {
    /// The hash function of the SCRAM mechanism.
    pub hash: Hash,
    /// Random, and not secret.
    pub salt: &'a [u8],
    /// The PBKDF2 iteration count.
    pub iterations: u32,
    /// The stored key, then the server key.
    pub keys: &'a [u8],
}

/// One login, from the client's first message on.
pub struct Exchange {
    /// The user name that the client claims.
    pub user: String,
    header: String,
    client_nonce: String,
    nonce: String,
    /// The messages so far, which both sides sign.
    transcript: String,
}

impl Hash {
    /// The salted password.
    #[must_use]
    pub fn salted(self, password: &Secret, salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            Hash::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Hash::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = vec![0; self.output_bytes()];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(algorithm, iterations, salt, password.expose().as_bytes(), &mut salted);
        salted
    }

    /// [`Stored::keys`] of a salted password.
    #[must_use]
    pub fn keys(self, salted: &[u8]) -> Vec<u8> {
        [self.digest(&self.sign(salted, b"Client Key")), self.sign(salted, b"Server Key")].concat()
    }

    /// HMAC.
    #[must_use]
    pub fn sign(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.hmac(), key), message).as_ref().to_vec()
    }

    /// The size of a salted password, and of each key.
    #[must_use]
    pub fn output_bytes(self) -> usize {
        self.hmac().digest_algorithm().output_len()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.hmac().digest_algorithm(), bytes).as_ref().to_vec()
    }

    fn hmac(self) -> hmac::Algorithm {
        match self {
            Hash::Sha256 => hmac::HMAC_SHA256,
            Hash::Sha512 => hmac::HMAC_SHA512,
        }
    }
}

impl Stored<'_> {
    /// Whether this was derived from `password`. The check deliberately takes some milliseconds.
    #[must_use]
    pub fn is_of(&self, password: &Secret) -> bool {
        let salted = self.hash.salted(password, self.salt, self.iterations);
        self.hash.keys(&salted).ct_eq(self.keys).into()
    }
}

impl Exchange {
    /// Parses the client's first message. `None` if it is malformed or needs an unsupported
    /// feature.
    #[must_use]
    pub fn begin(message: &[u8]) -> Option<Exchange> {
        let message = str::from_utf8(message).ok()?;
        let (acts_as, bare) =
            message.strip_prefix(['n', 'y'])?.strip_prefix(',')?.split_once(',')?;
        let mut parts = bare.split(',');
        let user = parts.next()?.strip_prefix("n=")?;
        let nonce = parts.next()?.strip_prefix("r=")?;
        (acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(user)).then(|| Exchange {
            user: user.replace("=2C", ",").replace("=3D", "="),
            header: STANDARD.encode(&message[..message.len() - bare.len()]),
            client_nonce: nonce.to_owned(),
            nonce: String::new(),
            transcript: bare.to_owned(),
        })
    }

    /// The server's first message. `nonce` is random text without a comma.
    pub fn challenge(&mut self, stored: Stored<'_>, nonce: &str) -> String {
        self.nonce = format!("{}{nonce}", self.client_nonce);
        let salt = STANDARD.encode(stored.salt);
        let message = format!("r={},s={salt},i={}", self.nonce, stored.iterations);
        self.transcript = format!("{},{message}", self.transcript);
        message
    }

    /// Returns the server's final message, if the client's final message proves the password.
    #[must_use]
    pub fn finish(&self, stored: Stored<'_>, message: &[u8]) -> Option<String> {
        let (signed, proof) = str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let mut parts = signed.split(',');
        let header = parts.next()?.strip_prefix("c=")?;
        let nonce = parts.next()?.strip_prefix("r=")?;
        // librdkafka before 2.6.1 sends its own nonce twice.
        let before = nonce.strip_suffix(&self.nonce)?;
        let hash = stored.hash;
        let proof = STANDARD.decode(proof).ok()?;
        let is_ours = header == self.header && ["", &self.client_nonce].contains(&before);
        let (stored_key, server_key) = stored.keys.split_at_checked(hash.output_bytes())?;
        let transcript = format!("{},{signed}", self.transcript);
        let signature = hash.sign(stored_key, transcript.as_bytes());
        let client_key = Vec::from_iter(proof.iter().zip(&signature).map(|(a, b)| a ^ b));
        let is_proved =
            proof.len() == signature.len() && hash.digest(&client_key).ct_eq(stored_key).into();
        (is_ours && is_proved)
            .then(|| format!("v={}", STANDARD.encode(hash.sign(server_key, transcript.as_bytes()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exchange is the example of RFC 7677, section 3.
    #[test]
    fn the_right_proof_passes_and_none_that_differs_in_a_bit() {
        let hash = Hash::Sha256;
        let iterations = 4096;
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let keys = hash.keys(&hash.salted(&"pencil".into(), &salt, iterations));
        let stored = Stored { hash, salt: &salt, iterations, keys: &keys };
        assert!(stored.is_of(&"pencil".into()) && !stored.is_of(&"pen".into()));
        let mut exchange = Exchange::begin(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
        exchange.challenge(stored, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0");
        let proof = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        let last = format!("c=biws,r={},p={proof}", exchange.nonce).into_bytes();
        let answer = exchange.finish(stored, &last).unwrap();
        assert_eq!(answer, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        for bit in 0..8 * last.len() {
            let mut changed = last.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(exchange.finish(stored, &changed), None, "{bit}");
        }
        assert!(Exchange::begin(b"n,a=admin,n=user,r=1").is_none());
    }
}
