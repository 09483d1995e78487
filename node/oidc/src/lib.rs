//! Checks the tokens of the OpenID Connect issuers that a node trusts (docs/operating/openid.md).
//! It issues none.
//!
//! - `token` parses a JSON Web Token, and `claims` checks what it says and names its user.
//! - `keys` parses an issuer's key set, and verifies signatures.
//! - `issuer` decides when keys are fetched; `api` fetches them.
//!
//! Invariant: a token chooses only among the configured issuers. No URL or key is taken from it.

mod api;
mod claims;
mod issuer;
mod keys;
#[cfg(test)]
mod tests;
mod token;

use std::sync::Arc;

use futures::future::join_all;
use node_runtime::config::NodeConfig;
use node_runtime::env::Network;

pub use crate::api::Endpoints;
pub use crate::claims::Identity;
pub use crate::issuer::Issuer;
pub use crate::token::Token;

/// The issuers that a node trusts.
pub struct Issuers(Vec<Issuer>);

/// Why a token does not log in.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The same token will be refused again.
    #[error("the token is refused: {0}")]
    Refused(String),
    /// The node lacks the token's key, and can't ask for it now.
    #[error("the token can't be checked: {0}")]
    Unavailable(String),
}

impl Issuers {
    /// Reads the keys that the node has stored, and asks no issuer.
    pub fn new(config: &NodeConfig, network: &Arc<dyn Network>) -> Issuers {
        let issuers = config.security.issuers.iter();
        Issuers(issuers.map(|it| Issuer::new(it, &config.data_dir, network.clone())).collect())
    }

    pub fn all(&self) -> &[Issuer] {
        &self.0
    }

    pub fn named(&self, name: &str) -> Option<&Issuer> {
        self.0.iter().find(|issuer| issuer.config().name == name)
    }

    /// The issuer that a token names.
    pub fn of(&self, token: &Token<'_>) -> Result<&Issuer, TokenError> {
        let url = token.issuer().ok_or_else(|| refused("it names no issuer"))?;
        self.0.iter().find(|issuer| issuer.config().url == url).ok_or_else(|| {
            let is_near =
                |it: &Issuer| it.config().url.trim_end_matches('/') == url.trim_end_matches('/');
            let hint = if self.0.iter().any(is_near) { "; a final / differs" } else { "" };
            refused(format!("its issuer {} is not in this node's oidc-issuers{hint}", quoted(url)))
        })
    }

    /// Keeps the keys of all issuers current, until the future is dropped.
    pub async fn refresh(&self) {
        join_all(self.0.iter().map(Issuer::refresh)).await;
    }
}

fn refused(reason: impl Into<String>) -> TokenError {
    TokenError::Refused(reason.into())
}

/// A text of a token, short and escaped, for a message or the audit.
fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(120)])
}
