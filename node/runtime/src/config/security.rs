//! The settings of security (docs/operating/security.md).

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use quipu_secure::TlsFiles;
use regex::Regex;

use super::node_config::InvalidConfig;

/// How far a node is closed. Nodes of neighbouring steps work together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Security {
    /// No TLS and no logins.
    Off,
    /// Both are there, and a caller without a login may still do everything.
    Offer,
    /// Every client logs in, and nodes prove themselves by certificates.
    Require,
    /// The same, and nothing is spoken without TLS.
    Closed,
}

/// These settings of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecurityConfig {
    /// `security`.
    pub step: Security,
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
            step: Security::Off,
            authority: None,
            certificate: None,
            key: None,
            peer_certificate: None,
            peer_key: None,
            node_subject: "OU=quipu-nodes".to_owned(),
            user_subject: "(?:CN=|DNS:)(.+)".to_owned(),
            connections_per_address_max: 10_000,
            audit_days: 90,
            is_simulated: false,
        }
    }
}

impl SecurityConfig {
    /// `None`: there is no TLS.
    pub fn files(&self) -> Option<TlsFiles> {
        let own = Some((self.certificate.clone()?, self.key.clone()?));
        Some(TlsFiles { authority: self.authority.clone()?, own })
            .filter(|_| self.step > Security::Off)
    }

    /// What a whole name in a certificate must match; its one group is the user's name.
    pub fn user_rule(&self) -> Result<Regex, InvalidConfig> {
        let rule = Regex::new(&format!("^(?:{})$", self.user_subject)).ok();
        rule.filter(|rule| rule.captures_len() == 2).ok_or_else(|| InvalidConfig {
            key: "tls-user-subject",
            reason: "write a regular expression with one group, such as CN=(.+)".to_owned(),
        })
    }

    pub fn check(&self) -> Result<(), InvalidConfig> {
        if self.step > Security::Off && self.files().is_none() && !self.is_simulated {
            let reason =
                format!("`{}` needs tls-authority, tls-certificate and tls-key", self.step);
            return Err(InvalidConfig { key: "security", reason });
        }
        if self.peer_certificate.is_some() != self.peer_key.is_some() {
            let reason = "set it and tls-peer-key together".to_owned();
            return Err(InvalidConfig { key: "tls-peer-certificate", reason });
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
        all.find(|step| step.to_string() == text).ok_or("write off, offer, require or closed")
    }
}
