//! Users that come and are revoked, and keep asking every node all the while.
//!
//! The check is here too: no call succeeds that began 5 s after its revocation was acknowledged.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quipu_client::access::{Access, Changes, NewUser, allow};
use quipu_client::{Client, ClientConfig, ConnectOptions};
use tokio::time::{Instant, sleep};

use super::Worker;
use crate::operator::Complaints;
use crate::violation::Violation;

const OUT_WITHIN: Duration = Duration::from_secs(5);
const WATCHED_FOR: Duration = Duration::from_secs(7);
const AGAIN_AFTER: Duration = Duration::from_millis(250);

/// What these clients have seen.
#[derive(Clone, Default)]
pub struct Guests {
    /// Calls that were served in time.
    pub served: Rc<Cell<u64>>,
    /// Calls that came too late, and were not served.
    pub kept_out: Rc<Cell<u64>>,
    /// Those that were.
    pub complaints: Complaints,
}

impl Guests {
    /// Lets in and revokes one user after the other, until the faults are over.
    pub async fn come_and_go(self, mut worker: Worker) {
        let Some(access) = worker.client().await.map(|it| it.access()) else { return };
        while worker.is_working() {
            worker.pause(500).await;
            let Some((login, revocation)) = invite(&access, &mut worker).await else { continue };
            let (stay, revoked) =
                (Duration::from_millis(worker.rng.u64(300..5_000)), Cell::new(None));
            let revoke = async {
                sleep(stay).await;
                while worker.is_working() && revoked.get().is_none() {
                    revoked
                        .set(access.change(revocation.clone()).await.ok().map(|()| Instant::now()));
                    sleep(AGAIN_AFTER).await;
                }
            };
            let visits =
                worker.config.nodes.iter().map(|node| self.visit(&worker, node, &login, &revoked));
            futures::join!(revoke, join_all(visits));
        }
    }

    /// Asks one node for something that it can answer without any other.
    async fn visit(
        &self,
        worker: &Worker,
        node: &str,
        login: &ConnectOptions,
        revoked: &Cell<Option<Instant>>,
    ) {
        let config = ClientConfig { nodes: vec![node.to_owned()], ..worker.config.clone() };
        let is_after = |time| revoked.get().is_some_and(|at| at.elapsed() >= time);
        let mut client = None;
        while worker.is_working() && !is_after(WATCHED_FOR) {
            sleep(AGAIN_AFTER).await;
            let Some(client) = &client else {
                client = Client::connect_with(config.clone(), login.clone()).await.ok();
                continue;
            };
            match (is_after(OUT_WITHIN), client.admin().at_address(node).inspect().await.is_ok()) {
                (false, is_served) => self.served.update(|count| count + u64::from(is_served)),
                (true, false) => self.kept_out.update(|count| count + 1),
                (true, true) => {
                    let what = format!(
                        "{node} served a user of {} 5 s after its revocation",
                        worker.process
                    );
                    return self
                        .complaints
                        .borrow_mut()
                        .push(Violation::Told { kind: "revoked-served", what });
                }
            }
        }
    }
}

/// The login of a new user, and one of the ways to end its access.
async fn invite(access: &Access, worker: &mut Worker) -> Option<(ConnectOptions, Changes)> {
    let (name, way) = (format!("guest-{:016x}", worker.rng.u64(..)), worker.rng.u8(..5));
    let user = |password: &str| vec![NewUser { name: name.clone(), password: password.into() }];
    let (rules, password) =
        (vec![allow(&name, "describe", "cluster")], if way < 2 { "the first one" } else { "" });
    let none = Changes::default;
    access
        .change(Changes { set_users: user(password), add_rules: rules.clone(), ..none() })
        .await
        .ok()?;
    let (token, text) = access.create_token(&name, Duration::from_hours(24 * 365)).await.ok()?;
    let login = ConnectOptions::default();
    let login = if way < 2 { login.password(&name, password) } else { login.token(text) };
    let revocation = match way {
        0 => Changes { set_users: user("the second one"), ..none() },
        1 | 2 => Changes { remove_users: vec![name], ..none() },
        3 => Changes { remove_tokens: vec![token.id], ..none() },
        _ => Changes { remove_rules: rules, ..none() },
    };
    Some((login, revocation))
}
