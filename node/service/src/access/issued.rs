//! Logs in by the token of an OpenID Connect issuer. `node_oidc` checks the token.
//!
//! Unlike for a password, the caller learns why a login has failed: that says nothing about other
//! users, and whoever has a token can read it.

use std::sync::Arc;

use node_core::access::{ANY, IssuedName};
use node_core::features::FeatureLevel;
use node_core::limits::ACCESS_NAME_BYTES_MAX;
use node_oidc::{Identity, Token, TokenError};
use quipu_secure::Credentials;

use super::login::unauthenticated;
use super::{Principal, Proof};
use crate::RequestContext;
use crate::error::ApiError;

/// What a checked token has proved, apart from its user.
#[derive(Debug, PartialEq)]
pub(super) struct Issued {
    /// As the token has them.
    pub(super) groups: Vec<String>,
    /// The other names by which rules mean the user: `ISSUER:*`, and then its groups.
    pub(super) rule_names: Vec<String>,
    /// When a Kafka client must have logged in again.
    pub(super) ends_ms: u64,
    /// Later by the issuer's leeway, so a request that was sent in time does not fail.
    pub(super) accepted_until_ms: u64,
}

impl Issued {
    pub(super) fn principal(identity: Identity, accepted_until_ms: u64) -> Principal {
        let Identity { user, groups, ends_ms } = identity;
        let issuer = IssuedName::parse(&user).map_or("", IssuedName::issuer);
        let of_groups = groups.iter().map(|name| IssuedName::Group { issuer, name }.to_string());
        let rule_names = [all_users_of(issuer)].into_iter().chain(of_groups).collect();
        let issued = Issued { groups, rule_names, ends_ms, accepted_until_ms };
        Principal::User(user, Proof::Issued(Arc::new(issued)))
    }
}

impl RequestContext {
    /// The caller's groups, as rules name them.
    pub fn groups(&self) -> &[String] {
        self.caller.issued().map_or(&[], |issued| &issued.rule_names[1..])
    }

    /// Returns the token of an issuer that a client has sent. A password is one if it names a
    /// trusted issuer, because PostgreSQL's clients and some of Kafka's have only passwords.
    pub(super) fn issued_token<'a>(&self, sent: &'a Credentials) -> Option<Token<'a>> {
        match sent {
            Credentials::Token(text) => Token::parse(text.expose()),
            Credentials::Password(_, text) => {
                Token::parse(text.expose()).filter(|token| self.issuers.of(token).is_ok())
            }
        }
    }

    pub(super) async fn log_in_issued(
        &self,
        token: &Token<'_>,
    ) -> Result<Arc<RequestContext>, ApiError> {
        let issuer = self.issuers.of(token);
        let claimed = issuer.as_ref().ok().and_then(|issuer| token.user(issuer.config()));
        let claimed = claimed.as_deref().unwrap_or("an unknown user");
        let (throttle, host) = (&self.access_state.login_throttle, self.caller.connection.address);
        throttle.wait(host, claimed).await?;
        if self.confirmed()?.level() < FeatureLevel::ISSUERS {
            return Err(unauthenticated("OpenID Connect needs `quipu upgrade finalize`"));
        }
        let checked = async {
            let issuer = issuer?;
            let identity = issuer.check(token, self.node_ctx.clock.now_ms()).await?;
            let accepted_until_ms = identity.ends_ms.saturating_add(issuer.config().leeway_ms());
            Ok(Issued::principal(identity, accepted_until_ms))
        };
        match checked.await {
            Ok(who) => {
                throttle.record_attempt(host, claimed, true);
                Ok(self.complete_login(who, "oidc"))
            }
            Err(error) => {
                let claimed = &claimed[..claimed.floor_char_boundary(ACCESS_NAME_BYTES_MAX)];
                self.record_limited("login", &format!("oidc of {claimed}: {error}"), "failed");
                if matches!(error, TokenError::Unavailable(_)) {
                    return Err(ApiError::overloaded(error.to_string()));
                }
                throttle.record_attempt(host, claimed, false);
                Err(unauthenticated(error.to_string()))
            }
        }
    }
}

/// The name by which a rule means all users of an issuer.
pub(super) fn all_users_of(issuer: &str) -> String {
    IssuedName::User { issuer, name: ANY }.to_string()
}
