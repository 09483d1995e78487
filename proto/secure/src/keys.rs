//! What the files of TLS hold at one moment, as the settings of rustls.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{
    CertificateError, CipherSuite, ClientConfig, DigitallySignedStruct, DistinguishedName,
    OtherError, RootCertStore, ServerConfig, SignatureScheme,
};

use crate::certificate::Certificate;

/// Five times the bundle of all public authorities.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The files of one side, in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of all authorities that it trusts.
    pub authority: PathBuf,
    /// Its own certificate, followed by any between that and the authority; and its private key.
    pub own: Option<(PathBuf, PathBuf)>,
}

/// A file of TLS that can't be used. It never quotes the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", file.display())]
pub struct TlsError {
    file: PathBuf,
    reason: String,
}

/// The texts of authority, certificate and key.
pub(crate) type Texts = [Vec<u8>; 3];

pub(crate) struct Keys {
    pub(crate) client: Arc<ClientConfig>,
    /// `None` without a certificate of its own.
    pub(crate) server: Option<ServerConfig>,
    pub(crate) trust: Arc<dyn ClientCertVerifier>,
    /// Its own, then those above it.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) authorities: Vec<Certificate>,
}

/// Checks a client's certificate, if it has one, and names one that it refuses.
#[derive(Debug)]
struct Naming(Arc<dyn ClientCertVerifier>);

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
    pub(crate) fn new(files: &TlsFiles, [authority, own, key]: &Texts) -> Result<Keys, TlsError> {
        const VERSIONS: &str = "ring has TLS 1.2 and 1.3";
        let listed = certificates(&files.authority, authority)?;
        let authorities = listed.iter().filter_map(|der| Certificate::parse(der)).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed);
        let (roots, provider) = (Arc::new(roots), provider());
        let trust = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let trust = trust.build().map_err(|error| TlsError::new(&files.authority, error))?;
        let client = ClientConfig::builder_with_provider(provider.clone());
        let client = client.with_safe_default_protocol_versions().expect(VERSIONS);
        let client = client.with_root_certificates(roots);
        let Some((own_file, key_file)) = &files.own else {
            let client = for_grpc(client.with_no_client_auth());
            return Ok(Keys { client, server: None, trust, chain: Vec::new(), authorities });
        };
        let chain = certificates(own_file, own)?;
        let no_key = |_| TlsError::new(key_file, "it has no private key in PEM without a password");
        let key = PrivateKeyDer::from_pem_slice(key).map_err(no_key)?;
        let misfit = |it| TlsError::new(key_file, format!("it does not fit the certificate: {it}"));
        let client =
            client.with_client_auth_cert(chain.clone(), key.clone_key()).map_err(misfit)?;
        let server = ServerConfig::builder_with_provider(provider);
        let server = server.with_safe_default_protocol_versions().expect(VERSIONS);
        let server = server.with_client_cert_verifier(Arc::new(Naming(trust.clone())));
        let mut server = server.with_single_cert(chain.clone(), key).map_err(misfit)?;
        // Connections are few and long, so resuming one would save nothing.
        (server.session_storage, server.send_tls13_tickets) =
            (Arc::new(NoServerSessionStorage {}), 0);
        Ok(Keys { client: for_grpc(client), server: Some(server), trust, chain, authorities })
    }
}

impl ClientCertVerifier for Naming {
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
        let refused =
            |why| CertificateError::Other(OtherError(Arc::new(std::io::Error::other(why))));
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

pub(crate) fn verified(
    trust: &dyn ClientCertVerifier,
    own: &CertificateDer<'_>,
    above: &[CertificateDer<'_>],
) -> Result<Certificate, String> {
    let certificate = Certificate::parse(own).ok_or("a certificate can't be read")?;
    match trust.verify_client_cert(own, above, UnixTime::now()) {
        Ok(_) => Ok(certificate),
        Err(error) => Err(format!("the certificate of {certificate} is not trusted: {error}")),
    }
}

/// Always named, so that a program which has installed another one is not affected.
#[allow(deprecated, reason = "no post-quantum key exchange; aws-lc would add a long build in C")]
fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    // The fastest comes first: a record is encrypted three times on its way to three replicas.
    provider.cipher_suites.sort_by_key(|it| it.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

fn for_grpc(mut client: ClientConfig) -> Arc<ClientConfig> {
    (client.alpn_protocols, client.resumption) = (vec![b"h2".to_vec()], Resumption::disabled());
    Arc::new(client)
}

fn certificates(file: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>().ok();
    all.filter(|all| !all.is_empty())
        .ok_or_else(|| TlsError::new(file, "it has no certificate in PEM"))
}

/// PEM is ASCII, so without all other bytes it is the same in UTF-16 or behind a byte-order mark.
fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    let mut text = Vec::new();
    let read =
        std::fs::File::open(file).and_then(|it| it.take(FILE_BYTES_MAX).read_to_end(&mut text));
    if read.map_err(|error| TlsError::new(file, error))? as u64 == FILE_BYTES_MAX {
        return Err(TlsError::new(file, "it has 1 MiB or more"));
    }
    text.retain(|byte| (1..128).contains(byte));
    Ok(text)
}
