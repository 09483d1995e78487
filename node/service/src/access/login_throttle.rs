//! Delays logins after failures: first those of the same user from the same address, and after many
//! failures all from that address. Other addresses are not delayed, so an attacker can't lock a
//! user out.
//!
//! A login waits for its turn BEFORE it is checked. Otherwise an attacker could disconnect when the
//! response is late, or guess on many connections at once. As a result, even the right password is
//! rejected while the queue is full. An outdated password can't be exempted either: its SCRAM proof
//! looks like any other guess.

use std::collections::BTreeMap;
use std::net::IpAddr;

use node_core::partition::KeyHash;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::error::ApiError;
use node_runtime::limits;

const OWN_FULL: &str = "too many logins of this user or token have failed from this address, so \
    this one was not checked; stop the clients there that use an old password or token";

const SHARED_FULL: &str = "too many logins have failed from this address, so this one was not \
    checked; stop the clients there whose logins fail, and try again";

/// A client address, and the hash of a user name; `None` stands for all users at that address.
type Key = (Option<IpAddr>, Option<KeyHash>);

#[derive(Default)]
pub(super) struct LoginThrottle(Mutex<BTreeMap<Key, Failures>>);

struct Failures {
    count: u32,
    last: Instant,
    /// The time slot of the latest attempt, which may still be in the future.
    turn: Instant,
}

impl LoginThrottle {
    pub(super) async fn wait(&self, host: Option<IpAddr>, user: &str) -> Result<(), ApiError> {
        for key in keys(host, user) {
            if let Some(turn) = self.turn(key)? {
                sleep_until(turn).await;
            }
        }
        Ok(())
    }

    pub(super) fn record_attempt(&self, host: Option<IpAddr>, user: &str, has_succeeded: bool) {
        let mut all = self.0.lock();
        let now = Instant::now();
        let [own, shared] = keys(host, user);
        if has_succeeded {
            all.remove(&own);
            return;
        }
        for key in [own, shared] {
            if all.len() >= limits::CALLERS_REMEMBERED_MAX {
                all.pop_last();
            }
            let failures = all.entry(key).or_insert(Failures { count: 0, last: now, turn: now });
            failures.count = failures.count.saturating_add(1);
            failures.last = now;
        }
    }

    pub(super) fn forget_old(&self) {
        self.0
            .lock()
            .retain(|_, failures| failures.last.elapsed() < limits::LOGIN_FAILURES_KEPT_FOR);
    }

    fn turn(&self, key: Key) -> Result<Option<Instant>, ApiError> {
        let mut all = self.0.lock();
        let now = Instant::now();
        let Some(failures) = all.get_mut(&key) else { return Ok(None) };
        let (min, max) = limits::LOGIN_PAUSE.into_inner();
        let pause = match key {
            (_, Some(_)) => max.min(min * 2_u32.saturating_pow(failures.count - 1)),
            (_, None) if failures.count >= limits::LOGIN_FAILURES_FREE => min,
            (_, None) => return Ok(None),
        };
        if failures.turn > now + limits::LOGIN_WITHIN / 2 {
            return Err(ApiError::overloaded(if key.1.is_some() { OWN_FULL } else { SHARED_FULL }));
        }
        failures.turn = now.max(failures.turn + pause);
        Ok(Some(failures.turn))
    }
}

fn keys(host: Option<IpAddr>, user: &str) -> [Key; 2] {
    [(host, Some(KeyHash::of(user.as_bytes()))), (host, None)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn guesses_are_slowed_for_their_user_and_address_and_for_nobody_else() {
        let login_throttle = LoginThrottle::default();
        let guess = async |host: u8, user: &str| {
            let begun = Instant::now();
            let host = Some([127, 0, 0, host].into());
            login_throttle.wait(host, user).await.ok()?;
            login_throttle.record_attempt(host, user, false);
            Some(begun.elapsed().as_millis())
        };
        for waited_ms in [0, 50, 100, 200, 400, 800, 1_000, 1_000] {
            assert_eq!(guess(1, "ann").await, Some(waited_ms));
        }
        assert_eq!([guess(2, "ann").await, guess(1, "bob").await], [Some(0); 2]);
        let at_once = futures::future::join_all((0..20).map(|_| guess(1, "ann"))).await;
        assert_eq!(at_once.into_iter().flatten().count(), 6);
        for user in 0..30 {
            let expected = if user < limits::LOGIN_FAILURES_FREE { 0 } else { 50 };
            assert_eq!(guess(3, &user.to_string()).await, Some(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_says_why_and_opens_when_the_failures_stop() {
        let login_throttle = LoginThrottle::default();
        let host = Some(IpAddr::from([127, 0, 0, 1]));
        for _ in 0..limits::LOGIN_FAILURES_FREE {
            login_throttle.record_attempt(host, "app", false);
        }
        let [own, shared] = keys(host, "app");
        let fill = |key: Key| (0..1_000).find_map(|_| login_throttle.turn(key).err()).unwrap();
        assert!(fill(own).message.contains("old password"));
        assert!(login_throttle.wait(host, "app").await.is_err());
        assert!(login_throttle.wait(host, "bob").await.is_ok());
        assert_eq!(fill(shared).message, SHARED_FULL);
        tokio::time::advance(limits::LOGIN_WITHIN / 2).await;
        assert!(login_throttle.wait(host, "app").await.is_ok());
    }
}
