//! The access control tables of the cluster metadata: users, tokens, ACL rules and quotas.
//!
//! - `rule`: ACL rules and the authorization decision;
//! - `issued`: the names of users and groups that an OpenID Connect issuer has;
//! - `change`: the replicated command; `stored`: its encoding (docs/formats/access.md).
//!
//! The tables hold only hashes of passwords and tokens.

mod change;
mod issued;
mod rule;
mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

pub use self::change::{AccessChange, AccessChanges};
pub use self::issued::IssuedName;
pub use self::rule::{Operation, Pattern, Resource, ResourceKind, Rule};
use crate::ids::TopicId;

/// The topic in which nodes record logins, denied requests and administrative actions.
pub const AUDIT_TOPIC: &str = "_audit";

/// The fixed id of the audit topic. Distinguishes it from an older user topic of the same name.
pub const AUDIT_ID: TopicId = TopicId(uuid::Uuid::from_bytes(*b"quipu:the _audit"));
/// The id of the topic `_repairs`, in which the nodes record damage.
pub const REPAIRS_ID: TopicId = TopicId(uuid::Uuid::from_bytes(*b"quipu:a _repairs"));
/// The topics that Kafka clients see as internal.
pub const SYSTEM_TOPIC_IDS: [TopicId; 2] = [AUDIT_ID, REPAIRS_ID];

/// The wildcard in a rule: any user, address or name.
pub const ANY: &str = "*";

/// All users, tokens, rules and quotas of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// Keyed by user name.
    pub users: BTreeMap<String, Passwords>,
    /// Keyed by token id.
    pub tokens: BTreeMap<u64, TokenRecord>,
    /// Keyed by the user that the rule applies to.
    rules: BTreeMap<String, BTreeSet<Rule>>,
    /// Invariant: each quota has at least one limit.
    pub quotas: BTreeMap<Holder, Quota>,
    /// A random secret, set by the first change. Every node derives the same fake salt from it for
    /// an unknown user, and a client can't predict that salt.
    pub pepper: SecretBytes,
}

/// A user's password verifiers. A user without any authenticates by token or certificate.
pub type Passwords = BTreeMap<Mechanism, Verifier>;

/// A SCRAM mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    Sha256,
    Sha512,
}

/// The SCRAM verifier of a password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verifier {
    pub salt: Bytes,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
    /// The stored key, then the server key.
    pub keys: SecretBytes,
}

/// A bearer token, stored as a hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRecord {
    /// The user that the token authenticates as.
    pub user: String,
    /// SHA-256 of the token's text.
    pub hash: SecretBytes,
    /// Expiry time, in milliseconds since 1970.
    pub ends_ms: u64,
}

/// Secret bytes, redacted in `Debug` output.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretBytes(pub Bytes);

/// The entity that a quota applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// Applies separately to each user without another quota, and to each unauthenticated client
    /// id.
    Default,
    /// All connections of a user together.
    User(String),
    /// All connections with a client id together.
    Client(String),
}

/// Cluster-wide limits per second: bytes in, bytes out, requests. 0 means no limit.
pub type Quota = [u64; 3];

impl Access {
    /// All rules, ordered by user.
    pub fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.rules.values().flatten()
    }

    /// Users, tokens, rules and quotas together.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.users.len() + self.tokens.len() + self.rules().count() + self.quotas.len()
    }

    /// Returns the entity that a caller's usage is charged to, and its quota. A client chooses its
    /// own id, so the user's quota takes precedence.
    #[must_use]
    pub fn quota_of(&self, user: Option<&str>, client: &str) -> Option<(Holder, Quota)> {
        if self.quotas.is_empty() {
            return None;
        }
        let user = user.map(|name| Holder::User(name.into()));
        let client = Holder::Client(client.into());
        let own = user.iter().chain([&client]).find_map(|holder| self.quotas.get_key_value(holder));
        match own {
            Some((holder, quota)) => Some((holder.clone(), *quota)),
            None => Some((user.unwrap_or(client), *self.quotas.get(&Holder::Default)?)),
        }
    }
}

impl Mechanism {
    pub const ALL: [Mechanism; 2] = [Mechanism::Sha256, Mechanism::Sha512];

    /// The SASL name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Sha256 => "SCRAM-SHA-256",
            Mechanism::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// The number in the Kafka protocol.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Mechanism::Sha256 => 1,
            Mechanism::Sha512 => 2,
        }
    }

    #[must_use]
    pub fn of_number(number: u8) -> Option<Mechanism> {
        Mechanism::ALL.into_iter().find(|mechanism| mechanism.number() == number)
    }
}

impl fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Default => f.write_str("default"),
            Holder::User(name) => write!(f, "user:{name}"),
            Holder::Client(id) => write!(f, "client:{id}"),
        }
    }
}

impl std::str::FromStr for Holder {
    type Err = String;

    fn from_str(text: &str) -> Result<Holder, String> {
        match text.split_once(':') {
            None if text == "default" => Ok(Holder::Default),
            Some(("user", name)) => Ok(Holder::User(name.to_owned())),
            Some(("client", id)) => Ok(Holder::Client(id.to_owned())),
            _ => Err("a quota is for user:NAME, client:ID or default".to_owned()),
        }
    }
}
