//! TLS and the ways to log in, for nodes and clients alike (docs/operating/security.md).
//!
//! - `keyring`: certificates from files, and handshakes with them; `keys`: what the files hold;
//!   `certificate`: what one says of its owner;
//! - `node_keyring`: the same for a node; `role`: what its certificates must have;
//! - `causes`, `alerts`: refusals in an operator's words;
//! - `credentials`: passwords and tokens as clients send them; `scram`: proving a password without
//!   sending it.
//!
//! All cryptography is the crate `ring`'s. Who may do what is `node_core::access`.

mod alerts;
mod causes;
mod certificate;
mod credentials;
mod keyring;
mod keys;
mod node_keyring;
mod role;
pub mod scram;

pub use certificate::Certificate;
pub use credentials::{Credentials, Secret, Token};
pub use keyring::{Keyring, Stream};
pub use keys::{TlsError, TlsFiles};
pub use node_keyring::{Accepted, NodeKeyring, NodeTls, Protocol};
