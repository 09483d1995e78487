//! Finding out who is calling. A login gives a door of that caller's own.
//!
//! A user that does not exist gets a made-up password, which is checked as a real one is. So
//! neither the answer nor its time says who exists.

use std::sync::Arc;

use node_core::access::{Access, Hidden, Mechanism, Verifier};
use node_core::limits::ACCESS_NAME_BYTES_MAX;
use quipu_proto::v1::ErrorCode;
use quipu_secure::scram::{Exchange, Hash, Stored};
use quipu_secure::{Certificate, Credentials, Secret, Token};

use super::{Caller, Proof, Who};
use crate::env::{Certified, DiskReader, Line, beside_tasks, random_uuid};
use crate::limits;
use crate::service::Door;
use crate::service::refusal::Refusal;

/// A login by SCRAM between its two steps.
pub(crate) struct Scram {
    exchange: Exchange,
    mechanism: Mechanism,
    verifier: Verifier,
}

impl Door {
    /// The door of a new connection, which has not logged in.
    pub(crate) fn for_line(&self, line: &Line, client: &[u8], waits_ahead: bool) -> Arc<Door> {
        self.for_caller(Caller {
            who: Who::Anonymous,
            host: line.address.map(|address| address.to_string()).unwrap_or_default(),
            line: line.clone(),
            client: String::from_utf8_lossy(&client[..client.len().min(ACCESS_NAME_BYTES_MAX)])
                .into(),
            waits_ahead,
        })
    }

    /// By what the connection itself has proved, which may be nothing.
    pub(crate) async fn log_in_by_certificate(&self) -> Result<Arc<Door>, Refusal> {
        match self.caller.line.certified.clone() {
            None => {
                self.check_login().map_err(|refusal| self.without_login(refusal))?;
                Ok(self.for_caller(self.caller.clone()))
            }
            Some(Certified::Node(subject)) => Ok(self.enter(Who::Node(subject), "certificate")),
            Some(Certified::User { name, ends_ms }) => {
                let proved = async |access: &Access| {
                    // A user may have the name with its escapes, as in Kafka.
                    let user = match access.users.contains_key(&name) {
                        true => name.clone(),
                        false => Certificate::unescape(&name),
                    };
                    Some((user, Proof::Certificate { ends_ms }))
                };
                self.attempt(&name, "certificate", proved).await
            }
        }
    }

    /// By a password or a token. `None`: what the client sent can't be read.
    pub(crate) async fn log_in(&self, sent: Option<Credentials>) -> Result<Arc<Door>, Refusal> {
        self.check_encrypted().inspect_err(|_| self.note("login", "without TLS", "failed"))?;
        match sent {
            None => self.attempt("", "malformed", async |_| None).await,
            Some(Credentials::Token(text)) => {
                let token = Token::of(&text);
                let proved = async |access: &Access| {
                    let (token, kept) = (token?, access.tokens.get(&token?.id)?);
                    token
                        .has_hash(&kept.hash.0)
                        .then(|| (kept.user.clone(), Proof::Token(token.id)))
                };
                // One program with an old token must not slow the others on its host.
                self.attempt(&format!(":{}", token.map_or(0, |it| it.id)), "token", proved).await
            }
            Some(Credentials::Password(user, password)) => {
                let proved = async |access: &Access| {
                    let check = || {
                        let proof = |password: &Secret| proof_of(access, &user, password);
                        proof(&password).or_else(|| proof(&password.without_line_end()?))
                    };
                    Some((user.clone(), beside_tasks(DiskReader::Password, check).await?))
                };
                self.attempt(&user, "password", proved).await
            }
        }
    }

    /// Answers the first message of SCRAM.
    pub(crate) fn begin_scram(
        &self,
        mechanism: Mechanism,
        message: &[u8],
    ) -> Result<(Scram, String), Refusal> {
        let mut exchange = Exchange::begin(message).ok_or_else(failed)?;
        let verifier = verifier_of(self.confirmed()?.access(), &exchange.user, mechanism);
        let nonce = random_uuid().simple().to_string();
        let challenge = exchange.challenge(stored(mechanism, &verifier), &nonce);
        Ok((Scram { exchange, mechanism, verifier }, challenge))
    }

    /// Answers its second message.
    pub(crate) async fn finish_scram(
        &self,
        scram: Scram,
        message: &[u8],
    ) -> Result<(Arc<Door>, String), Refusal> {
        let Scram { exchange, mechanism, verifier } = scram;
        let answer = exchange.finish(stored(mechanism, &verifier), message);
        let proof =
            answer.is_some().then(|| (exchange.user.clone(), Proof::Password(verifier.keys)));
        let door = self.attempt(&exchange.user, mechanism.name(), async |_| proof).await?;
        Ok((door, answer.unwrap_or_default()))
    }

    /// The user that has logged in.
    pub(crate) fn user(&self) -> Option<&str> {
        self.caller.user()
    }

    /// Refuses a login that has proved another user than it must be.
    pub(crate) fn check_user(&self, expected: Option<&str>) -> Result<(), Refusal> {
        if expected.is_none() || expected == self.user() {
            return Ok(());
        }
        self.note("refusal", "act as another user", "denied");
        let message = format!("{} can't act as another user", self.caller);
        Err(Refusal::new(ErrorCode::Unauthenticated, message))
    }

    /// How long the token of this login is still valid. `None` for other logins.
    pub(crate) fn token_left_ms(&self) -> Option<u64> {
        let Who::User(_, Proof::Token(id)) = &self.caller.who else { return None };
        let ends_ms = self.member().ok()?.metadata().access().tokens.get(id)?.ends_ms;
        Some(ends_ms.saturating_sub(self.ground.clock.now_ms()))
    }

    /// Refuses a connection on which others could read a secret.
    pub(crate) fn check_encrypted(&self) -> Result<(), Refusal> {
        match self.caller.line.is_encrypted {
            true => Ok(()),
            false => Err(Refusal::new(ErrorCode::Unauthenticated, "passwords and tokens need TLS")),
        }
    }

    async fn attempt(
        &self,
        claimed: &str,
        how: &str,
        prove: impl AsyncFnOnce(&Access) -> Option<(String, Proof)>,
    ) -> Result<Arc<Door>, Refusal> {
        let (brake, host) = (&self.warden.brake, self.caller.line.address);
        brake.wait(host, claimed).await?;
        let metadata = self.confirmed()?;
        let (access, now_ms) = (metadata.access(), self.ground.clock.now_ms());
        let proved = prove(access).await.filter(|(user, proof)| proof.holds(access, user, now_ms));
        brake.note(host, claimed, proved.is_some());
        if let Some((user, proof)) = proved {
            return Ok(self.enter(Who::User(user, proof), how));
        }
        // Any other name may be a password that was typed in the wrong place.
        let is_name = how == "certificate" || access.users.contains_key(claimed);
        let user = if is_name { claimed } else { "an unknown user" };
        self.note("login", &format!("{how} of {user}"), "failed");
        if how == "certificate" {
            let message = format!(
                "there is no user {}, or its certificate has ended; see `quipu user add`",
                Certificate::unescape(claimed)
            );
            return Err(Refusal::new(ErrorCode::Unauthenticated, message));
        }
        Err(failed())
    }

    /// Records that a caller has no login, and says why its certificate is none.
    fn without_login(&self, refusal: Refusal) -> Refusal {
        let Some(subject) = &self.caller.line.unnamed else {
            self.note("refusal", "no login", "denied");
            return refusal;
        };
        let why = format!(
            "the certificate of {subject} names no user: tls-user-subject must match one part of \
             its subject, or an alternative name"
        );
        self.note("refusal", &why, "denied");
        Refusal { message: format!("{}; {why}", refusal.message), ..refusal }
    }

    fn enter(&self, who: Who, how: &str) -> Arc<Door> {
        self.caller.line.logged_in.cancel();
        let door = self.for_caller(Caller { who, ..self.caller.clone() });
        door.note("login", how, "ok");
        door
    }
}

pub(crate) fn hash_of(mechanism: Mechanism) -> Hash {
    match mechanism {
        Mechanism::Sha256 => Hash::Sha256,
        Mechanism::Sha512 => Hash::Sha512,
    }
}

/// Always checks both mechanisms, whichever the user has.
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
        keys: Hidden(vec![0; 2 * hash_of(mechanism).output_bytes()].into()),
    };
    access.users.get(user).and_then(|it| it.get(&mechanism)).cloned().unwrap_or(made_up)
}

fn stored(mechanism: Mechanism, Verifier { salt, iterations, keys }: &Verifier) -> Stored<'_> {
    Stored { hash: hash_of(mechanism), salt, iterations: *iterations, keys: &keys.0 }
}

fn failed() -> Refusal {
    Refusal::new(ErrorCode::Unauthenticated, "the login failed: it is unknown, wrong or has ended")
}
