//! Proofs that an event is in a partition, and that its history was not rewritten. Nodes make them,
//! and anybody checks them without a cluster; see docs/formats/proofs.md.
//!
//! - `tree`: the Merkle tree of RFC 9162, and which of its nodes a proof needs.
//! - `document`: a signed head with its proofs, as it is kept in a file.
//! - `ancestors`: what a head says of the topics that its own was restored from.

mod ancestors;
mod document;
mod tree;

pub use ancestors::{Ancestor, Restore};
pub use document::{Base64, Consistency, Head, Inclusion, Proof, ProofError, leaf};
pub use tree::{Frontier, Hash, Subtree, consistency_path, inclusion_path, root_of, sha256};

/// Random bytes in a leaf. They are deleted with its record, which then can't be guessed.
pub type Salt = [u8; 16];
