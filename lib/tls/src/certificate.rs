//! Parses the names and validity period of a certificate. `keyring` decides whether to trust it.

use std::fmt::{self, Write as _};
use std::net::IpAddr;

use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{ExtendedKeyUsage, SubjectAltName};
use x509_cert::name::Name;
use x509_cert::time::Time;

/// The object identifier of the extended key usage `serverAuth` (RFC 5280), as DER.
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];

/// The identity and validity period in an X.509 certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The subject's attributes, such as `CN=ann`, kept separate so that no value can impersonate
    /// another attribute. Values are escaped as in RFC 4514.
    pub subject: Vec<String>,
    /// The whole subject as in RFC 4514, such as `CN=ann,O=Acme`.
    pub distinguished_name: String,
    /// The issuer's distinguished name, in the same format.
    pub issuer: String,
    /// The subject alternative names in the certificate's order, as OpenSSL writes them: `DNS:…`,
    /// `URI:…`, `email:…` and `IP:…`.
    pub alternative_names: Vec<String>,
    /// Start of the validity period, in milliseconds since 1970.
    pub begins_ms: u64,
    /// End of the validity period, in milliseconds since 1970.
    pub ends_ms: u64,
    /// The extended key usage is absent or includes `serverAuth`.
    pub is_for_servers: bool,
}

impl Certificate {
    /// Parses a certificate in DER. Returns `None` if it is not valid X.509.
    #[must_use]
    pub fn parse(der: &[u8]) -> Option<Certificate> {
        let parsed = x509_cert::Certificate::from_der(der).ok()?;
        let signed = parsed.tbs_certificate();
        let names =
            signed.filter_extensions::<SubjectAltName>().flatten().flat_map(|(_, names)| names.0);
        let mut usages = signed.filter_extensions::<ExtendedKeyUsage>().flatten();
        let is_for_servers =
            usages.all(|(_, usage)| usage.0.iter().any(|oid| oid.as_bytes() == SERVER_AUTH));
        let ms = |time: Time| u64::try_from(time.to_unix_duration().as_millis()).ok();
        let certificate = Certificate {
            subject: signed.subject().iter().map(attribute).collect::<Option<_>>()?,
            distinguished_name: distinguished_name(signed.subject())?,
            issuer: distinguished_name(signed.issuer())?,
            alternative_names: names.filter_map(|name| alternative_name(&name)).collect(),
            begins_ms: ms(signed.validity().not_before)?,
            ends_ms: ms(signed.validity().not_after)?,
            is_for_servers,
        };
        Some(certificate)
    }

    /// Removes the RFC 4514 escapes from a subject value: `Doe\, Jane` becomes `Doe, Jane`. Control
    /// characters stay escaped.
    #[must_use]
    pub fn unescape(value: &str) -> String {
        let mut plain = String::new();
        let mut rest = value.chars().peekable();
        while let Some(next) = rest.next() {
            let escaped = rest.next_if(|char| next == '\\' && "\"+,;<>\\# ".contains(*char));
            plain.push(escaped.unwrap_or(next));
        }
        plain
    }
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = if self.subject.is_empty() { &self.alternative_names } else { &self.subject };
        write!(f, "{:.200}", names.join(","))
    }
}

/// Formats a name as in RFC 4514, which has its last part first.
fn distinguished_name(name: &Name) -> Option<String> {
    let parts = name
        .iter_rdn()
        .map(|part| Some(part.iter().map(attribute).collect::<Option<Vec<_>>>()?.join("+")));
    let mut parts = parts.collect::<Option<Vec<_>>>()?;
    parts.reverse();
    Some(parts.join(","))
}

/// Formats an attribute, such as `CN=ann`. Stored users and permissions contain this text, so it
/// does not follow the library's newer names.
fn attribute(attribute: &AttributeTypeAndValue) -> Option<String> {
    let mut text = String::new();
    // `to_string` would panic if the value can't be encoded.
    write!(text, "{attribute}").ok()?;
    if let Some(value) = text.strip_prefix("GN=") {
        text = format!("GIVENNAME={value}");
    } else if text.starts_with("PKCS-9-") {
        text = format!("{}=#", attribute.oid);
        for byte in attribute.value.to_der().ok()? {
            write!(text, "{byte:02x}").ok()?;
        }
    }
    Some(text)
}

/// Formats an alternative name, unless it could pass for an escaped value or break a log line.
fn alternative_name(name: &GeneralName) -> Option<String> {
    let text = match name {
        GeneralName::DnsName(name) => format!("DNS:{}", name.as_str()),
        GeneralName::UniformResourceIdentifier(name) => format!("URI:{}", name.as_str()),
        GeneralName::Rfc822Name(name) => format!("email:{}", name.as_str()),
        GeneralName::IpAddress(address) => {
            let v4 = <[u8; 4]>::try_from(address.as_bytes()).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(address.as_bytes()).map(IpAddr::from);
            format!("IP:{}", v4.or(v6).ok()?)
        }
        _ => return None,
    };
    text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\').then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_written_as_stored_permissions_have_them() {
        for text in [
            r"CN=Doe\, Jane,OU=a+OU=b,O=Acme,L=Lima,ST=Lima,C=PE",
            "GIVENNAME=Ann,SN=Doe,UID=7,DC=example",
            "1.2.840.113549.1.9.2=#0c0161,1.2.3.4=#0c0162",
        ] {
            assert_eq!(distinguished_name(&text.parse().unwrap()).unwrap(), text);
        }
    }

    #[test]
    fn escapes_are_removed_once() {
        assert_eq!(Certificate::unescape(r"Doe\, Jane"), "Doe, Jane");
        assert_eq!(Certificate::unescape(r"a\\\,b"), r"a\,b");
        assert_eq!(Certificate::unescape(r"a\0ab\"), r"a\0ab\");
    }
}
