//! Tokens that the client renews: after half of their time, and when a node has refused one.
//!
//! A renewal runs beside the calls, which keep the old token until it ends. So an issuer that is
//! down or slow delays no call before that.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, future};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt as _, TryFutureExt as _};
use quipu_secure::Secret;
use tokio::time::{Instant, timeout};

use crate::config::Clock;
use crate::error::{CallError, ErrorCode};
use crate::oauth::{ClientCredentials, OauthError};
use crate::shared_stream::lock;

/// The least time between two fetches, unless a node has refused a token.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The time for which a token is used whose end the client can't read.
const UNKNOWN_LIFETIME: Duration = Duration::from_secs(120);
const LIFETIME_MAX: Duration = Duration::from_hours(24);
const FETCH_WITHIN: Duration = Duration::from_secs(30);

type Fetched = Result<Secret, CallError>;

/// Where a client gets its tokens; see [`ConnectOptions::token_source`]. Clones share the token.
///
/// [`ConnectOptions::token_source`]: crate::ConnectOptions::token_source
#[derive(Clone)]
pub struct TokenSource(Arc<Source>);

struct Source {
    fetch: Box<dyn Fn() -> BoxFuture<'static, Result<Secret, OauthError>> + Send + Sync>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    token: Option<Token>,
    /// The fetch that runs, or the last one.
    fetch: Option<Shared<BoxFuture<'static, Fetched>>>,
    /// When the next fetch may begin; `None` while one runs.
    fetch_at: Option<Instant>,
}

struct Token {
    secret: Secret,
    ends_at: Instant,
    is_refused: bool,
    /// It was fetched because a node had refused the one before.
    follows_refusal: bool,
}

impl TokenSource {
    /// Calls `fetch` for each new token. The client's calls are retried while it fails.
    pub fn new<Fetching, Error>(fetch: impl Fn() -> Fetching + Send + Sync + 'static) -> Self
    where
        Fetching: Future<Output = Result<Secret, Error>> + Send + 'static,
        Error: fmt::Display,
    {
        Self::of(move || fetch().map_err(|error| OauthError::Unavailable(error.to_string())))
    }

    /// Reads a file that another program renews, such as a Kubernetes service account's token.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self::new(move || future::ready(Secret::read(&path)))
    }

    /// Asks an OAuth issuer, as a service does.
    #[must_use]
    pub fn client_credentials(credentials: ClientCredentials) -> Self {
        Self::of(move || credentials.clone().fetch())
    }

    /// Like [`TokenSource::new`], but a refusal by the issuer is not retried. No stable API.
    #[doc(hidden)]
    pub fn of<Fetching>(fetch: impl Fn() -> Fetching + Send + Sync + 'static) -> Self
    where
        Fetching: Future<Output = Result<Secret, OauthError>> + Send + 'static,
    {
        Self(Arc::new(Source { fetch: Box::new(move || fetch().boxed()), state: Mutex::default() }))
    }

    /// Returns a token that has not ended.
    ///
    /// # Errors
    /// If there is none, and the last attempt to get one has failed.
    pub async fn token(&self) -> Result<Secret, CallError> {
        let fetch = {
            let (mut state, now) = (lock(&self.0.state), Instant::now());
            if state.fetch.is_none() || state.fetch_at.is_some_and(|at| at <= now) {
                let task = tokio::spawn(self.clone().renew());
                let result = task.map(|ended| ended.unwrap_or_else(|error| Err(failed(&error))));
                (state.fetch, state.fetch_at) = (Some(result.boxed().shared()), None);
            }
            if let Some(token) = state.token.as_ref().filter(|token| now < token.ends_at) {
                return Ok(token.secret.clone());
            }
            state.fetch.clone()
        };
        fetch.ok_or_else(|| failed(&"none was asked for"))?.await
    }

    /// Notes that a node has refused `used`. Returns whether another token is worth a retry.
    pub(crate) fn on_refused(&self, used: &Secret) -> bool {
        let (mut state, now) = (lock(&self.0.state), Instant::now());
        let State { token, fetch_at, .. } = &mut *state;
        let Some(token) = token.as_mut().filter(|token| token.secret == *used) else { return true };
        if token.follows_refusal {
            return false;
        }
        if !token.is_refused {
            (token.is_refused, token.ends_at, *fetch_at) = (true, now, fetch_at.map(|_| now));
        }
        true
    }

    pub(crate) fn is_same(&self, other: &TokenSource) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    async fn renew(self) -> Fetched {
        let fetched = match timeout(FETCH_WITHIN, (self.0.fetch)()).await {
            Ok(Ok(secret)) => Ok(secret),
            Ok(Err(error @ OauthError::Unavailable(_))) => Err(failed(&error)),
            Ok(Err(error)) => Err(CallError { retriable: false, ..failed(&error) }),
            Err(_) => Err(failed(&"no answer in time")),
        };
        let (mut state, now) = (lock(&self.0.state), Instant::now());
        let mut pause = PAUSE_MIN;
        match &fetched {
            Ok(secret) => {
                let since_1970 = Duration::from_millis(Clock::system().now_ms().unsigned_abs());
                let lifetime = lifetime(secret, since_1970).unwrap_or(UNKNOWN_LIFETIME);
                pause = pause.max(lifetime / 2);
                let follows_refusal = state.token.as_ref().is_some_and(|token| token.is_refused);
                let (secret, ends_at) = (secret.clone(), now + lifetime);
                state.token = Some(Token { secret, ends_at, is_refused: false, follows_refusal });
            }
            Err(error) => tracing::warn!(%error, "a token was not renewed"),
        }
        state.fetch_at = Some(now + pause);
        fetched
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSource")
    }
}

/// The time that a JSON Web Token has left. Its `iat` limits the error of a clock that is behind.
fn lifetime(token: &Secret, since_1970: Duration) -> Option<Duration> {
    let json = BASE64.decode(token.expose().split('.').nth(1)?).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&json).ok()?;
    let time = |claim: &str| Duration::try_from_secs_f64(claims[claim].as_f64()?).ok();
    let now = since_1970.max(time("iat").unwrap_or_default());
    Some(time("exp")?.saturating_sub(now).min(LIFETIME_MAX))
}

fn failed(reason: &dyn fmt::Display) -> CallError {
    let message = format!("can't get a token: {reason}");
    CallError {
        retriable: true,
        ..CallError::rejected_locally(ErrorCode::Unauthenticated, message)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

    use tokio::time::sleep;

    use super::*;

    /// A source of the tokens "1", "2" and so on, each after a second, and its switch for failing.
    fn counting() -> (TokenSource, Arc<AtomicBool>) {
        let (count, is_down) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicBool::new(false)));
        let switch = is_down.clone();
        let source = TokenSource::new(move || {
            let (count, is_down) = (count.clone(), is_down.load(Ordering::Relaxed));
            async move {
                sleep(Duration::from_secs(1)).await;
                let next = || Secret::from((count.fetch_add(1, Ordering::Relaxed) + 1).to_string());
                (!is_down).then(next).ok_or("down")
            }
        });
        (source, switch)
    }

    /// The token or the error, and the seconds that it took.
    async fn ask(source: &TokenSource) -> String {
        let begun_at = Instant::now();
        let token = source.token().await.map_or_else(|it| it.message, |it| it.expose().into());
        format!("{token} after {}", begun_at.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn calls_share_one_fetch_and_wait_for_no_renewal() {
        let (source, _) = counting();
        assert_eq!(<[_; 2]>::from(tokio::join!(ask(&source), ask(&source))), ["1 after 1"; 2]);
        sleep(UNKNOWN_LIFETIME / 2).await;
        assert_eq!(ask(&source).await, "1 after 0");
        sleep(Duration::from_secs(2)).await;
        assert_eq!(ask(&source).await, "2 after 0");
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_used_to_its_end_while_the_issuer_is_down() {
        let (source, is_down) = counting();
        ask(&source).await;
        is_down.store(true, Ordering::Relaxed);
        for _ in 0..2 {
            sleep(UNKNOWN_LIFETIME * 2 / 5).await;
            assert_eq!(ask(&source).await, "1 after 0");
        }
        sleep(UNKNOWN_LIFETIME).await;
        assert_eq!(ask(&source).await, "can't get a token: down after 1");
        assert!(source.token().await.unwrap_err().retriable);
        is_down.store(false, Ordering::Relaxed);
        sleep(PAUSE_MIN).await;
        assert_eq!(ask(&source).await, "2 after 1");
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_token_is_replaced_once() {
        let (source, _) = counting();
        ask(&source).await;
        assert!(source.on_refused(&"1".into()) && source.on_refused(&"1".into()));
        assert_eq!(ask(&source).await, "2 after 1");
        assert!(source.on_refused(&"1".into()));
        assert!(!source.on_refused(&"2".into()));
        assert_eq!(ask(&source).await, "2 after 0");
    }

    #[test]
    fn a_token_has_no_more_time_than_its_issuer_gave_it() {
        let token = format!("a.{}.b", BASE64.encode(r#"{"iat":1000,"exp":1020}"#)).into();
        let left = |now| lifetime(&token, Duration::from_secs(now));
        assert_eq!([0, 1005, 2000].map(|now| left(now).unwrap().as_secs()), [20, 15, 0]);
        assert_eq!(lifetime(&"quipu_1".into(), Duration::ZERO), None);
    }
}
