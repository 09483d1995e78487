//! One issuer: checks its tokens, and decides when its keys are fetched.
//!
//! The last keys stay in use while the issuer is down, also after a restart of the node.
//!
//! Invariant: a signature is refused only by keys whose fetch began AFTER the check. So a new key
//! works at once, even under an old `kid`, and forged tokens can't use up the fetch that it needs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use node_core::zoo::{self, Bug};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::api::{Api, Endpoints, Published};
use crate::keys::{self, KeySet, Mismatch};
use crate::{Identity, Token, TokenError, refused};
use node_runtime::config::IssuerConfig;
use node_runtime::env::{self, Network};
use node_runtime::limits;

/// An issuer, with its last keys.
pub struct Issuer {
    api: Api,
    /// Has the last [`Published`].
    file: PathBuf,
    known: Mutex<Arc<Known>>,
    fetches: watch::Sender<Fetches>,
    wanted: Notify,
}

#[derive(Default)]
struct Known {
    published: Option<Published>,
    keys: KeySet,
}

#[derive(Default)]
struct Fetches {
    begun_count: u64,
    ended_count: u64,
    /// Why the last one has failed.
    error: Option<String>,
}

impl Issuer {
    pub(crate) fn new(config: &IssuerConfig, data_dir: &Path, network: Arc<dyn Network>) -> Issuer {
        let file = data_dir.join(format!("oidc-{}.json", config.name));
        let stored = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let stored = stored.filter(|published: &Published| published.issuer == config.url);
        let known = stored.and_then(|published| Known::of(published).ok()).unwrap_or_default();
        Issuer {
            api: Api { config: config.clone(), network },
            file,
            known: Mutex::new(Arc::new(known)),
            fetches: watch::Sender::default(),
            wanted: Notify::new(),
        }
    }

    pub fn config(&self) -> &IssuerConfig {
        &self.api.config
    }

    /// Where a browser signs in, once the issuer has said so.
    pub fn endpoints(&self) -> Option<Endpoints> {
        self.known().published.as_ref()?.endpoints.clone()
    }

    /// What an operator must correct.
    pub fn trouble(&self) -> Option<String> {
        let IssuerConfig { name, client_id, .. } = self.config();
        let fetches = self.fetches.borrow();
        match &fetches.error {
            Some(error) => Some(format!("the keys of the issuer {name} can't be fetched: {error}")),
            None if fetches.ended_count == 0 => None,
            None if self.known().keys.is_empty() => {
                Some(format!("the issuer {name} has no signing key of a supported type"))
            }
            None => (client_id.is_some() && self.endpoints().is_none()).then(|| {
                format!("the issuer {name} names no endpoints with TLS for the console's sign-in")
            }),
        }
    }

    /// Checks a token of this issuer. It waits for a fetch only if no known key verifies the token.
    pub async fn check(&self, token: &Token<'_>, now_ms: u64) -> Result<Identity, TokenError> {
        if token.signed.len() > limits::ISSUED_TOKEN_BYTES_MAX {
            return Err(refused(format!("it has over {} bytes", limits::ISSUED_TOKEN_BYTES_MAX)));
        }
        keys::check_header(token)?;
        // BEFORE the signature, so that a client with an expired token causes no fetch.
        let identity = token.identity(self.config(), now_ms)?;
        if self.known().keys.verify(token).is_ok() {
            return Ok(identity);
        }
        let fetched = self.next_fetch().await;
        match (self.known().keys.verify(token), fetched) {
            (Ok(()), _) => Ok(identity),
            (Err(Mismatch::UnknownKey | Mismatch::WrongSignature), Err(error)) => {
                let name = &self.config().name;
                Err(TokenError::Unavailable(format!(
                    "no known key verifies it, and the issuer {name} can't be asked: {error}"
                )))
            }
            (Err(mismatch), _) => Err(mismatch.error(token)),
        }
    }

    /// Fetches the keys periodically and when a check wants them, until the future is dropped.
    pub(crate) async fn refresh(&self) {
        loop {
            self.fetches.send_modify(|fetches| fetches.begun_count += 1);
            let fetched = timeout(limits::ISSUER_FETCH_WITHIN, Box::pin(self.fetch())).await;
            let error = fetched.unwrap_or_else(|_| Err("it does not answer".to_owned())).err();
            if let Some(error) = error.as_ref().filter(|_| error != self.fetches.borrow().error) {
                tracing::warn!(issuer = self.config().name, error, "can't fetch an issuer's keys");
            }
            let pause = match error {
                Some(_) => limits::ISSUER_RETRIED_EVERY,
                None => limits::ISSUER_FETCHED_EVERY,
            };
            self.fetches.send_modify(|fetches| {
                (fetches.ended_count, fetches.error) = (fetches.begun_count, error);
            });
            sleep(limits::ISSUER_FETCH_PAUSE_MIN).await;
            drop(timeout(pause, self.wanted.notified()).await);
        }
    }

    /// Waits for a fetch that begins after this call.
    async fn next_fetch(&self) -> Result<(), String> {
        let mut fetches = self.fetches.subscribe();
        let begun_count = fetches.borrow().begun_count;
        let begun_count = begun_count.saturating_sub(zoo::is(Bug::KeysFetchedBefore).into());
        self.wanted.notify_one();
        let ended = fetches.wait_for(|fetches| fetches.ended_count > begun_count);
        match timeout(limits::ISSUER_AWAITED_FOR, ended).await {
            Ok(Ok(fetches)) => fetches.error.clone().map_or(Ok(()), Err),
            _ => Err("it does not answer".to_owned()),
        }
    }

    async fn fetch(&self) -> Result<(), String> {
        let published = self.api.fetch().await?;
        if self.known().published.as_ref() == Some(&published) {
            return Ok(());
        }
        let json = serde_json::to_vec(&published).expect("its keys are texts");
        *self.known.lock() = Arc::new(Known::of(published)?);
        tracing::info!(issuer = self.config().name, "new keys of an issuer are in use");
        // No sync: a torn file is no JSON, and counts as missing.
        if let Err(error) = env::in_place(|| std::fs::write(&self.file, json)) {
            tracing::warn!(file = %self.file.display(), %error, "can't store an issuer's keys");
        }
        Ok(())
    }

    fn known(&self) -> Arc<Known> {
        self.known.lock().clone()
    }
}

impl Known {
    fn of(published: Published) -> Result<Known, String> {
        Ok(Known { keys: KeySet::parse(&published.keys)?, published: Some(published) })
    }
}
