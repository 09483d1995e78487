//! Clients that create and revoke users, while each user keeps calling every node.
//!
//! This module also has the check: no call may succeed if it began 5 s after the revocation was
//! acknowledged.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quipu_client::access::{Access, Changes, NewUser, allow};
use quipu_client::{Client, ClientConfig, ConnectOptions};
use tokio::time::{Instant, sleep};

use super::Worker;
use crate::operator::ViolationSink;
use crate::violation::Violation;

const REVOKED_WITHIN: Duration = Duration::from_secs(5);
const WATCHED_FOR: Duration = Duration::from_secs(7);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// The results that the access clients share.
#[derive(Clone, Default)]
pub struct AccessWorkload {
    /// Successful calls before the revocation deadline.
    pub served: Rc<Cell<u64>>,
    /// Failed calls after the deadline.
    pub kept_out: Rc<Cell<u64>>,
    /// Successful calls after the deadline are reported here.
    pub violation_sink: ViolationSink,
}

impl AccessWorkload {
    /// Creates and revokes one user after another, until the faults end.
    pub async fn churn(self, mut worker: Worker) {
        let Some(access) = worker.client().await.map(|client| client.access()) else { return };
        while worker.is_working() {
            worker.pause(500).await;
            let Some((login, revocation)) = create_user(&access, &mut worker).await else {
                continue;
            };
            let stay = Duration::from_millis(worker.rng.u64(300..5_000));
            let revoked = Cell::new(None);
            let revoke = async {
                sleep(stay).await;
                while worker.is_working() && revoked.get().is_none() {
                    revoked
                        .set(access.change(revocation.clone()).await.ok().map(|()| Instant::now()));
                    sleep(RETRY_BACKOFF).await;
                }
            };
            let callers = worker
                .config
                .nodes
                .iter()
                .map(|node| self.keep_calling(&worker, node, &login, &revoked));
            futures::join!(revoke, join_all(callers));
        }
    }

    /// Keeps sending one node a request that it can serve without its peers.
    async fn keep_calling(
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
            sleep(RETRY_BACKOFF).await;
            let Some(client) = &client else {
                client = Client::connect_with(config.clone(), login.clone()).await.ok();
                continue;
            };
            match (
                is_after(REVOKED_WITHIN),
                client.admin().at_address(node).inspect().await.is_ok(),
            ) {
                (false, is_served) => self.served.update(|count| count + u64::from(is_served)),
                (true, false) => self.kept_out.update(|count| count + 1),
                (true, true) => {
                    let what = format!(
                        "{node} served a user of {} 5 s after its revocation",
                        worker.process
                    );
                    return self
                        .violation_sink
                        .borrow_mut()
                        .push(Violation::Other { kind: "revoked-served", what });
                }
            }
        }
    }
}

/// Creates a user. Returns its credentials, and a random change that revokes its access.
async fn create_user(access: &Access, worker: &mut Worker) -> Option<(ConnectOptions, Changes)> {
    let name = format!("guest-{:016x}", worker.rng.u64(..));
    let way = worker.rng.u8(..5);
    let user = |password: &str| vec![NewUser { name: name.clone(), password: password.into() }];
    let rules = vec![allow(&name, "describe", "cluster")];
    let password = if way < 2 { "the first one" } else { "" };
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
