//! A minimal certificate authority (CA) in a directory, for local clusters and for teams without
//! their own CA.
//!
//! Each certificate is `NAME.pem`, and its key is `NAME.key`. The CA's own name is `authority`.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use quipu_client::ConnectOptions;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

const CA_NAME: &str = "authority";
const CA_DAYS: u32 = 3_650;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A certificate authority, identified by its directory.
#[derive(Debug, Clone)]
pub struct Authority(pub PathBuf);

impl Authority {
    /// The CA certificate that nodes and clients trust.
    #[must_use]
    pub fn file(&self) -> PathBuf {
        self.files_of(CA_NAME).0
    }

    /// Returns the paths of a certificate and of its key.
    #[must_use]
    pub fn files_of(&self, name: &str) -> (PathBuf, PathBuf) {
        (self.0.join(format!("{name}.pem")), self.0.join(format!("{name}.key")))
    }

    /// Returns options for a client that authenticates with the certificate `name`.
    pub fn login_of(&self, name: &str) -> ConnectOptions {
        let (certificate, key) = self.files_of(name);
        ConnectOptions::default().tls(self.file()).certificate(certificate, key)
    }

    /// Creates or replaces a certificate: for a node at `hosts`, or for a user if `hosts` is empty.
    /// Creates the CA first if there is none.
    ///
    /// # Errors
    /// If the name is invalid or the files can't be written.
    pub fn issue(&self, name: &str, hosts: &[String], days: u32) -> anyhow::Result<()> {
        ensure!(
            !name.is_empty() && name != CA_NAME && !name.contains('/'),
            "{name:?} can't name a certificate"
        );
        let mut params = params(name, hosts, days)?;
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages = vec![ClientAuth];
        if !hosts.is_empty() {
            params.distinguished_name.push(DnType::OrganizationalUnitName, "quipu-nodes");
            params.extended_key_usages.push(ServerAuth);
        }
        let key = KeyPair::generate()?;
        self.save(name, &params.signed_by(&key, &self.issuer()?)?, &key)
    }

    fn issuer(&self) -> anyhow::Result<Issuer<'static, KeyPair>> {
        let mut params = params("Quipu local authority", &[], CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let (certificate, path) = self.files_of(CA_NAME);
        if !certificate.exists() && !path.exists() {
            let key = KeyPair::generate()?;
            self.save(CA_NAME, &params.self_signed(&key)?, &key)?;
        }
        let key = || anyhow::Ok(KeyPair::from_pem(&fs::read_to_string(&path)?)?);
        Ok(Issuer::new(params, key().with_context(|| format!("can't read {}", path.display()))?))
    }

    fn save(
        &self,
        name: &str,
        certificate: &rcgen::Certificate,
        key: &KeyPair,
    ) -> anyhow::Result<()> {
        let files = self.files_of(name);
        write_secret(&files.1, &key.serialize_pem())?;
        write(&files.0, &certificate.pem(), 0o644)
    }
}

/// Atomically replaces a file with one that only its owner can read.
///
/// # Errors
/// If the file can't be written.
pub fn write_secret(path: &Path, text: &str) -> anyhow::Result<()> {
    write(path, text, 0o600)
}

fn write(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let temporary = path.with_added_extension(std::process::id().to_string());
    let written = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut file =
            fs::File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    written().with_context(|| format!("can't write {}", path.display()))
}

fn params(name: &str, hosts: &[String], days: u32) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = rcgen::date_time_ymd(1970, 1, 1) + SystemTime::UNIX_EPOCH.elapsed()?;
    // Backdate by a day to tolerate clocks that are behind.
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days.min(CA_DAYS));
    Ok(params)
}
