//! Authentication. A successful login returns a [`RequestContext`] for that caller.
//!
//! An unknown user gets a made-up password verifier, which is checked like a real one. So neither
//! the response nor its timing reveals which users exist.

use std::sync::Arc;

use node_core::access::{Access, Mechanism, SecretBytes, Verifier};
use node_core::limits::ACCESS_NAME_BYTES_MAX;
use quipu_proto::v1::ErrorCode;
use quipu_secure::scram::{Exchange, Hash, Stored};
use quipu_secure::{Certificate, Credentials, Secret, Token};

use super::{Caller, Principal, Proof};
use crate::RequestContext;
use crate::error::ApiError;
use node_runtime::config::LoginMethod;
use node_runtime::env::{Certified, ConnectionInfo, WorkClass, random_uuid, run_in_place};
use node_runtime::limits;

/// The user of a caller without a login, on a listener that accepts one. Kafka has the same name.
const ANONYMOUS: &str = "ANONYMOUS";

/// The state of a SCRAM exchange between its two steps.
pub struct Scram {
    exchange: Exchange,
    mechanism: Mechanism,
    verifier: Verifier,
}

impl RequestContext {
    /// Returns the anonymous context of a new connection.
    pub fn for_connection(
        &self,
        connection: &ConnectionInfo,
        client: &[u8],
        is_throttled_by_connection: bool,
    ) -> Arc<RequestContext> {
        self.for_caller(Caller {
            who: Principal::Anonymous,
            host: connection.address.map(|address| address.to_string()).unwrap_or_default(),
            connection: connection.clone(),
            client: String::from_utf8_lossy(&client[..client.len().min(ACCESS_NAME_BYTES_MAX)])
                .into(),
            is_throttled_by_connection,
        })
    }

    /// Logs in by the connection's client certificate. Without one the caller stays anonymous, if
    /// the cluster allows that.
    pub async fn log_in_by_certificate(&self) -> Result<Arc<RequestContext>, ApiError> {
        match self.caller.connection.certified.clone() {
            None if self.caller.connection.logins.has(LoginMethod::Anonymous) => {
                if !self.confirmed()?.access().users.contains_key(ANONYMOUS) {
                    let message =
                        format!("there is no user {ANONYMOUS} for callers without a login");
                    return Err(self.without_login(unauthenticated(message)));
                }
                let who = Principal::User(ANONYMOUS.to_owned(), Proof::Anonymous);
                Ok(self.complete_login(who, "anonymous"))
            }
            None => {
                self.check_login().map_err(|error| self.without_login(error))?;
                Ok(self.for_caller(self.caller.clone()))
            }
            Some(Certified::Node(subject)) => {
                Ok(self.complete_login(Principal::Node(subject), "certificate"))
            }
            Some(Certified::User { name, ends_ms }) => {
                let proved = async |access: &Access| {
                    // The user's name may include the certificate's escape sequences, as in Kafka.
                    let user = if access.users.contains_key(&name) {
                        name.clone()
                    } else {
                        Certificate::unescape(&name)
                    };
                    Some((user, Proof::Certificate { ends_ms }))
                };
                self.attempt(&name, "certificate", proved).await
            }
        }
    }

    /// Logs in by password or token. `sent` is `None` if the credentials could not be parsed.
    pub async fn log_in(&self, sent: Option<Credentials>) -> Result<Arc<RequestContext>, ApiError> {
        if let Some(forwarded) = sent.as_ref().and_then(|sent| self.log_in_forwarded(sent)) {
            return forwarded.check_login().map(|()| forwarded);
        }
        self.check_encrypted()
            .inspect_err(|_| self.record_limited("login", "without TLS", "failed"))?;
        if let Some(token) = sent.as_ref().and_then(|sent| self.issued_token(sent)) {
            self.check_method(LoginMethod::Oidc)?;
            return self.log_in_issued(&token).await;
        }
        match sent {
            None => self.attempt("", "malformed", async |_| None).await,
            Some(Credentials::Token(text)) => {
                let token = Token::of(&text);
                if token.is_none() && !self.issuers.all().is_empty() {
                    self.record_limited("login", "a malformed token", "failed");
                    let why = "the token is neither one of this cluster nor a JSON Web Token";
                    return Err(unauthenticated(why));
                }
                self.check_method(LoginMethod::Token)?;
                let proved = async |access: &Access| {
                    let token = token?;
                    let record = access.tokens.get(&token.id)?;
                    token
                        .has_hash(&record.hash.0)
                        .then(|| (record.user.clone(), Proof::Token(token.id)))
                };
                // Throttled by token id, so a program with an old token does not slow others on its
                // host.
                self.attempt(&format!(":{}", token.map_or(0, |token| token.id)), "token", proved)
                    .await
            }
            Some(Credentials::Password(user, password)) => {
                self.check_method(LoginMethod::Password)?;
                let proved = async |access: &Access| {
                    let check = || {
                        let proof = |password: &Secret| proof_of(access, &user, password);
                        proof(&password).or_else(|| proof(&password.without_line_end()?))
                    };
                    Some((user.clone(), run_in_place(WorkClass::Password, check).await?))
                };
                self.attempt(&user, "password", proved).await
            }
        }
    }

    /// Handles SCRAM's client-first message, and returns the server's challenge.
    pub fn begin_scram(
        &self,
        mechanism: Mechanism,
        message: &[u8],
    ) -> Result<(Scram, String), ApiError> {
        self.check_method(LoginMethod::Password)?;
        let mut exchange = Exchange::begin(message).ok_or_else(failed)?;
        let verifier = verifier_of(self.confirmed()?.access(), &exchange.user, mechanism);
        let nonce = random_uuid().simple().to_string();
        let challenge = exchange.challenge(stored(mechanism, &verifier), &nonce);
        Ok((Scram { exchange, mechanism, verifier }, challenge))
    }

    /// Handles SCRAM's client-final message, and returns the caller's context and the server-final
    /// message.
    pub async fn finish_scram(
        &self,
        scram: Scram,
        message: &[u8],
    ) -> Result<(Arc<RequestContext>, String), ApiError> {
        let Scram { exchange, mechanism, verifier } = scram;
        let response = exchange.finish(stored(mechanism, &verifier), message);
        let proof =
            response.is_some().then(|| (exchange.user.clone(), Proof::Password(verifier.keys)));
        let ctx = self.attempt(&exchange.user, mechanism.name(), async |_| proof).await?;
        Ok((ctx, response.unwrap_or_default()))
    }

    /// The authenticated user, if any.
    pub fn user(&self) -> Option<&str> {
        self.caller.user()
    }

    /// Rejects a login whose user is not `expected`. `None` accepts any user.
    pub fn check_user(&self, expected: Option<&str>) -> Result<(), ApiError> {
        if expected.is_none() || expected == self.user() {
            return Ok(());
        }
        self.record_limited("refusal", "act as another user", "denied");
        let message = format!("{} can't act as another user", self.caller);
        Err(unauthenticated(message))
    }

    /// How long the token of this login is still valid. `None` for other logins.
    pub fn token_left_ms(&self) -> Option<u64> {
        let ends_ms = match &self.caller.who {
            Principal::User(_, Proof::Token(id)) => {
                self.cluster_node().ok()?.metadata().access().tokens.get(id)?.ends_ms
            }
            _ => self.caller.issued()?.ends_ms,
        };
        Some(ends_ms.saturating_sub(self.node_ctx.clock.now_ms()))
    }

    /// Rejects an unencrypted connection, on which others could read a secret.
    pub fn check_encrypted(&self) -> Result<(), ApiError> {
        if self.caller.connection.is_encrypted {
            Ok(())
        } else {
            Err(unauthenticated("passwords and tokens need TLS"))
        }
    }

    fn check_method(&self, method: LoginMethod) -> Result<(), ApiError> {
        let logins = self.caller.connection.logins;
        if logins.has(method) {
            return Ok(());
        }
        let method = method.name();
        self.record_limited("login", &format!("{method} on a listener for {logins}"), "failed");
        Err(unauthenticated(format!("this listener has no login by {method}, only by {logins}")))
    }

    async fn attempt(
        &self,
        claimed: &str,
        how: &str,
        prove: impl AsyncFnOnce(&Access) -> Option<(String, Proof)>,
    ) -> Result<Arc<RequestContext>, ApiError> {
        let login_throttle = &self.access_state.login_throttle;
        let host = self.caller.connection.address;
        login_throttle.wait(host, claimed).await?;
        let metadata = self.confirmed()?;
        let access = metadata.access();
        let now_ms = self.node_ctx.clock.now_ms();
        let proved = prove(access).await.filter(|(user, proof)| proof.holds(access, user, now_ms));
        login_throttle.record_attempt(host, claimed, proved.is_some());
        if let Some((user, proof)) = proved {
            return Ok(self.complete_login(Principal::User(user, proof), how));
        }
        // An unknown name is not logged: it may be a password typed into the wrong field.
        let is_name = how == "certificate" || access.users.contains_key(claimed);
        let user = if is_name { claimed } else { "an unknown user" };
        self.record_limited("login", &format!("{how} of {user}"), "failed");
        if how == "certificate" {
            let message = format!(
                "there is no user {}, or its certificate has ended; see `quipu user add`",
                Certificate::unescape(claimed)
            );
            return Err(unauthenticated(message));
        }
        Err(failed())
    }

    /// Audits a missing login. If the caller's certificate is of no use, adds why to the error.
    fn without_login(&self, error: ApiError) -> ApiError {
        let ConnectionInfo { unnamed, logins, .. } = &self.caller.connection;
        let of_certificate = unnamed.as_ref().map(|subject| {
            let why = if logins.has(LoginMethod::Certificate) {
                "names no user: tls-user-subject must match one part of its subject, or an \
                 alternative name"
            } else {
                "does not log in on this listener"
            };
            format!("the certificate of {subject} {why}")
        });
        let of_listener =
            logins.needs_tls().then(|| format!("this listener needs a login by {logins}"));
        let mut message = of_listener.unwrap_or(error.message);
        message.extend(of_certificate.iter().map(|why| format!("; {why}")));
        let what = if logins.is_default() { of_certificate.as_deref() } else { Some(&*message) };
        self.record_limited("refusal", what.unwrap_or("no login"), "denied");
        ApiError { message, ..error }
    }

    pub(super) fn complete_login(&self, who: Principal, how: &str) -> Arc<RequestContext> {
        self.caller.connection.logged_in.cancel();
        let ctx = self.for_caller(Caller { who, ..self.caller.clone() });
        ctx.record_limited("login", how, "ok");
        ctx
    }
}

pub fn hash_of(mechanism: Mechanism) -> Hash {
    match mechanism {
        Mechanism::Sha256 => Hash::Sha256,
        Mechanism::Sha512 => Hash::Sha512,
    }
}

/// Checks a password. Always hashes for both mechanisms, so the timing does not reveal which of
/// them the user has.
fn proof_of(access: &Access, user: &str, password: &Secret) -> Option<Proof> {
    let [first, second] = Mechanism::ALL.map(|mechanism| {
        let verifier = verifier_of(access, user, mechanism);
        stored(mechanism, &verifier).is_of(password).then_some(Proof::Password(verifier.keys))
    });
    first.or(second)
}

fn verifier_of(access: &Access, user: &str, mechanism: Mechanism) -> Verifier {
    let name = format!("{}{user}", mechanism.name());
    let made_up = Verifier {
        salt: Hash::Sha256.sign(&access.pepper.0, name.as_bytes()).into(),
        iterations: limits::PASSWORD_ITERATIONS,
        keys: SecretBytes(vec![0; 2 * hash_of(mechanism).output_bytes()].into()),
    };
    access
        .users
        .get(user)
        .and_then(|verifiers| verifiers.get(&mechanism))
        .cloned()
        .unwrap_or(made_up)
}

fn stored(mechanism: Mechanism, Verifier { salt, iterations, keys }: &Verifier) -> Stored<'_> {
    Stored { hash: hash_of(mechanism), salt, iterations: *iterations, keys: &keys.0 }
}

fn failed() -> ApiError {
    unauthenticated("the login failed: it is unknown, wrong or has ended")
}

pub(super) fn unauthenticated(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::Unauthenticated, message)
}
