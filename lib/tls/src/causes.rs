//! Explains to an operator why a certificate is rejected and how to fix it. The errors of rustls
//! and webpki print only the names of their variants.

use std::time::Duration;

use rustls::{CertificateError, Error, ExtendedKeyPurpose};
use x509_cert::der::DateTime;

pub(crate) const NOT_FOR_SERVERS: &str =
    "it is not valid for servers; issue it with serverAuth in its extendedKeyUsage";

const NOT_FOR_CLIENTS: &str = "it is not valid for clients; issue it with clientAuth in its \
    extendedKeyUsage (a node can instead use another one between nodes: tls-peer-certificate)";

pub(crate) const MALFORMED: &str =
    "it is not well-formed X.509; check it with `openssl x509 -text`, and issue it again";

/// Returns an explanation that is meant to follow a sentence naming the certificate.
pub(crate) fn of(error: &Error) -> String {
    let Error::InvalidCertificate(error) = error else { return MALFORMED.to_owned() };
    let cause = match error {
        CertificateError::ExpiredContext { not_after, .. } => return ended(not_after.as_secs()),
        CertificateError::NotValidYetContext { not_before, .. } => {
            return not_begun(not_before.as_secs());
        }
        CertificateError::NotValidForNameContext { expected, .. } => {
            return lacks_host(&expected.to_str());
        }
        CertificateError::Expired => "it ends before it begins; issue it again",
        CertificateError::UnknownIssuer => {
            "no trusted authority has signed it; add its authority to the file of authorities, \
             and put any intermediate certificates after it in its own file"
        }
        CertificateError::BadSignature => {
            "its signature is not from the trusted authority of that name; if the authority has a \
             new key, add its new certificate to the file of authorities"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "it is signed by an algorithm that is not supported, such as SHA-1 or P-521; sign it \
             with SHA-256 or SHA-384, by RSA of 2048 bits or more, P-256, P-384 or Ed25519"
        }
        CertificateError::InvalidPurposeContext { required, .. } => match required {
            ExtendedKeyPurpose::ServerAuth => NOT_FOR_SERVERS,
            _ => NOT_FOR_CLIENTS,
        },
        CertificateError::Other(other) => other.0.downcast_ref().map_or(MALFORMED, of_webpki),
        _ => MALFORMED,
    };
    cause.to_owned()
}

pub(crate) fn ended(seconds: u64) -> String {
    format!("it ended at {}; renew it", date(seconds))
}

pub(crate) fn not_begun(seconds: u64) -> String {
    format!("it is valid only from {}; wait, or correct the clock", date(seconds))
}

pub(crate) fn lacks_host(host: &str) -> String {
    format!("it is not valid for {host}; issue it with that host in its subjectAltName")
}

fn of_webpki(error: &webpki::Error) -> &'static str {
    match error {
        webpki::Error::UnsupportedCertVersion => {
            "it has X.509 version 1, and version 3 is needed; sign it again with an extension, as \
             by `openssl x509 -req -extfile FILE` with the line basicConstraints=CA:FALSE in FILE"
        }
        webpki::Error::CaUsedAsEndEntity => {
            "it is an authority's certificate (CA:TRUE), as `openssl req -x509` makes by default; \
             issue it with basicConstraints=CA:FALSE, or use `quipu certificate`"
        }
        webpki::Error::EndEntityUsedAsCa => {
            "its issuer is no authority; issue that with basicConstraints=CA:TRUE"
        }
        webpki::Error::PathLenConstraintViolated | webpki::Error::MaximumPathDepthExceeded => {
            "its chain is longer than its authorities allow; have it signed closer to the root"
        }
        webpki::Error::NameConstraintViolation => {
            "it has a name that its authority may not sign; issue it within the nameConstraints"
        }
        webpki::Error::UnsupportedCriticalExtension => {
            "it has a critical extension that is not supported; issue it without `critical` there"
        }
        _ => MALFORMED,
    }
}

fn date(seconds: u64) -> String {
    let time = DateTime::from_unix_duration(Duration::from_secs(seconds));
    time.map_or_else(|_| format!("{seconds} s after 1970"), |time| time.to_string())
}
