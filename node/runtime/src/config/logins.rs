//! The logins that each listener accepts (docs/operating/security.md).

use std::fmt;
use std::str::FromStr;

use super::node_config::{InvalidConfigError, NodeConfig, invalid};
use super::security::Security;

/// A way to log in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginMethod {
    /// No login: the caller is the user `ANONYMOUS`, as in Kafka.
    Anonymous,
    Certificate,
    Password,
    /// A token that the cluster has made.
    Token,
    /// A token of an issuer in `oidc-issuers`.
    Oidc,
}

/// The methods of one listener, a bit for each. Without any, the listener follows `security`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Logins(u8);

/// The settings `logins`, `kafka-logins` and `api-logins`, in the order of the listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListenerLogins {
    pub grpc: Vec<Logins>,
    pub kafka: Vec<Logins>,
    pub api: Logins,
}

impl LoginMethod {
    const ALL: [LoginMethod; 5] =
        [Self::Anonymous, Self::Certificate, Self::Password, Self::Token, Self::Oidc];

    pub fn name(self) -> &'static str {
        match self {
            Self::Anonymous => "anonymous",
            Self::Certificate => "certificate",
            Self::Password => "password",
            Self::Token => "token",
            Self::Oidc => "oidc",
        }
    }
}

impl Logins {
    pub fn is_default(self) -> bool {
        self.0 == 0
    }

    pub fn has(self, method: LoginMethod) -> bool {
        self.names(method) || self.is_default() && method != LoginMethod::Anonymous
    }

    /// Whether the listener closes connections without TLS, whatever `security` says.
    pub fn needs_tls(self) -> bool {
        !self.is_default() && !self.has(LoginMethod::Anonymous)
    }

    fn names(self, method: LoginMethod) -> bool {
        self.0 & 1 << method as u8 != 0
    }
}

impl fmt::Display for Logins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = LoginMethod::ALL.into_iter().filter(|method| self.names(*method));
        let text = Vec::from_iter(named.map(LoginMethod::name)).join("+");
        f.write_str(if self.is_default() { "any" } else { &text })
    }
}

impl FromStr for Logins {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "any" {
            return Ok(Logins::default());
        }
        text.split('+').try_fold(Logins::default(), |logins, name| {
            let method = LoginMethod::ALL.into_iter().find(|method| method.name() == name.trim());
            let wanted = "write any, or some of anonymous, certificate, password, token and oidc, \
                          joined by +";
            Ok(Logins(logins.0 | 1 << method.ok_or(wanted)? as u8))
        })
    }
}

impl NodeConfig {
    pub(super) fn check_logins(&self) -> Result<(), InvalidConfigError> {
        let ListenerLogins { grpc, kafka, api } = &self.security.logins;
        for (key, logins, listen_key, listener_count) in [
            ("logins", &grpc[..], "listen", self.grpc_listeners().len()),
            ("kafka-logins", &kafka[..], "kafka-listen", self.kafka_listeners().len()),
            ("api-logins", &[*api][..], "api-listen", usize::from(self.api_listen.is_some())),
        ] {
            if logins.iter().all(|logins| logins.is_default()) {
                continue;
            }
            if self.security.mode < Security::Require {
                return invalid(key, "needs security=require or closed");
            }
            if logins.len() != listener_count {
                let reason = format!("needs one value for each address of {listen_key}");
                return invalid(key, reason);
            }
            let has_oidc = logins.iter().any(|logins| logins.names(LoginMethod::Oidc));
            if has_oidc && self.security.issuers.is_empty() {
                return invalid(key, "has oidc, but oidc-issuers names no issuer");
            }
        }
        if self.security.mode == Security::Off && !self.security.issuers.is_empty() {
            return invalid("oidc-issuers", "has no effect with security=off");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::config::load;

    #[test]
    fn a_listener_has_the_methods_that_it_names() {
        let methods = |text: &str| {
            let logins: Logins = text.parse().unwrap();
            assert_eq!(logins.to_string(), text);
            (LoginMethod::ALL.map(|method| u8::from(logins.has(method))), logins.needs_tls())
        };
        assert_eq!(methods("any"), ([0, 1, 1, 1, 1], false));
        assert_eq!(methods("certificate+oidc"), ([0, 1, 0, 0, 1], true));
        assert_eq!(methods("anonymous+password"), ([1, 0, 1, 0, 0], false));
    }

    #[test]
    fn logins_that_would_not_hold_are_refused() {
        let secure = "--security require --tls-authority a --tls-certificate c --tls-key k";
        for (flags, message) in [
            ("--logins token".to_owned(), "needs security=require"),
            (format!("{secure} --logins sasl"), "joined by +"),
            (format!("{secure} --logins any,token"), "each address of listen"),
            (format!("{secure} --kafka-logins token"), "each address of kafka-listen"),
            (format!("{secure} --logins oidc"), "names no issuer"),
        ] {
            let line = format!("quipud --node-id 1 --data-dir d {flags}");
            let error = load(line.split(' ').map(OsString::from), []).unwrap_err().to_string();
            assert!(error.contains(message), "{flags}: {error}");
        }
    }
}
