//! Clients that create and revoke users, while each user keeps calling every node. Some users have
//! a token of the simulated issuer, and some a forged one.
//!
//! This module also has the checks: no call may succeed if it began 5 s after the revocation was
//! acknowledged, or with a forged token. No node may call a token of the issuer wrong.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quipu_client::access::{Access, Changes, NewUser, Rule, allow};
use quipu_client::{Client, ClientConfig, ConnectOptions};
use tokio::time::{Instant, sleep};

use super::Worker;
use crate::operator::ViolationSink;
use crate::violation::Violation;
use crate::world::issuer::{self, Signer};

const REVOKED_WITHIN: Duration = Duration::from_secs(5);
const WATCHED_FOR: Duration = Duration::from_secs(7);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// A node says this only if it would refuse the same token again.
const TOKEN_REFUSED: &str = "the token is refused";

/// The results that the access clients share.
#[derive(Clone, Default)]
pub struct AccessWorkload {
    /// Successful calls before the revocation deadline.
    pub served: Rc<Cell<u64>>,
    /// Those of them with a token of the issuer.
    pub served_by_issuer: Rc<Cell<u64>>,
    /// Failed calls after the deadline, or with a forged token.
    pub kept_out: Rc<Cell<u64>>,
    pub violation_sink: ViolationSink,
}

struct Guest {
    login: ConnectOptions,
    /// `None` for a user of the cluster.
    signer: Option<Signer>,
    /// Takes its access away.
    revocation: Changes,
}

impl AccessWorkload {
    /// Creates and revokes one user after another, until the faults end.
    pub async fn churn(self, mut worker: Worker) {
        let Some(access) = worker.client().await.map(|client| client.access()) else { return };
        while worker.is_working() {
            worker.pause(500).await;
            let name = format!("guest-{:016x}", worker.rng.u64(..));
            let guest = match worker.rng.u8(..9) {
                way @ ..5 => create_user(&access, name, way).await,
                way => admit_group(&access, &name, way - 5).await,
            };
            let Some(guest) = guest else { continue };
            let stay = Duration::from_millis(worker.rng.u64(300..5_000));
            let revoked = Cell::new(None);
            let revoke = async {
                sleep(stay).await;
                while worker.is_working() && revoked.get().is_none() {
                    let changed = access.change(guest.revocation.clone()).await;
                    revoked.set(changed.ok().map(|()| Instant::now()));
                    sleep(RETRY_BACKOFF).await;
                }
            };
            let nodes = worker.config.nodes.iter();
            let callers = nodes.map(|node| self.keep_calling(&worker, node, &guest, &revoked));
            futures::join!(revoke, join_all(callers));
        }
    }

    /// Keeps sending one node a request that it can serve without its peers.
    async fn keep_calling(
        &self,
        worker: &Worker,
        node: &str,
        guest: &Guest,
        revoked: &Cell<Option<Instant>>,
    ) {
        let config = ClientConfig { nodes: vec![node.to_owned()], ..worker.config.clone() };
        let is_after = |time| revoked.get().is_some_and(|at| at.elapsed() >= time);
        let is_forged = guest.signer == Some(Signer::Forger);
        let is_issued = guest.signer == Some(Signer::Issuer);
        let report = |kind, what: &str| {
            let what = format!("{node}, to a user of {}: {what}", worker.process);
            self.violation_sink.borrow_mut().push(Violation::Other { kind, what });
        };
        let mut connected = None;
        while worker.is_working() && !is_after(WATCHED_FOR) {
            sleep(RETRY_BACKOFF).await;
            let is_revoked = is_after(REVOKED_WITHIN);
            let call = async {
                if connected.is_none() {
                    let client = Client::connect_with(config.clone(), guest.login.clone());
                    connected = Some(client.await?);
                }
                let client = connected.as_ref().expect("it was just set");
                anyhow::Ok(client.admin().at_address(node).inspect().await?)
            };
            match call.await.map_err(|error| error.to_string()) {
                Ok(_) if is_forged => return report("forged-served", "served a forged token"),
                Ok(_) if is_revoked => {
                    return report("revoked-served", "served 5 s after the revocation");
                }
                Ok(_) => {
                    self.served.update(|count| count + 1);
                    self.served_by_issuer.update(|count| count + u64::from(is_issued));
                }
                Err(error) if is_issued && error.contains(TOKEN_REFUSED) => {
                    return report("valid-token-refused", &error);
                }
                Err(_) => self.kept_out.update(|count| count + u64::from(is_revoked || is_forged)),
            }
        }
    }
}

/// Creates a user of the cluster. `way` chooses its login and its revocation.
async fn create_user(access: &Access, name: String, way: u8) -> Option<Guest> {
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
    Some(Guest { login, signer: None, revocation })
}

/// Permits a new group of the issuer, and returns a member. `way` chooses as in [`create_user`].
async fn admit_group(access: &Access, name: &str, way: u8) -> Option<Guest> {
    let rule = |whom: &str| allow(&format!("{whom}{}:{name}", issuer::NAME), "describe", "cluster");
    let (none, of_group) = (Changes::default, vec![rule("group:")]);
    access.change(Changes { add_rules: of_group.clone(), ..none() }).await.ok()?;
    let revocation = match way {
        0 => Changes { add_rules: vec![Rule { deny: true, ..rule("") }], ..none() },
        _ => Changes { remove_rules: of_group, ..none() },
    };
    let signer = if way == 3 { Signer::Forger } else { Signer::Issuer };
    let login = ConnectOptions::default().token(issuer::token(name, name, signer));
    Some(Guest { login, signer: Some(signer), revocation })
}
