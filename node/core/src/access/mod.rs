//! Who may use a cluster, for what, and how much: the tables in its metadata.
//!
//! - `rule`: permissions, and the one function that decides by them;
//! - `change`: what is replicated; `stored`: its bytes (docs/formats/access.md).
//!
//! No password or token is here, only hashes of them.

mod change;
mod rule;
mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

pub use self::change::{AccessChange, AccessChanges};
pub use self::rule::{Operation, Pattern, Resource, ResourceKind, Rule};
use crate::ids::TopicId;

/// The topic in which nodes record logins, refusals and administrative acts.
pub const AUDIT_TOPIC: &str = "_audit";

/// Tells the nodes' own topic from one of that name that a user made before.
pub const AUDIT_ID: TopicId = TopicId(uuid::Uuid::from_bytes(*b"quipu:the _audit"));

/// In a rule: every user, every address, or every name.
pub const ANY: &str = "*";

/// The tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// By name.
    pub users: BTreeMap<String, Passwords>,
    /// By id.
    pub tokens: BTreeMap<u64, TokenRecord>,
    /// By the user that they name.
    rules: BTreeMap<String, BTreeSet<Rule>>,
    /// None of them is without a limit.
    pub quotas: BTreeMap<Holder, Quota>,
    /// Random bytes from the first change. With them every node makes up the same salt for a user
    /// that does not exist, and nobody else can.
    pub pepper: Hidden,
}

/// What is kept of one user's password. A user without one has tokens or certificates.
pub type Passwords = BTreeMap<Mechanism, Verifier>;

/// A kind of SCRAM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

/// A password, as SCRAM keeps it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verifier {
    /// Random.
    pub salt: Bytes,
    /// Of PBKDF2.
    pub iterations: u32,
    /// The stored key, then the server key.
    pub keys: Hidden,
}

/// One token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRecord {
    /// As whom it logs in.
    pub user: String,
    /// SHA-256 of its text.
    pub hash: Hidden,
    /// Milliseconds since 1970.
    pub ends_ms: u64,
}

/// Bytes that are never printed.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Hidden(pub Bytes);

/// Whose a quota is.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// Each user without another quota, and each client id that has not logged in.
    Default,
    /// All connections of a user together.
    User(String),
    /// All connections with a client id together.
    Client(String),
}

/// Bytes in, bytes out and requests, each in a second on all nodes together. 0: no limit.
pub type Quota = [u64; 3];

impl Access {
    /// All rules, by their users.
    pub fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.rules.values().flatten()
    }

    /// Users, tokens, rules and quotas together.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.users.len() + self.tokens.len() + self.rules().count() + self.quotas.len()
    }

    /// The quota of a caller, and whose use counts towards it. A client chooses its own id, so the
    /// quota of its user comes first.
    #[must_use]
    pub fn quota_of(&self, user: Option<&str>, client: &str) -> Option<(Holder, Quota)> {
        if self.quotas.is_empty() {
            return None;
        }
        let (user, client) =
            (user.map(|it| Holder::User(it.into())), Holder::Client(client.into()));
        let own = user.iter().chain([&client]).find_map(|it| self.quotas.get_key_value(it));
        match own {
            Some((holder, quota)) => Some((holder.clone(), *quota)),
            None => Some((user.unwrap_or(client), *self.quotas.get(&Holder::Default)?)),
        }
    }
}

impl Mechanism {
    /// Both.
    pub const ALL: [Mechanism; 2] = [Mechanism::Sha256, Mechanism::Sha512];

    /// As SASL calls it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Sha256 => "SCRAM-SHA-256",
            Mechanism::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// As Kafka numbers it.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Mechanism::Sha256 => 1,
            Mechanism::Sha512 => 2,
        }
    }

    /// The one with this number.
    #[must_use]
    pub fn of_number(number: u8) -> Option<Mechanism> {
        Mechanism::ALL.into_iter().find(|it| it.number() == number)
    }
}

impl fmt::Debug for Hidden {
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
