//! The key with which the cluster signs the heads of Merkle trees.

use std::fmt;

use super::{MetadataOutcome, MetadataState};

/// The seed of an Ed25519 key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SigningKey(pub [u8; 32]);

impl MetadataState {
    /// `None` until the first head is asked for.
    #[must_use]
    pub fn signing_key(&self) -> Option<SigningKey> {
        self.signing_key
    }
}

pub(super) fn init_signing_key(metadata: &mut MetadataState, key: SigningKey) -> MetadataOutcome {
    metadata.signing_key.get_or_insert(key);
    MetadataOutcome::Configured
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey(secret)")
    }
}
