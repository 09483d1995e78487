//! Authentication and authorization, shared by all protocols and evaluated anew for each request.
//!
//! - `login` authenticates, and `login_throttle` delays logins after failures.
//! - `issued` logs in by the token of an OpenID Connect issuer.
//! - `header_login` logs in by a request's headers; `forwarded` passes a login to another node.
//! - `quotas` throttles callers, and `audit` writes the audit log.
//! - `tables` reads and changes the access tables: users, tokens, rules (ACLs) and quotas.
//! - `requests` converts such changes from text.
//! - `findings` reports security problems to the health check.
//! - `background` runs the background tasks.
//!
//! Invariant: a user's request is authorized only by tables that were confirmed as current less
//! than [`limits::ACCESS_TRUSTED_FOR`] ago. So a revocation takes effect even on a partitioned
//! node.

mod audit;
pub mod background;
pub mod findings;
mod forwarded;
mod header_login;
mod issued;
pub mod login;
mod login_throttle;
mod quotas;
pub mod requests;
pub mod tables;

use std::fmt;
use std::sync::Arc;

use node_core::access::{Access, ResourceKind, SecretBytes};
pub use node_core::access::{Operation, Resource};
use node_core::ids::{GroupName, TopicName, TransactionalId};
use node_core::metadata::MetadataState;
use node_core::zoo::{self, Bug};
use parking_lot::Mutex;
use quipu_proto::v1::ErrorCode;
use tokio::time::Instant;

pub use self::header_login::HeaderLogin;
use self::issued::Issued;
pub use self::quotas::Meter;
use super::RequestContext;
use super::error::{ApiError, Detail};
use super::integrity::copies;
use node_runtime::config::Security;
use node_runtime::env::ConnectionInfo;
use node_runtime::limits;

/// A node's in-memory state for access control.
#[derive(Default)]
pub(super) struct AccessState {
    /// When the last read began that confirmed this node's access tables as current.
    confirmed_at: Mutex<Option<Instant>>,
    login_throttle: login_throttle::LoginThrottle,
    buckets: quotas::Buckets,
    audit: audit::Audit,
}

/// The identity and connection of the sender of a request.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    who: Principal,
    connection: ConnectionInfo,
    /// The caller's IP address, in the form that rules use.
    host: String,
    /// The client id that the caller sent.
    client: String,
    /// Whether the connection waits out quota debt before it reads each request, as Kafka's do. Its
    /// calls then don't wait again.
    is_throttled_by_connection: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
enum Principal {
    #[default]
    Anonymous,
    /// The caller has a node certificate with this subject, and has every permission.
    Node(String),
    User(String, Proof),
}

/// The credential of a login. The login is valid only while the tables still accept it.
#[derive(Debug, Clone, PartialEq)]
enum Proof {
    Password(SecretBytes),
    Token(u64),
    Certificate {
        ends_ms: u64,
    },
    /// The token of an issuer. Its user has no row in the tables.
    Issued(Arc<Issued>),
    /// None, on a listener that accepts that.
    Anonymous,
}

/// Whom a request is from, as rules see it: the user, the names of its groups, and the host.
type Subject<'a> = (&'a str, &'a [String], &'a str);

pub fn topic(name: &TopicName) -> Resource<'_> {
    Resource(ResourceKind::Topic, name.as_str())
}

pub fn group(name: &GroupName) -> Resource<'_> {
    Resource(ResourceKind::Group, name.as_str())
}

pub fn transactional_id(id: &TransactionalId) -> Resource<'_> {
    Resource(ResourceKind::TransactionalId, id.as_str())
}

impl RequestContext {
    /// Checks a permission, and records a denial in the audit log.
    pub fn allow(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        if self.may(operation, resource)? {
            return Ok(());
        }
        let message = if self.modifies_audit(operation, resource) {
            format!("nobody may {operation} {resource}: only its retention changes it")
        } else if let Some(origin) =
            self.tables()?.and_then(|it| self.caller.denied_origin(&it, operation, resource))
        {
            let caller = &self.caller;
            format!(
                "{caller} may not read topic:{origin}, of whose events {resource} has copies; if \
                 none is left, take it out of the setting copies.of"
            )
        } else {
            format!("{} may not {operation} {resource}; see `quipu acl why`", self.caller)
        };
        self.record_limited("refusal", &format!("{operation} {resource}"), "denied");
        let error = ApiError::new(ErrorCode::PermissionDenied, message);
        Err(ApiError { detail: Detail::Denied(resource.0), ..error })
    }

    /// Checks that the caller may read these topics as a member of this group.
    pub fn allow_reading<'a>(
        &self,
        name: &GroupName,
        topics: impl IntoIterator<Item = &'a TopicName>,
    ) -> Result<(), ApiError> {
        self.allow(Operation::Read, group(name))?;
        topics.into_iter().try_for_each(|name| self.allow(Operation::Read, topic(name)))
    }

    /// Returns a predicate for filtering listings: whether the caller may describe a resource.
    pub fn visibility_filter(&self) -> Result<impl Fn(Resource<'_>) -> bool + Sync, ApiError> {
        let tables = self.tables()?;
        Ok(move |resource: Resource<'_>| {
            tables.as_ref().is_none_or(|metadata| {
                self.caller.may(metadata.access(), Operation::Describe, resource)
            })
        })
    }

    /// Rejects a caller that needs a login and has none, or whose login was revoked or has expired.
    pub fn check_login(&self) -> Result<(), ApiError> {
        self.tables().map(drop)
    }

    /// Requires a node certificate for a call between nodes, from the security step `require` on. A
    /// call that writes to the audit log needs one at earlier steps too.
    pub fn check_node(
        &self,
        connection: &ConnectionInfo,
        writes_audit: bool,
    ) -> Result<(), ApiError> {
        let is_needed = self.security_mode() >= Security::Require
            || writes_audit && !self.node_ctx.config.security.is_simulated;
        if !is_needed || connection.is_of_node() {
            return Ok(());
        }
        self.record_rejected_connection(
            connection,
            "a call between nodes without a node's certificate",
        );
        Err(ApiError::new(ErrorCode::Unauthenticated, "this call needs the certificate of a node"))
    }

    pub fn security_mode(&self) -> Security {
        self.node_ctx.config.security.mode
    }

    /// Whether the caller has a permission. Unlike [`RequestContext::allow`], it records nothing.
    pub fn may(&self, operation: Operation, resource: Resource<'_>) -> Result<bool, ApiError> {
        let by_rules = |metadata: Arc<MetadataState>| {
            self.caller.may(metadata.access(), operation, resource)
                && self.caller.denied_origin(&metadata, operation, resource).is_none()
        };
        Ok(self.tables()?.is_none_or(by_rules) && !self.modifies_audit(operation, resource))
    }

    /// Returns the metadata whose rules apply to the caller, or `None` if it has every permission.
    fn tables(&self) -> Result<Option<Arc<MetadataState>>, ApiError> {
        let refused = |message| Err(ApiError::new(ErrorCode::Unauthenticated, message));
        match &self.caller.who {
            Principal::Anonymous if self.security_mode() >= Security::Require => {
                refused("this cluster needs a login: a password, a token or a certificate")
            }
            Principal::Anonymous | Principal::Node(_) => Ok(None),
            Principal::User(name, proof) => {
                let metadata = self.confirmed()?;
                if proof.holds(metadata.access(), name, self.node_ctx.clock.now_ms()) {
                    Ok(Some(metadata))
                } else if matches!(proof, Proof::Issued(_)) {
                    refused("the token of this login has expired")
                } else {
                    refused("this login was revoked, or has ended")
                }
            }
        }
    }

    fn confirmed(&self) -> Result<Arc<MetadataState>, ApiError> {
        let cluster_node = self.cluster_node()?;
        let at = *self.access_state.confirmed_at.lock();
        let is_recent = |at: Instant| at.elapsed() < limits::ACCESS_TRUSTED_FOR;
        if at.is_some_and(|at| is_recent(at) || zoo::is(Bug::AccessUnconfirmed)) {
            Ok(cluster_node.metadata())
        } else {
            Err(ApiError::new(
                ErrorCode::LeaderUnknown,
                "this node can't confirm who has access now; ask another one",
            ))
        }
    }
}

impl Caller {
    fn user(&self) -> Option<&str> {
        if let Principal::User(name, _) = &self.who { Some(name) } else { None }
    }

    fn issued(&self) -> Option<&Issued> {
        if let Principal::User(_, Proof::Issued(issued)) = &self.who { Some(issued) } else { None }
    }

    fn subject(&self) -> Option<Subject<'_>> {
        Some((self.user()?, self.issued().map_or(&[], |issued| &issued.rule_names), &self.host))
    }

    fn may(&self, access: &Access, operation: Operation, resource: Resource<'_>) -> bool {
        let rule =
            self.subject().and_then(|it| access.deciding_with_groups(it, operation, resource));
        rule.is_some_and(|rule| rule.allows)
    }

    fn denied_origin(
        &self,
        metadata: &MetadataState,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Option<String> {
        denied_origin(metadata, self.subject()?, operation, resource)
    }
}

/// A topic that the user may not read, of whose events `resource` has copies. It is `None` if the
/// rules deny the operation anyway, since the user may then not know of those topics.
fn denied_origin(
    metadata: &MetadataState,
    subject: Subject<'_>,
    operation: Operation,
    resource: Resource<'_>,
) -> Option<String> {
    if (operation, resource.0) != (Operation::Read, ResourceKind::Topic) {
        return None;
    }
    let may_read = |name: &str| {
        let topic = Resource(ResourceKind::Topic, name);
        let rule = metadata.access().deciding_with_groups(subject, operation, topic);
        rule.is_some_and(|rule| rule.allows)
    };
    let denied = copies::origins(metadata, resource.1).into_iter().find(|name| !may_read(name))?;
    may_read(resource.1).then(|| denied.to_owned())
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.who {
            Principal::Anonymous => f.write_str("anonymous"),
            Principal::Node(subject) => write!(f, "node:{subject}"),
            Principal::User(name, _) => write!(f, "user:{name}"),
        }
    }
}

impl Proof {
    fn holds(&self, access: &Access, user: &str, now_ms: u64) -> bool {
        match (self, access.users.get(user)) {
            (Proof::Issued(issued), _) => now_ms < issued.accepted_until_ms,
            (_, None) => false,
            (Proof::Password(keys), Some(passwords)) => {
                passwords.values().any(|it| it.keys == *keys)
            }
            (Proof::Token(id), _) => access.tokens.get(id).is_some_and(|it| now_ms < it.ends_ms),
            (Proof::Certificate { ends_ms }, _) => now_ms < *ends_ms,
            (Proof::Anonymous, _) => true,
        }
    }
}

fn random_bytes() -> [u8; 32] {
    let words = [(); 4].map(|()| node_runtime::env::random_u64().to_be_bytes());
    words.as_flattened().try_into().expect("four times eight")
}
