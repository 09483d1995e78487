//! Turns the contents of the TLS files into rustls configurations.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, CipherSuite, ClientConfig, DigitallySignedStruct, DistinguishedName,
    OtherError, RootCertStore, ServerConfig, SignatureScheme,
};

use crate::causes;
use crate::certificate::Certificate;

/// File size limit: five times the bundle of all public authorities.
const FILE_BYTES_MAX: u64 = 1 << 20;

const NO_CERTIFICATE: &str = "it has no certificate in PEM; convert DER with `openssl x509 -inform \
    der`, or PKCS #12 with `openssl pkcs12 -nokeys`";

const NO_KEY: &str = "it has no private key in PEM; name the key's file, or convert DER with \
    `openssl pkey -inform der`, or PKCS #12 with `openssl pkcs12 -nocerts -noenc`";

const ENCRYPTED_KEY: &str =
    "the key has a password; remove it with `openssl pkey -in FILE -out NEW_FILE`";

const UNSUPPORTED_KEY: &str = "this kind of key is not supported; make one of RSA with 2048 to \
    4096 bits, of the named curve P-256 or P-384, or of Ed25519";

/// The PEM files of one side of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of all trusted authorities.
    pub authority: PathBuf,
    /// This side's certificate, followed by any intermediates, and its private key.
    pub own: Option<(PathBuf, PathBuf)>,
}

/// An unusable TLS file. The message never quotes the file's contents.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", file.display())]
pub struct TlsError {
    file: PathBuf,
    reason: String,
}

/// The contents of the authority, certificate and key files.
pub(crate) type Texts = [Vec<u8>; 3];

pub(crate) struct Keys {
    pub(crate) files: TlsFiles,
    pub(crate) client: Arc<ClientConfig>,
    /// `None` without a certificate of its own.
    pub(crate) server: Option<ServerConfig>,
    trust: Arc<dyn ClientCertVerifier>,
    /// This side's certificate, then its intermediates.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    authorities: Vec<Certificate>,
}

/// Verifies an optional client certificate, and names the certificate in a rejection.
#[derive(Debug)]
struct NamingVerifier(Arc<dyn ClientCertVerifier>);

impl TlsFiles {
    pub(crate) fn read(&self) -> Result<Texts, TlsError> {
        Ok(match &self.own {
            Some((certificate, key)) => [read(&self.authority)?, read(certificate)?, read(key)?],
            None => [read(&self.authority)?, Vec::new(), Vec::new()],
        })
    }
}

impl TlsError {
    pub(crate) fn new(file: &Path, reason: impl ToString) -> TlsError {
        TlsError { file: file.to_owned(), reason: reason.to_string() }
    }
}

impl Keys {
    /// `protocols` are offered by ALPN on outgoing connections.
    pub(crate) fn new(
        files: &TlsFiles,
        [authority, own, key]: &Texts,
        protocols: &[&[u8]],
    ) -> Result<Keys, TlsError> {
        const VERSIONS: &str = "ring has TLS 1.2 and 1.3";
        let listed = certificates(&files.authority, authority)?;
        let authorities = listed.iter().filter_map(|der| Certificate::parse(der)).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed);
        let roots = Arc::new(roots);
        let provider = provider();
        let trust = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let trust =
            trust.build().map_err(|_| TlsError::new(&files.authority, causes::MALFORMED))?;
        let client = ClientConfig::builder_with_provider(provider.clone());
        let client = client.with_safe_default_protocol_versions().expect(VERSIONS);
        let client = client.with_root_certificates(roots);
        let (mut client, server, chain) = match &files.own {
            None => (client.with_no_client_auth(), None, Vec::new()),
            Some(own_files) => {
                let chain = certificates(&own_files.0, own)?;
                let key = private_key(&own_files.1, key)?;
                let unusable = |error| unusable(own_files, &error);
                let client = client.with_client_auth_cert(chain.clone(), key.clone_key());
                let server = ServerConfig::builder_with_provider(provider);
                let server = server.with_safe_default_protocol_versions().expect(VERSIONS);
                let server =
                    server.with_client_cert_verifier(Arc::new(NamingVerifier(trust.clone())));
                let mut server = server.with_single_cert(chain.clone(), key).map_err(unusable)?;
                // Connections are few and long-lived, so session resumption would save nothing.
                (server.session_storage, server.send_tls13_tickets) =
                    (Arc::new(NoServerSessionStorage {}), 0);
                (client.map_err(unusable)?, Some(server), chain)
            }
        };
        client.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        client.resumption = Resumption::disabled();
        let files = files.clone();
        let client = Arc::new(client);
        Ok(Keys { files, client, server, trust, chain, authorities })
    }

    /// Verifies this side's certificate as a server with the same authorities would for a client.
    pub(crate) fn verified(&self) -> Result<Certificate, String> {
        let (own, above) = self.chain.split_first().ok_or("there is no certificate")?;
        verified(&*self.trust, own, above)
    }

    /// Whether the certificate file has further certificates, none of which signed the first. An
    /// algorithm that only other implementations support does not count as a wrong signature.
    pub(crate) fn has_unrelated_chain(&self) -> bool {
        let Some((own, above @ [_, ..])) = self.chain.split_first() else { return false };
        let Ok(own) = ParsedCertificate::try_from(own) else { return false };
        let mut issuers = RootCertStore::empty();
        issuers.add_parsable_certificates(above.iter().cloned());
        let now = UnixTime::now();
        let algorithms = provider().signature_verification_algorithms.all;
        matches!(
            verify_server_cert_signed_by_trust_anchor(&own, &issuers, &[], now, algorithms),
            Err(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature
            ))
        )
    }

    /// Whether this side's certificate is valid for a host.
    pub(crate) fn has_host(&self, host: &str) -> bool {
        let own = self.chain.first().and_then(|der| ParsedCertificate::try_from(der).ok());
        own.zip(name_of(host).ok())
            .is_some_and(|(own, name)| rustls::client::verify_server_name(&own, &name).is_ok())
    }

    /// Returns this side's chain and the authority that signed it, each with its file. Among
    /// authorities of the same name, the one that expires last is chosen.
    pub(crate) fn in_use(&self) -> Vec<(PathBuf, Certificate)> {
        let Some((file, _)) = &self.files.own else { return Vec::new() };
        let chain = Vec::from_iter(self.chain.iter().filter_map(|der| Certificate::parse(der)));
        let root = chain.iter().rev().find_map(|own| {
            let issuers = self
                .authorities
                .iter()
                .filter(|authority| authority.distinguished_name == own.issuer);
            issuers.max_by_key(|authority| authority.ends_ms)
        });
        let root = root.map(|authority| (self.files.authority.clone(), authority.clone()));
        chain.into_iter().map(|certificate| (file.clone(), certificate)).chain(root).collect()
    }
}

impl ClientCertVerifier for NamingVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let refused = |why| CertificateError::Other(OtherError(Arc::new(io::Error::other(why))));
        verified(&*self.0, own, above).map_err(refused)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

fn verified(
    trust: &dyn ClientCertVerifier,
    own: &CertificateDer<'_>,
    above: &[CertificateDer<'_>],
) -> Result<Certificate, String> {
    let certificate = Certificate::parse(own)
        .ok_or_else(|| format!("a certificate is not trusted: {}", causes::MALFORMED))?;
    match trust.verify_client_cert(own, above, UnixTime::now()) {
        Ok(_) => Ok(certificate),
        Err(error) => {
            Err(format!("the certificate of {certificate} is not trusted: {}", causes::of(&error)))
        }
    }
}

/// The crypto provider. It is always passed explicitly, so a program's default is not affected.
#[allow(deprecated, reason = "no post-quantum key exchange; aws-lc would add a long build in C")]
fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    // Prefer the fastest suite: a record is encrypted three times on its way to three replicas.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

pub(crate) fn name_of(host: &str) -> io::Result<ServerName<'static>> {
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
    name.map_err(|_| io::Error::other(format!("no certificate can have the name {host}")))
}

fn private_key(file: &Path, text: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let is_encrypted = String::from_utf8_lossy(text).contains("ENCRYPTED");
    let reason = if is_encrypted { ENCRYPTED_KEY } else { NO_KEY };
    PrivateKeyDer::from_pem_slice(text).map_err(|_| TlsError::new(file, reason))
}

/// Explains why rustls rejects a certificate and key.
fn unusable((certificate, key): &(PathBuf, PathBuf), error: &rustls::Error) -> TlsError {
    match error {
        rustls::Error::InvalidCertificate(_) => TlsError::new(certificate, causes::of(error)),
        rustls::Error::InconsistentKeys(_) => {
            let reason = format!(
                "it is not the key of the first certificate in {}; replace both files together, \
                 and put the own certificate before its chain",
                certificate.display()
            );
            TlsError::new(key, reason)
        }
        _ => TlsError::new(key, UNSUPPORTED_KEY),
    }
}

fn certificates(file: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>().ok();
    all.filter(|all| !all.is_empty()).ok_or_else(|| TlsError::new(file, NO_CERTIFICATE))
}

/// Reads a PEM file. PEM is ASCII, so dropping all other bytes also handles UTF-16 and a byte-order
/// mark.
fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    let unreadable = |error| {
        TlsError::new(file, format!("{error}; check the path, and that this user may read it"))
    };
    let mut text = Vec::new();
    let read = std::fs::File::open(file)
        .and_then(|opened| opened.take(FILE_BYTES_MAX).read_to_end(&mut text));
    if read.map_err(unreadable)? as u64 == FILE_BYTES_MAX {
        return Err(TlsError::new(file, "it has 1 MiB or more; name a file in PEM"));
    }
    text.retain(|byte| (1..128).contains(byte));
    Ok(text)
}
