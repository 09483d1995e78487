//! What a certificate says of its owner. Whether to believe it is decided in `keyring`.

use std::fmt;

use x509_cert::der::Decode as _;

/// Whose a certificate is, and until when.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// Each part by itself, such as `CN=ann`, so that no value can pass for another part.
    pub subject: Vec<String>,
    /// Milliseconds since 1970.
    pub ends_ms: u64,
}

impl Certificate {
    /// `None`: the bytes are no X.509 certificate.
    #[must_use]
    pub fn parse(der: &[u8]) -> Option<Certificate> {
        let signed = x509_cert::Certificate::from_der(der).ok()?.tbs_certificate;
        let parts = signed.subject.0.iter().flat_map(|part| part.0.iter());
        let text = |part| {
            let mut text = String::new();
            fmt::write(&mut text, format_args!("{part}")).ok().map(|()| text)
        };
        let ends_ms = signed.validity.not_after.to_unix_duration().as_millis().try_into().ok()?;
        Some(Certificate { subject: parts.map(text).collect::<Option<_>>()?, ends_ms })
    }
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.200}", self.subject.join(","))
    }
}
