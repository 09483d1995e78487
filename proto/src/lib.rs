//! The gRPC definitions: the public API (`quipu.v1`) and the node-to-node API (`quipu.peer.v1`).
//!
//! Besides generated code, this crate defines how a [`v1::Error`] is embedded in a gRPC status.
//! Fields are never renumbered. The crate `quipu-batch` defines the contents of a record set.

mod codec;
mod status;
pub mod token;

pub use status::{error_of_status, status_of_error};

/// The public API.
#[allow(
    missing_docs,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "generated from quipu/v1/*.proto"
)]
#[allow(unreachable_pub, unused_qualifications, reason = "generated")]
pub mod v1 {
    tonic::include_proto!("quipu.v1");
}

/// The node-to-node API. Only its wire format is stable: releases add fields to these types.
pub mod peer {
    /// Version 1.
    #[allow(
        missing_docs,
        clippy::all,
        clippy::pedantic,
        clippy::restriction,
        reason = "generated from peer.proto"
    )]
    #[allow(unreachable_pub, unused_qualifications, reason = "generated")]
    pub mod v1 {
        tonic::include_proto!("quipu.peer.v1");
    }
}

/// All descriptors, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The largest gRPC message that either side accepts: the largest batch plus overhead.
pub const MESSAGE_BYTES_MAX: usize = 48 << 20;

/// The gRPC metadata key for the client id.
pub const CLIENT_ID: &str = "quipu-client-id";

impl std::fmt::Debug for v1::NewUser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewUser").field("name", &self.name).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for v1::CreateTokenResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CreateTokenResponse").field("token", &self.token).finish_non_exhaustive()
    }
}

/// The header that `DescribeTopic` returns for a restored or recovered topic.
pub const HAS_ANCESTORS: &str = "quipu-has-ancestors";

/// The header with a caller's timeout in milliseconds, for the calls that wait for the backup.
pub const TIMEOUT_MS: &str = "quipu-timeout-ms";

/// The header in which a call that has succeeded returns a warning, as UTF-8.
pub const WARNING: &str = "quipu-warning-bin";

/// The header by which `AppendStream` is asked to treat its appends as independent calls. A node
/// that does so returns the header.
pub const UNORDERED: &str = "quipu-unordered";

/// The largest encoded append that holds up no other on an [`UNORDERED`] stream.
pub const UNORDERED_BYTES_MAX: usize = 16 << 10;

impl v1::AppendRequest {
    /// Whether the append is within [`UNORDERED_BYTES_MAX`].
    #[must_use]
    pub fn is_small(&self) -> bool {
        prost::Message::encoded_len(self) <= UNORDERED_BYTES_MAX
    }
}

impl v1::AppendAfterLoadRequest {
    /// Whether the request is within [`UNORDERED_BYTES_MAX`], so that `CommandStream` takes it.
    #[must_use]
    pub fn is_small(&self) -> bool {
        prost::Message::encoded_len(self) <= UNORDERED_BYTES_MAX
    }
}

impl v1::AppendIfRequest {
    /// Whether the request is within [`UNORDERED_BYTES_MAX`], so that `CommandStream` takes it.
    #[must_use]
    pub fn is_small(&self) -> bool {
        prost::Message::encoded_len(self) <= UNORDERED_BYTES_MAX
    }
}

impl v1::QueryTagsRequest {
    /// Whether `CommandStream` takes the request: it is as small as an append, and does not wait.
    #[must_use]
    pub fn is_small(&self) -> bool {
        self.max_wait_ms == 0 && prost::Message::encoded_len(self) <= UNORDERED_BYTES_MAX
    }
}

impl std::fmt::Display for v1::Hold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let v1::Hold { topic, partition, .. } = self;
        match self.reason() {
            v1::HoldReason::OpenTransaction => {
                write!(f, "{topic}/{partition} has an open transaction")
            }
            v1::HoldReason::NoMetadataLeader => write!(f, "the cluster's metadata has no leader"),
            _ => write!(f, "{topic}/{partition} has no leader"),
        }
    }
}
