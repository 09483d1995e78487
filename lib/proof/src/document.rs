//! A signed tree head, with the proofs that refer to it. Its JSON is what users keep and check.

use std::fmt::{self, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut as _, Bytes};
use quipu_batch::{Header, OffsetRecord, Record};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ancestors::{Ancestor, Restore, shared};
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
    /// The topics that it was restored or recovered from, the nearest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<Ancestor>,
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
    #[error(
        "the head says that its topic was {restore}, but another key has signed it, as after a \
         restore of one topic into another cluster"
    )]
    OtherKey { restore: Restore },
    #[error(
        "the topic was {restore}, and has lost offsets {offset_first} to {offset_last}, which the \
         earlier head covers; a head of at most size {offset_first} can still be checked"
    )]
    Lost { restore: Restore, offset_first: u64, offset_last: u64 },
    #[error(
        "the topic was {restore} with all {size} offsets of the earlier head, but perhaps from \
         before they entered its tree, and then they have new leaves; this neither shows a change \
         nor rules one out, so check an older head"
    )]
    NewLeaves { restore: Restore, size: u64 },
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
        self.check_with_key(earlier, None)
    }

    /// Like [`Proof::check`], but a restored topic may also be signed by `trusted_key`.
    ///
    /// # Errors
    /// The first part that does not hold.
    pub fn check_with_key(
        &self,
        earlier: Option<&Head>,
        trusted_key: Option<&[u8]>,
    ) -> Result<(), ProofError> {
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
        let restore = self.head.restore_since(earlier, trusted_key)?;
        let path = match &self.extends {
            Some(extends) if extends.size == size => hashes(&extends.path),
            _ if size == self.head.size => Vec::new(),
            _ => return Err(ProofError::NoPath { size }),
        };
        match restore {
            _ if is_extended(earlier_tree, &path, tree) => Ok(()),
            // The leaves of a head from before the moment were restored with their records.
            Some(restore) if restore.as_of_ms.is_none_or(|ms| ms <= earlier.time_ms) => {
                Err(ProofError::NewLeaves { restore, size })
            }
            _ => Err(ProofError::NotExtended { size }),
        }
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

    /// Returns the restore that lies between `earlier` and this head, if their topics differ.
    ///
    /// # Errors
    /// If by what the two heads say, this one can't extend `earlier`.
    pub fn restore_since(
        &self,
        earlier: &Head,
        trusted_key: Option<&[u8]>,
    ) -> Result<Option<Restore>, ProofError> {
        let is_same_key = earlier.public_key == self.public_key;
        if earlier.partition != self.partition {
            return Err(ProofError::OtherLog);
        } else if earlier.topic_id == self.topic_id {
            return is_same_key.then_some(None).ok_or(ProofError::OtherLog);
        }
        let (restore, size) = shared(earlier, self).ok_or(ProofError::OtherLog)?;
        // BEFORE anything that the head claims is believed.
        if !is_same_key && trusted_key != Some(&self.public_key.0[..]) {
            return Err(ProofError::OtherKey { restore });
        } else if size < earlier.size {
            let (offset_first, offset_last) = (size, earlier.size - 1);
            return Err(ProofError::Lost { restore, offset_first, offset_last });
        }
        Ok(Some(restore))
    }

    fn signed_tree(&self) -> Result<(u64, Hash), ProofError> {
        let key = UnparsedPublicKey::new(&ED25519, &self.public_key.0);
        let verified = key.verify(self.text().as_bytes(), &self.signature.0);
        // With a line feed in a value, the signed text could be that of other values.
        let ids = self.ancestors.iter().map(|ancestor| &ancestor.topic_id);
        let is_plain = ids.chain([&self.topic, &self.topic_id]).all(|text| !text.contains('\n'));
        let tree = (verified.is_ok() && is_plain).then_some((self.size, self.root.0));
        tree.ok_or(ProofError::Signature { size: self.size })
    }

    fn text(&self) -> String {
        let Head { topic, topic_id, partition, size, root, time_ms, .. } = self;
        let version = if self.ancestors.is_empty() { 1 } else { 2 };
        let mut text = format!(
            "quipu head {version}\n{topic}\n{topic_id}\n{partition}\n{size}\n{root}\n{time_ms}\n"
        );
        for Ancestor { topic_id, as_of_ms, size } in &self.ancestors {
            let as_of_ms = as_of_ms.map_or("null".to_owned(), |ms| ms.to_string());
            let _ = write!(text, "{topic_id}\n{as_of_ms}\n{size}\n");
        }
        text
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
