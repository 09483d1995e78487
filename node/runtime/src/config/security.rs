//! The TLS and login settings (docs/operating/security.md).

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use quipu_secure::TlsFiles;
use regex::Regex;

use super::issuers::IssuerConfig;
use super::logins::ListenerLogins;
use super::node_config::InvalidConfigError;

/// The security mode. Nodes in adjacent modes interoperate, which allows a rolling change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Security {
    /// No TLS and no logins.
    Off,
    /// TLS and logins are available, but an unauthenticated client may still do everything.
    Offer,
    /// Every client must log in, and nodes authenticate with certificates.
    Require,
    /// Like `Require`, and every connection must use TLS.
    Closed,
}

/// The security settings of one node. Each field's comment names its setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecurityConfig {
    /// `security`.
    pub mode: Security,
    /// `tls-authority`.
    pub authority: Option<PathBuf>,
    /// `tls-certificate`.
    pub certificate: Option<PathBuf>,
    /// `tls-key`.
    pub key: Option<PathBuf>,
    /// `tls-peer-certificate`.
    pub peer_certificate: Option<PathBuf>,
    /// `tls-peer-key`.
    pub peer_key: Option<PathBuf>,
    /// `tls-node-subject`.
    pub node_subject: String,
    /// `tls-user-subject`.
    pub user_subject: String,
    /// `oidc-issuers`.
    pub issuers_file: Option<PathBuf>,
    /// The contents of that file.
    pub issuers: Vec<IssuerConfig>,
    pub logins: ListenerLogins,
    /// `max-connections-per-address`.
    pub connections_per_address_max: u64,
    /// `audit-retention-days`.
    pub audit_days: u64,
    /// Not a setting. A simulation has no TLS, whose bytes are random, and counts as encrypted.
    pub is_simulated: bool,
}

impl Default for SecurityConfig {
    fn default() -> Self {
        Self {
            mode: Security::Off,
            authority: None,
            certificate: None,
            key: None,
            peer_certificate: None,
            peer_key: None,
            node_subject: "OU=quipu-nodes".to_owned(),
            user_subject: "(?:CN=|DNS:)(.+)".to_owned(),
            issuers_file: None,
            issuers: Vec::new(),
            logins: ListenerLogins::default(),
            connections_per_address_max: 10_000,
            audit_days: 90,
            is_simulated: false,
        }
    }
}

impl SecurityConfig {
    /// The TLS files; `None` if TLS is off.
    pub fn files(&self) -> Option<TlsFiles> {
        let own = Some((self.certificate.clone()?, self.key.clone()?));
        (self.mode > Security::Off).then_some(TlsFiles { authority: self.authority.clone()?, own })
    }

    /// The pattern that a whole name in a certificate must match; its one group is the user name.
    pub fn user_rule(&self) -> Result<Regex, InvalidConfigError> {
        let rule = Regex::new(&format!("^(?:{})$", self.user_subject)).ok();
        rule.filter(|rule| rule.captures_len() == 2).ok_or_else(|| InvalidConfigError {
            key: "tls-user-subject",
            reason: "write a regular expression with one group, such as CN=(.+)".to_owned(),
        })
    }

    pub fn check(&self) -> Result<(), InvalidConfigError> {
        if self.mode > Security::Off && self.files().is_none() && !self.is_simulated {
            let reason =
                format!("`{}` needs tls-authority, tls-certificate and tls-key", self.mode);
            return Err(InvalidConfigError { key: "security", reason });
        }
        if self.peer_certificate.is_some() != self.peer_key.is_some() {
            let reason = "set it and tls-peer-key together".to_owned();
            return Err(InvalidConfigError { key: "tls-peer-certificate", reason });
        }
        self.user_rule().map(drop)
    }
}

impl fmt::Display for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Offer => "offer",
            Self::Require => "require",
            Self::Closed => "closed",
        })
    }
}

impl FromStr for Security {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Off, Self::Offer, Self::Require, Self::Closed].into_iter();
        all.find(|mode| mode.to_string() == text).ok_or("write off, offer, require or closed")
    }
}
