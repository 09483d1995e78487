//! TLS and authentication, for both nodes and clients (docs/operating/security.md).
//!
//! - `keyring` loads and reloads certificates, and performs client handshakes.
//! - `keys` builds the rustls configurations; `certificate` parses X.509.
//! - `node_keyring` is a node's keyring; `role` checks its certificates.
//! - `causes` and `alerts` explain TLS errors to an operator.
//! - `credentials` encodes passwords and tokens; `scram` verifies a password without receiving it.
//! - `web` makes single HTTP requests.
//!
//! All cryptography comes from the crate `ring`. Authorization is in `node_core::access`.

mod alerts;
mod causes;
mod certificate;
mod credentials;
mod keyring;
mod keys;
mod node_keyring;
mod role;
pub mod scram;
pub mod web;

pub use certificate::Certificate;
pub use credentials::{Credentials, Secret, Token};
pub use keyring::{Keyring, Stream};
pub use keys::{TlsError, TlsFiles};
pub use node_keyring::{Accepted, NodeKeyring, NodeTls, Protocol};
