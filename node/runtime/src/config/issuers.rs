//! The file of `oidc-issuers`: the OpenID Connect issuers whose tokens a node accepts.
//!
//! They are no setting of the cluster: an issuer can name any of its users, so only who controls a
//! node may add one, and a restore brings none.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use node_core::access::IssuedName;
use quipu_secure::web;
use serde::Deserialize;

use crate::limits;

/// One table of the file. docs/operating/openid.md describes the keys.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct IssuerConfig {
    /// The table's name, with which the names of the issuer's users begin.
    #[serde(skip)]
    pub name: String,
    /// Exactly the claim `iss`.
    pub url: String,
    pub audience: String,
    pub user_claim: String,
    pub groups_claim: String,
    /// How long after its end, and before its beginning, a token is accepted.
    pub leeway_seconds: u16,
    /// Replaces the `jwks_uri` of the issuer's configuration.
    pub keys_url: Option<String>,
    /// A PEM file with the authorities to trust; `None`: those of the system.
    pub authority: Option<PathBuf>,
    /// A file with the token that the issuer demands for its keys, as Kubernetes does.
    pub token_file: Option<PathBuf>,
    /// The public client as which the console signs in; `None`: the console does not offer it.
    pub client_id: Option<String>,
    /// What the console asks for, separated by spaces.
    pub scope: String,
}

impl Default for IssuerConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            url: String::new(),
            audience: String::new(),
            user_claim: "sub".to_owned(),
            groups_claim: "groups".to_owned(),
            // As Kafka's sasl.oauthbearer.clock.skew.seconds.
            leeway_seconds: 30,
            keys_url: None,
            authority: None,
            token_file: None,
            client_id: None,
            scope: "openid profile".to_owned(),
        }
    }
}

impl IssuerConfig {
    pub fn leeway_ms(&self) -> u64 {
        u64::from(self.leeway_seconds) * 1_000
    }

    fn check(&self) -> Result<(), String> {
        if !IssuedName::is_issuer(&self.name) {
            return Err("name it by up to 32 small letters, digits and -, and not `group`".into());
        }
        if self.url.is_empty() || self.audience.is_empty() {
            return Err("it needs a url and an audience".into());
        }
        // Kubernetes' issuer may be no URL at all.
        let fetched = self.keys_url.as_ref().unwrap_or(&self.url);
        if !web::is_protected(fetched) {
            return Err(format!("keys are fetched only by https, or on loopback; not {fetched}"));
        }
        match [&self.authority, &self.token_file].into_iter().flatten().find(|it| !it.is_file()) {
            Some(missing) => Err(format!("there is no file {}", missing.display())),
            None => Ok(()),
        }
    }
}

pub(super) fn read(path: &Path) -> Result<Vec<IssuerConfig>, String> {
    parse(&super::file::read_bounded(path).map_err(|error| format!("can't read it: {error}"))?)
}

fn parse(text: &str) -> Result<Vec<IssuerConfig>, String> {
    let tables: BTreeMap<String, IssuerConfig> = toml::from_str(text).map_err(|error| {
        let line = error.span().map_or(0, |span| text[..span.start].matches('\n').count()) + 1;
        format!("line {line}: {}; each issuer is a table such as [acme]", error.message())
    })?;
    if tables.len() > limits::ISSUERS_MAX {
        return Err(format!("name at most {} issuers", limits::ISSUERS_MAX));
    }
    let mut issuers = Vec::<IssuerConfig>::new();
    for (name, table) in tables {
        let issuer = IssuerConfig { name, ..table };
        issuer.check().map_err(|reason| format!("[{}]: {reason}", issuer.name))?;
        if let Some(other) = issuers.iter().find(|other| other.url == issuer.url) {
            return Err(format!("[{}] and [{}] have the same url", other.name, issuer.name));
        }
        issuers.push(issuer);
    }
    Ok(issuers)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "url = 'https://a.example'\naudience = 'quipu'\n";

    #[test]
    fn an_issuer_needs_only_its_url_and_an_audience() {
        let issuers = parse(&format!("[acme]\n{KEYS}")).unwrap();
        let expected = IssuerConfig {
            name: "acme".to_owned(),
            url: "https://a.example".to_owned(),
            audience: "quipu".to_owned(),
            ..IssuerConfig::default()
        };
        assert_eq!(issuers, [expected]);
    }

    #[test]
    fn a_file_that_cannot_work_is_refused_with_its_cause() {
        for (text, cause) in [
            (KEYS.to_owned(), "each issuer is a table"),
            (format!("[acme]\n{KEYS}audiences = 'a'"), "line 4: unknown field `audiences`"),
            ("[acme]\nurl = 'https://a.example'".to_owned(), "[acme]: it needs a url and an"),
            ("[acme]\nurl = 'http://a.example'\naudience = 'a'".to_owned(), "only by https"),
            (format!("[group]\n{KEYS}"), "not `group`"),
            (format!("['a:b']\n{KEYS}"), "small letters"),
            (format!("[a]\n{KEYS}[b]\n{KEYS}"), "[a] and [b] have the same url"),
            (format!("[a]\n{KEYS}authority = 'missing.pem'"), "no file missing.pem"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
