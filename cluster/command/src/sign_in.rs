//! A person's sign-in at an OpenID Connect issuer, by the device flow (RFC 8628), and the file that
//! keeps it. The flow needs no browser on this machine, so it works over SSH.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use local_nodes::authority::write_secret;
use quipu_client::oauth::{self, OauthError};
use quipu_client::{Secret, TokenSource};
use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::output::note;

const DEVICE_GRANT: &str = "urn:ietf:params:oauth:grant-type:device_code";
/// What RFC 8628 takes if the issuer names no interval, and adds after `slow_down`.
const POLL_SECONDS: u64 = 5;
const WAIT_SECONDS_MAX: u64 = 1_800;

/// The issuer at which a person signs in, and as which of its public clients.
#[derive(Clone, Serialize, Deserialize)]
pub struct Issuer {
    pub url: String,
    pub client_id: String,
    pub scope: String,
    /// A PEM file with the authorities to trust; `None`: those of the system.
    pub authority: Option<PathBuf>,
}

/// A sign-in, as its file has it.
#[derive(Serialize, Deserialize)]
pub struct SignIn {
    token_url: String,
    revocation_url: Option<String>,
    client_id: String,
    authority: Option<PathBuf>,
    access_token: String,
    refresh_token: Option<String>,
    /// Half-way through the access token's time, and its end, in seconds since 1970.
    renew_at: u64,
    ends_at: u64,
}

impl SignIn {
    /// Shows the person where to confirm, and waits for that.
    pub async fn begin(issuer: Issuer) -> anyhow::Result<SignIn> {
        let Issuer { url, client_id, scope, authority } = issuer;
        let trusted = authority.as_deref();
        let url = format!("{}/.well-known/openid-configuration", url.trim_end_matches('/'));
        let endpoints = oauth::get(&url, trusted).await.context("can't reach the issuer")?;
        let device_url = oauth::text(&endpoints, "device_authorization_endpoint")
            .context("the issuer has no device flow")?;
        // PKCE, which an issuer may demand of a public client in every flow.
        let random = generate::<[u8; 32]>(&SystemRandom::new()).ok().context("no random bytes")?;
        let verifier = BASE64.encode(random.expose());
        let challenge = BASE64.encode(digest(&SHA256, verifier.as_bytes()));
        let form = [
            ("client_id", client_id.as_str()),
            ("scope", &scope),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ];
        let device = oauth::post(device_url, &form, trusted).await.with_context(|| {
            format!("the issuer has begun no device flow for the client {client_id}")
        })?;
        let page = oauth::text(&device, "verification_uri_complete")
            .or_else(|_| oauth::text(&device, "verification_uri"))?;
        let (page, code) = (page.escape_debug(), oauth::text(&device, "user_code")?.escape_debug());
        note(&format!("open {page} in a browser; the code is {code}"));
        let mut sign_in = SignIn {
            token_url: oauth::text(&endpoints, "token_endpoint")?.to_owned(),
            revocation_url: endpoints["revocation_endpoint"].as_str().map(str::to_owned),
            client_id,
            authority,
            access_token: String::new(),
            refresh_token: None,
            renew_at: 0,
            ends_at: 0,
        };
        sign_in.await_confirmation(&device, &verifier).await?;
        Ok(sign_in)
    }

    pub fn access_token(&self) -> Secret {
        self.access_token.as_str().into()
    }

    pub fn is_renewable(&self) -> bool {
        self.refresh_token.is_some()
    }

    pub fn store(&self, file: &Path) -> anyhow::Result<()> {
        write_secret(file, &serde_json::to_string_pretty(self)?)
    }

    /// The tokens of the sign-in that `file` has.
    pub fn tokens(file: &Path) -> TokenSource {
        let file = file.to_owned();
        TokenSource::of(move || current_token(file.clone()))
    }

    /// Deletes the file, and asks the issuer to revoke its refresh token.
    pub async fn end(file: &Path) {
        if let Ok(sign_in) = SignIn::load(file)
            && let (Some(url), Some(token)) = (&sign_in.revocation_url, &sign_in.refresh_token)
        {
            let form = [("client_id", sign_in.client_id.as_str()), ("token", token)];
            // The answer to a revocation has no JSON, so only a missing answer is an error.
            if let Err(OauthError::Unavailable(why)) =
                oauth::post(url, &form, sign_in.authority.as_deref()).await
            {
                note(&format!("the issuer has not revoked the sign-in: {why}"));
            }
        }
        for file in [file, &lock_of(file)] {
            drop(std::fs::remove_file(file));
        }
    }

    fn load(file: &Path) -> anyhow::Result<SignIn> {
        let json = std::fs::read(file).with_context(|| format!("can't read {}", file.display()))?;
        serde_json::from_slice(&json).with_context(|| format!("{} is damaged", file.display()))
    }

    async fn await_confirmation(&mut self, device: &Value, verifier: &str) -> anyhow::Result<()> {
        let seconds = |field: &str| device[field].as_u64().map(|it| it.clamp(1, WAIT_SECONDS_MAX));
        let mut pause = seconds("interval").unwrap_or(POLL_SECONDS);
        let wait = Duration::from_secs(seconds("expires_in").unwrap_or(WAIT_SECONDS_MAX));
        let (code, deadline) = (oauth::text(device, "device_code")?, Instant::now() + wait);
        loop {
            sleep(Duration::from_secs(pause)).await;
            ensure!(Instant::now() < deadline, "the code has expired");
            let grant =
                [("grant_type", DEVICE_GRANT), ("device_code", code), ("code_verifier", verifier)];
            match self.request_token(&grant).await {
                Ok(()) => return Ok(()),
                Err(OauthError::Refused { code, .. }) if code == "authorization_pending" => {}
                Err(OauthError::Refused { code, .. }) if code == "slow_down" => {
                    pause += POLL_SECONDS
                }
                Err(OauthError::Unavailable(why)) => note(&format!("trying again: {why}")),
                Err(refused) => bail!("the issuer has refused the sign-in: {refused}"),
            }
        }
    }

    async fn request_token(&mut self, grant: &[(&str, &str)]) -> Result<(), OauthError> {
        let form = [grant, &[("client_id", &self.client_id)]].concat();
        let answer = oauth::post(&self.token_url, &form, self.authority.as_deref()).await?;
        oauth::text(&answer, "access_token")?.clone_into(&mut self.access_token);
        let refresh_token = answer["refresh_token"].as_str().map(str::to_owned);
        self.refresh_token = refresh_token.or(self.refresh_token.take());
        let seconds = answer["expires_in"].as_u64().unwrap_or(60).min(u32::MAX.into());
        (self.renew_at, self.ends_at) = (now() + seconds / 2, now() + seconds);
        Ok(())
    }
}

async fn current_token(file: PathBuf) -> Result<Secret, OauthError> {
    let ended = |why: String| OauthError::Refused {
        code: "the sign-in has ended".to_owned(),
        description: format!("{why}; run `quipu login`"),
    };
    // An issuer may take each refresh token only once, so one command at a time renews it.
    let lock = lock_of(&file);
    let locked = move || File::create(lock).and_then(|lock| lock.lock().map(|()| lock));
    let _lock = tokio::task::spawn_blocking(locked).await;
    let mut sign_in = SignIn::load(&file).map_err(|error| ended(format!("{error:#}")))?;
    if now() < sign_in.renew_at {
        return Ok(sign_in.access_token());
    }
    let renewed = match sign_in.refresh_token.clone() {
        Some(token) => {
            sign_in
                .request_token(&[("grant_type", "refresh_token"), ("refresh_token", &token)])
                .await
        }
        None => Err(ended("the issuer gave no refresh token".to_owned())),
    };
    match renewed {
        Ok(()) => sign_in.store(&file).map_err(|error| ended(format!("{error:#}")))?,
        Err(_) if now() < sign_in.ends_at => {}
        Err(OauthError::Refused { description, .. }) if sign_in.is_renewable() => {
            return Err(ended(description));
        }
        Err(error) => return Err(error),
    }
    Ok(sign_in.access_token())
}

/// A file of its own, because the sign-in's is replaced.
fn lock_of(file: &Path) -> PathBuf {
    file.with_added_extension("lock")
}

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
