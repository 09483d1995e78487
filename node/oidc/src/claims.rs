//! Checks a token's audience and times, and names its user and groups as rules do.

use std::collections::BTreeSet;

use node_core::access::IssuedName;
use node_core::limits::ACCESS_NAME_BYTES_MAX;
use serde_json::{Map, Value};

use crate::{Token, TokenError, quoted, refused};
use node_runtime::config::IssuerConfig;
use node_runtime::limits;

/// Whom a token stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// `ISSUER:NAME`.
    pub user: String,
    /// As the token has them, ascending.
    pub groups: Vec<String>,
    /// When the token ends, in milliseconds since 1970.
    pub ends_ms: u64,
}

impl Token<'_> {
    /// The user that the token claims to be. Nothing is checked.
    pub fn user(&self, config: &IssuerConfig) -> Option<String> {
        let name = find(&self.claims, &config.user_claim)?.as_str()?;
        Some(IssuedName::User { issuer: &config.name, name }.to_string())
    }

    pub(crate) fn identity(
        &self,
        config: &IssuerConfig,
        now_ms: u64,
    ) -> Result<Identity, TokenError> {
        self.check_audience(&config.audience)?;
        let ends_ms = self.check_times(now_ms, config.leeway_ms())?;
        Ok(Identity { user: self.checked_user(config)?, groups: self.groups(config)?, ends_ms })
    }

    fn check_audience(&self, audience: &str) -> Result<(), TokenError> {
        let named = Vec::from_iter(texts(self.claims.get("aud")));
        if named.contains(&audience) {
            return Ok(());
        }
        Err(refused(format!("its audience is {}, not {audience:?}", quoted(&named.join(" ")))))
    }

    /// Returns the token's end.
    fn check_times(&self, now_ms: u64, leeway_ms: u64) -> Result<u64, TokenError> {
        let ends_ms =
            self.time_ms("exp").ok_or_else(|| refused("it has no time of expiry as a number"))?;
        if now_ms >= ends_ms.saturating_add(leeway_ms) {
            return Err(refused(format!("it expired {} s ago", (now_ms - ends_ms) / 1_000)));
        }
        match self.time_ms("nbf") {
            Some(begins_ms) if begins_ms > now_ms + leeway_ms => Err(refused(format!(
                "it is valid only in {} s; check the clocks",
                (begins_ms - now_ms) / 1_000
            ))),
            _ => Ok(ends_ms),
        }
    }

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "`as` saturates")]
    fn time_ms(&self, claim: &str) -> Option<u64> {
        Some((self.claims.get(claim)?.as_f64()? * 1_000.0) as u64)
    }

    fn checked_user(&self, config: &IssuerConfig) -> Result<String, TokenError> {
        let claim = &config.user_claim;
        let user = self.user(config).filter(|user| user.len() > config.name.len() + 1);
        let user = user.ok_or_else(|| refused(format!("it has no claim {claim} with a text")))?;
        if user.len() > ACCESS_NAME_BYTES_MAX || user.contains(|c: char| c.is_control() || c == '*')
        {
            return Err(refused(format!(
                "its {claim} has a *, a control character or over {ACCESS_NAME_BYTES_MAX} bytes"
            )));
        }
        // Anyone can enter another person's address. Some issuers send the flag as a text.
        let is_unverified = |flag: &Value| *flag != true && *flag != "true";
        if claim == "email" && self.claims.get("email_verified").is_some_and(is_unverified) {
            return Err(refused("its email is not verified"));
        }
        Ok(user)
    }

    /// Refuses groups that it can't read, because a rule may deny one of them.
    fn groups(&self, config: &IssuerConfig) -> Result<Vec<String>, TokenError> {
        let claim = &config.groups_claim;
        let value = find(&self.claims, claim).filter(|value| !value.is_null());
        // Entra puts a reference there if a user has over 200 groups.
        let is_elsewhere = self.claims.get("_claim_names").is_some_and(|it| !it[claim].is_null())
            || claim == "groups" && self.claims.contains_key("hasgroups");
        if value.is_none() && is_elsewhere {
            return Err(refused(format!(
                "its issuer has left out the claim {claim}; let it send fewer groups"
            )));
        }
        let is_text_or_texts = |value: &Value| {
            value.as_array().map_or(value.is_string(), |all| all.iter().all(Value::is_string))
        };
        if !value.is_none_or(is_text_or_texts) {
            return Err(refused(format!("its claim {claim} is no text or list of texts")));
        }
        let groups = BTreeSet::from_iter(texts(value));
        if groups.len() > limits::ISSUED_GROUPS_MAX {
            return Err(refused(format!("it has over {} groups", limits::ISSUED_GROUPS_MAX)));
        }
        Ok(groups.into_iter().map(str::to_owned).collect())
    }
}

/// Finds a claim by its path. A name may have dots itself, as in `kubernetes.io.namespace`.
fn find<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        path.match_indices('.')
            .find_map(|(at, _)| find(claims.get(&path[..at])?.as_object()?, &path[at + 1..]))
    })
}

/// The texts of a claim that is one text or a list.
fn texts(claim: Option<&Value>) -> impl Iterator<Item = &str> {
    let listed = claim.and_then(Value::as_array).into_iter().flatten();
    claim.into_iter().chain(listed).filter_map(Value::as_str)
}
