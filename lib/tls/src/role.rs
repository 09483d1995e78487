//! Checks a node's own certificate before it is used, at startup and on each renewal.

use rustls::pki_types::UnixTime;

use crate::causes;
use crate::certificate::Certificate;
use crate::keys::{Keys, TlsError};

/// The name of HTTP/2 in a handshake (ALPN).
pub(crate) const HTTP_2: &[u8] = b"h2";

/// Nodes offer this protocol beside HTTP/2, so that a port which also serves clients knows which
/// certificate to present. It is never selected.
pub(crate) const PEER: &[u8] = b"quipu-peer";

/// What a certificate is used for. `hosts` are the names under which it is presented.
#[derive(Debug)]
pub(crate) enum Role {
    /// A client certificate, which only the server can check.
    Client,
    /// As `Client`, towards a web server.
    WebClient,
    /// As `Client`, towards `quipu-sql`.
    SqlClient,
    /// Used between nodes, which connect to the first of `hosts` and recognise nodes by `subject`.
    Node { hosts: Vec<String>, subject: String },
    /// Presented to clients only. They may trust authorities that the node does not know.
    Server { hosts: Vec<String> },
}

impl Role {
    /// Returns the ALPN protocols to offer on outgoing connections.
    pub(crate) fn protocols(&self) -> &'static [&'static [u8]] {
        match self {
            Role::Node { .. } => &[HTTP_2, PEER],
            Role::Client | Role::Server { .. } => &[HTTP_2],
            Role::WebClient => &[b"http/1.1"],
            Role::SqlClient => &[b"postgresql"],
        }
    }

    /// Checks the certificate for this role. A renewal must keep each host that `before` covers.
    pub(crate) fn check(&self, keys: &Keys, before: Option<&Keys>) -> Result<(), TlsError> {
        let Some((file, _)) = &keys.files.own else { return Ok(()) };
        self.check_own(keys, before).map_err(|reason| TlsError::new(file, reason))
    }

    fn check_own(&self, keys: &Keys, before: Option<&Keys>) -> Result<(), String> {
        let (own, hosts, needed) = match self {
            Role::Client | Role::WebClient | Role::SqlClient => return Ok(()),
            Role::Node { hosts, subject } => {
                let own = keys.verified()?;
                check_subject(&own, subject)?;
                (own, hosts, hosts.first())
            }
            Role::Server { hosts } => {
                let own = keys.chain.first().and_then(|der| Certificate::parse(der));
                let has_none = !hosts.iter().any(|host| keys.has_host(host));
                (own.ok_or(causes::MALFORMED)?, hosts, hosts.last().filter(|_| has_none))
            }
        };
        let kept = hosts.iter().filter(|host| before.is_some_and(|old| old.has_host(host)));
        let missing = needed.into_iter().chain(kept).find(|host| !keys.has_host(host));
        let cause = invalid_now(&own)
            .or_else(|| (!own.is_for_servers).then(|| causes::NOT_FOR_SERVERS.to_owned()))
            .or_else(|| missing.map(|host| causes::lacks_host(host)))
            .or_else(|| match self {
                Role::Server { .. } => broken_chain(keys, &own),
                Role::Client | Role::WebClient | Role::SqlClient | Role::Node { .. } => None,
            });
        cause
            .map_or(Ok(()), |cause| Err(format!("the certificate of {own} can't be used: {cause}")))
    }
}

/// Why a certificate is outside its period of validity.
fn invalid_now(certificate: &Certificate) -> Option<String> {
    let begins = certificate.begins_ms / 1_000;
    let ends = certificate.ends_ms / 1_000;
    match UnixTime::now().as_secs() {
        now if now < begins => Some(causes::not_begun(begins)),
        now if now > ends => Some(causes::ended(ends)),
        _ => None,
    }
}

/// Checks the chain of `own` as far as its file goes: only clients know the root.
fn broken_chain(keys: &Keys, own: &Certificate) -> Option<String> {
    if keys.has_unrelated_chain() {
        return Some(format!(
            "none of the certificates after it has signed it; replace them with the chain of its \
             issuer {:.200}",
            own.issuer
        ));
    }
    let above = Vec::from_iter(keys.chain.iter().skip(1).filter_map(|der| Certificate::parse(der)));
    let mut name = &own.issuer;
    for _ in 0..above.len() {
        // Among certificates of the same name, a client picks a valid one.
        let named = above.iter().filter(|issuer| issuer.distinguished_name == *name);
        let issuer = named.min_by_key(|issuer| invalid_now(issuer).is_some())?;
        if let Some(cause) = invalid_now(issuer) {
            return Some(format!("its chain has the certificate of {issuer}, and {cause}"));
        }
        name = &issuer.issuer;
    }
    None
}

/// Checks that a certificate's subject marks it as a node's.
pub(crate) fn check_subject(certificate: &Certificate, part: &str) -> Result<(), String> {
    if certificate.subject.iter().any(|attribute| attribute == part) {
        Ok(())
    } else {
        Err(format!(
            "the certificate of {certificate} lacks {part}; issue it with that in its subject, or \
             change tls-node-subject"
        ))
    }
}
