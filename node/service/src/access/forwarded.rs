//! Passes a caller's login to the node that executes a call, which then applies that caller's
//! permissions and quotas, and audits under its name and address.
//!
//! The login travels as a token that counts only on a connection with a node's certificate. A node
//! of an earlier release rejects it as unknown. It would ignore a header of its own, and grant the
//! certificate's permissions.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use node_core::access::SecretBytes;
use node_oidc::Identity;
use quipu_secure::{Credentials, Secret};
use serde::{Deserialize, Serialize};

use super::{Caller, Issued, Principal, Proof};
use crate::RequestContext;
use node_runtime::config::Security;

const PREFIX: &str = "forwarded_";

/// The token has this and the caller's IP address, as JSON.
#[derive(Serialize, Deserialize)]
enum Login {
    Anonymous,
    Node { subject: String },
    Password { user: String, keys: String },
    Token { user: String, id: u64 },
    Certificate { user: String, ends_ms: u64 },
    Issued { user: String, groups: Vec<String>, ends_ms: u64, accepted_until_ms: u64 },
    AnonymousUser { user: String },
}

impl RequestContext {
    /// The token with which this node calls others for the caller; `None` without security.
    pub fn forwarded_token(&self) -> Option<Secret> {
        self.token_of(match self.caller.who.clone() {
            Principal::Anonymous => Login::Anonymous,
            Principal::Node(subject) => Login::Node { subject },
            Principal::User(user, Proof::Password(keys)) => {
                Login::Password { user, keys: URL_SAFE_NO_PAD.encode(keys.0) }
            }
            Principal::User(user, Proof::Token(id)) => Login::Token { user, id },
            Principal::User(user, Proof::Certificate { ends_ms }) => {
                Login::Certificate { user, ends_ms }
            }
            Principal::User(user, Proof::Issued(issued)) => {
                let Issued { ends_ms, accepted_until_ms, .. } = *issued;
                Login::Issued { user, groups: issued.groups.clone(), ends_ms, accepted_until_ms }
            }
            Principal::User(user, Proof::Anonymous) => Login::AnonymousUser { user },
        })
    }

    /// The token for the node's own calls. Unlike its certificate, it is not audited as a login.
    pub fn node_token(&self) -> Option<Secret> {
        self.token_of(Login::Node { subject: self.node_ctx.label.to_string() })
    }

    /// The client id that the caller sent.
    pub fn client_id(&self) -> &str {
        &self.caller.client
    }

    /// Returns the original caller's context, if a node has sent a forwarded login.
    pub(super) fn log_in_forwarded(&self, sent: &Credentials) -> Option<Arc<RequestContext>> {
        let Credentials::Token(token) = sent else { return None };
        let text =
            token.expose().strip_prefix(PREFIX).filter(|_| self.caller.connection.is_of_node())?;
        let (login, host) = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
        let who = match login {
            Login::Anonymous => Principal::Anonymous,
            Login::Node { subject } => Principal::Node(subject),
            Login::Password { user, keys } => {
                let keys = SecretBytes(URL_SAFE_NO_PAD.decode(keys).ok()?.into());
                Principal::User(user, Proof::Password(keys))
            }
            Login::Token { user, id } => Principal::User(user, Proof::Token(id)),
            Login::Certificate { user, ends_ms } => {
                Principal::User(user, Proof::Certificate { ends_ms })
            }
            Login::Issued { user, groups, ends_ms, accepted_until_ms } => {
                Issued::principal(Identity { user, groups, ends_ms }, accepted_until_ms)
            }
            Login::AnonymousUser { user } => Principal::User(user, Proof::Anonymous),
        };
        Some(self.for_caller(Caller { who, host, ..self.caller.clone() }))
    }

    fn token_of(&self, login: Login) -> Option<Secret> {
        (self.security_mode() > Security::Off).then(|| {
            let json = serde_json::to_vec(&(login, &self.caller.host)).expect("it has no map");
            format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(json)).into()
        })
    }
}
