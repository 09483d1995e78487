//! The names by which rules and quotas mean the users and groups of an OpenID Connect issuer.
//!
//! Invariant: each has a colon, which no user of the cluster has. So an issuer can't name one.

use std::fmt;

const GROUP: &str = "group";
const ISSUER_BYTES_MAX: usize = 32;

/// A user or group of an issuer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IssuedName<'a> {
    /// `ISSUER:NAME`. In a rule, the name `*` means all users of the issuer.
    User { issuer: &'a str, name: &'a str },
    /// `group:ISSUER:NAME`.
    Group { issuer: &'a str, name: &'a str },
}

impl<'a> IssuedName<'a> {
    /// Returns `None` for any other name.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<IssuedName<'a>> {
        let parsed = match text.split_once(':')? {
            (GROUP, rest) => {
                rest.split_once(':').map(|(issuer, name)| Self::Group { issuer, name })?
            }
            (issuer, name) => Self::User { issuer, name },
        };
        (Self::is_issuer(parsed.issuer()) && !parsed.name().is_empty()).then_some(parsed)
    }

    /// Whether an issuer can have this name.
    #[must_use]
    pub fn is_issuer(name: &str) -> bool {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        (1..=ISSUER_BYTES_MAX).contains(&name.len())
            && name.bytes().all(is_allowed)
            && name != GROUP
    }

    #[must_use]
    pub fn issuer(self) -> &'a str {
        let (Self::User { issuer, .. } | Self::Group { issuer, .. }) = self;
        issuer
    }

    #[must_use]
    pub fn name(self) -> &'a str {
        let (Self::User { name, .. } | Self::Group { name, .. }) = self;
        name
    }
}

impl fmt::Display for IssuedName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User { issuer, name } => write!(f, "{issuer}:{name}"),
            Self::Group { issuer, name } => write!(f, "{GROUP}:{issuer}:{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_user_of_an_issuer_reads_as_a_group_or_as_one_of_another_issuer() {
        for name in ["ann", "group:acme:ops", "system:serviceaccount:shop:app", ":"] {
            for issued in [
                IssuedName::User { issuer: "k8s", name },
                IssuedName::Group { issuer: "k8s", name },
            ] {
                assert_eq!(IssuedName::parse(&issued.to_string()), Some(issued));
            }
        }
        for text in ["ann", "acme:", ":ann", "group:ops", "group:group:ops", "User:ann"] {
            assert_eq!(IssuedName::parse(text), None, "{text}");
        }
    }
}
