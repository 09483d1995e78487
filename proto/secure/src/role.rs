//! What a node's own certificate must have before it is used, at a start and at each renewal.

use rustls::pki_types::UnixTime;

use crate::causes;
use crate::certificate::Certificate;
use crate::keys::{Keys, TlsError};

/// The name of HTTP/2 in a handshake (ALPN).
pub(crate) const HTTP_2: &[u8] = b"h2";

/// Nodes offer it beside HTTP/2, so that a port which also serves clients knows which certificate
/// to show. It is never chosen.
pub(crate) const PEER: &[u8] = b"quipu-peer";

/// What a certificate is used for. `hosts` are those at which it is shown.
#[derive(Debug)]
pub(crate) enum Role {
    /// Only a server can judge it.
    Client,
    /// Between nodes, which connect to the first of `hosts`, and know each other by `subject`.
    Node { hosts: Vec<String>, subject: String },
    /// Shown to clients only. They may trust authorities that the node does not know.
    Server { hosts: Vec<String> },
}

impl Role {
    /// What it offers when it connects.
    pub(crate) fn protocols(&self) -> &'static [&'static [u8]] {
        match self {
            Role::Node { .. } => &[HTTP_2, PEER],
            Role::Client | Role::Server { .. } => &[HTTP_2],
        }
    }

    /// A renewal must also keep each host that the certificate `before` it has.
    pub(crate) fn check(&self, keys: &Keys, before: Option<&Keys>) -> Result<(), TlsError> {
        let Some((file, _)) = &keys.files.own else { return Ok(()) };
        self.check_own(keys, before).map_err(|reason| TlsError::new(file, reason))
    }

    fn check_own(&self, keys: &Keys, before: Option<&Keys>) -> Result<(), String> {
        let (own, hosts, needed) = match self {
            Role::Client => return Ok(()),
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
        let kept = hosts.iter().filter(|host| before.is_some_and(|it| it.has_host(host)));
        let missing = needed.into_iter().chain(kept).find(|host| !keys.has_host(host));
        let (now, begins, ends) =
            (UnixTime::now().as_secs(), own.begins_ms / 1_000, own.ends_ms / 1_000);
        let cause = match missing {
            _ if now < begins => causes::not_begun(begins),
            _ if now > ends => causes::ended(ends),
            _ if !own.is_for_servers => causes::NOT_FOR_SERVERS.to_owned(),
            Some(host) => causes::lacks_host(host),
            None => return Ok(()),
        };
        Err(format!("the certificate of {own} can't be used: {cause}"))
    }
}

/// Whether a certificate is a node's.
pub(crate) fn check_subject(certificate: &Certificate, part: &str) -> Result<(), String> {
    match certificate.subject.iter().any(|it| it == part) {
        true => Ok(()),
        false => Err(format!(
            "the certificate of {certificate} lacks {part}; issue it with that in its subject, or \
             change tls-node-subject"
        )),
    }
}
