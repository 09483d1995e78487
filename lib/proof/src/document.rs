//! A signed tree head, with the proofs that refer to it. Its JSON is what users keep and check.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut as _, Bytes};
use quipu_batch::{Header, OffsetRecord, Record};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::tree::{is_extended, is_included};
use crate::{Hash, Salt, sha256};

/// Bytes that JSON has as base64.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Base64<T>(pub T);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proof {
    pub head: Head,
    pub event: Option<Inclusion>,
    pub extends: Option<Consistency>,
}

/// The cluster's statement that a partition's first `size` offsets have this root.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Head {
    pub topic: String,
    pub topic_id: String,
    pub partition: u32,
    pub size: u64,
    pub root: Base64<Hash>,
    pub time_ms: u64,
    pub public_key: Base64<Bytes>,
    pub signature: Base64<Bytes>,
}

/// An event, and the path from its leaf to the head's root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inclusion {
    pub offset: u64,
    pub timestamp_ms: i64,
    pub key: Option<Base64<Bytes>>,
    pub value: Option<Base64<Bytes>>,
    pub headers: Vec<(Base64<Bytes>, Option<Base64<Bytes>>)>,
    pub salt: Base64<Salt>,
    pub path: Vec<Base64<Hash>>,
}

/// The path from an earlier head of this `size` to the head's root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Consistency {
    pub size: u64,
    pub path: Vec<Base64<Hash>>,
}

/// Why a proof does not hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    #[error("the signature of the head of size {size} is wrong")]
    Signature { size: u64 },
    #[error("the event at offset {offset} is not the one that the head covers")]
    NotIncluded { offset: u64 },
    #[error("the heads are of different partitions or topics, or signed by different keys")]
    OtherLog,
    #[error("the proof has no path from a head of size {size}; get it with that head")]
    NoPath { size: u64 },
    #[error("the head does not extend the earlier one: offsets below {size} have changed")]
    NotExtended { size: u64 },
}

/// The hash of a record's leaf. It does not depend on batches or compression.
#[must_use]
pub fn leaf(salt: &Salt, OffsetRecord { offset, record }: &OffsetRecord) -> Hash {
    let mut fields = Vec::new();
    fields.put_u64(*offset);
    fields.put_i64(record.timestamp_ms);
    let headers = record.headers.iter().flat_map(|it| [Some(&it.name), it.value.as_ref()]);
    for field in [record.key.as_ref(), record.value.as_ref()].into_iter().chain(headers) {
        fields.put_i64(field.and_then(|field| i64::try_from(field.len()).ok()).unwrap_or(-1));
        fields.put_slice(field.map_or(&[], |field| field));
    }
    sha256(&[&[0], salt, &fields])
}

impl Proof {
    /// Checks the signature, the event if there is one, and that the head extends `earlier`.
    ///
    /// # Errors
    /// The first part that does not hold.
    pub fn check(&self, earlier: Option<&Head>) -> Result<(), ProofError> {
        let hashes = |path: &[Base64<Hash>]| Vec::from_iter(path.iter().map(|hash| hash.0));
        let tree = self.head.signed_tree()?;
        if let Some(event) = &self.event {
            let leaf = leaf(&event.salt.0, &event.record());
            if !is_included(event.offset, leaf, &hashes(&event.path), tree) {
                return Err(ProofError::NotIncluded { offset: event.offset });
            }
        }
        let Some(earlier) = earlier else { return Ok(()) };
        let earlier_tree @ (size, _) = earlier.signed_tree()?;
        let log = |head: &Head| (head.topic_id.clone(), head.partition, head.public_key.clone());
        if log(earlier) != log(&self.head) {
            return Err(ProofError::OtherLog);
        }
        let path = match &self.extends {
            Some(extends) if extends.size == size => hashes(&extends.path),
            _ if size == self.head.size => Vec::new(),
            _ => return Err(ProofError::NoPath { size }),
        };
        is_extended(earlier_tree, &path, tree).then_some(()).ok_or(ProofError::NotExtended { size })
    }
}

impl Head {
    /// Sets the public key and the signature, by the Ed25519 key with this seed.
    #[must_use]
    pub fn signed(self, seed: &[u8; 32]) -> Head {
        let key = Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed");
        let signature = Base64(Bytes::copy_from_slice(key.sign(self.text().as_bytes()).as_ref()));
        let public_key = Base64(Bytes::copy_from_slice(key.public_key().as_ref()));
        Head { public_key, signature, ..self }
    }

    fn signed_tree(&self) -> Result<(u64, Hash), ProofError> {
        let key = UnparsedPublicKey::new(&ED25519, &self.public_key.0);
        let verified = key.verify(self.text().as_bytes(), &self.signature.0);
        verified
            .map(|()| (self.size, self.root.0))
            .or(Err(ProofError::Signature { size: self.size }))
    }

    fn text(&self) -> String {
        let Head { topic, topic_id, partition, size, root, time_ms, .. } = self;
        format!("quipu head 1\n{topic}\n{topic_id}\n{partition}\n{size}\n{root}\n{time_ms}\n")
    }
}

impl Inclusion {
    #[must_use]
    pub fn new(
        OffsetRecord { offset, record }: OffsetRecord,
        salt: Salt,
        path: Vec<Base64<Hash>>,
    ) -> Self {
        let headers = record.headers.into_iter().map(|it| (Base64(it.name), it.value.map(Base64)));
        Self {
            offset,
            timestamp_ms: record.timestamp_ms,
            key: record.key.map(Base64),
            value: record.value.map(Base64),
            headers: headers.collect(),
            salt: Base64(salt),
            path,
        }
    }

    #[must_use]
    pub fn record(&self) -> OffsetRecord {
        let Self { offset, timestamp_ms, key, value, headers, .. } = self.clone();
        let bytes = |field: Option<Base64<Bytes>>| field.map(|field| field.0);
        let headers =
            headers.into_iter().map(|(name, value)| Header { name: name.0, value: bytes(value) });
        let (key, value, headers) = (bytes(key), bytes(value), headers.collect());
        OffsetRecord { offset, record: Record { timestamp_ms, key, value, headers } }
    }
}

impl<T: AsRef<[u8]>> fmt::Display for Base64<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(&self.0))
    }
}

impl<T: AsRef<[u8]>> Serialize for Base64<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de, T: TryFrom<Vec<u8>>> Deserialize<'de> for Base64<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes =
            STANDARD.decode(String::deserialize(deserializer)?).map_err(D::Error::custom)?;
        let wrong = |_| D::Error::custom("a hash or salt has the wrong length");
        T::try_from(bytes).map(Base64).map_err(wrong)
    }
}
