//! Moves money between two accounts, if neither they nor a third account have changed.

use std::rc::Rc;
use std::time::Duration;

use quipu_client::{
    AppendError, AtomicAppend, Client, Code, ErrorCode, Header, Outcome, ProduceRecord,
    ReadKeyOptions,
};

use super::{ACCOUNTS, COPIES, JOURNAL, TransactionWorkload, decode, encode};
use crate::checkers::transactions_are_atomic::{Fact, Operation};
use crate::violation::Violation;
use crate::workload::Worker;

const ACCOUNT_COUNT: u32 = 9;
/// Transfers begin at multiples of this time, so that their first phases overlap.
const STEP_MS: u32 = 100;

impl TransactionWorkload {
    pub(super) async fn transfer(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = self.client(&mut worker).await else { return };
        // Far above the ids that the cluster gives out.
        let producer = worker.rng.u64(1 << 40..1 << 60);
        let (mut previous, mut unused_id) = (None, None);
        for sequence in 0.. {
            worker.pause(60).await;
            if !worker.is_working() {
                return;
            }
            let Some((number, append)) = self.plan(&mut worker, &client).await else { continue };
            let now = turmoil::sim_elapsed().unwrap_or_default().subsec_millis();
            tokio::time::sleep(Duration::from_millis((STEP_MS - now % STEP_MS).into())).await;
            // The event id of an aborted transfer must be free again.
            let id = unused_id.take().unwrap_or(number);
            let mut note =
                ProduceRecord::keyed(JOURNAL, (id % 20).to_string(), encode(number, Fact::Note));
            note.headers.push(Header::new("ce_id", id.to_string()));
            let append = append.record(note).identity(producer, sequence);
            let (late, is_repeated) = match worker.rng.u8(0..6) {
                0 => (Some(append.clone()), true),
                1 => (previous.take(), false),
                _ => (None, false),
            };
            let deliver_late = async {
                let Some(late) = late else { return };
                self.late_requests.update(|count| count + 1);
                worker.pause(100).await;
                drop(client.append_atomic(late).await);
            };
            let send = async {
                client.append_atomic(append.clone()).await.map(|_| self.acknowledge(number))
            };
            match futures::join!(send, deliver_late).0 {
                Ok(()) => previous = Some(append),
                Err(AppendError::VersionConflict { .. }) => {
                    self.set_refused(number, true);
                    (previous, unused_id) = (Some(append), Some(id));
                }
                Err(error) if error.code() == Code::Server(ErrorCode::InvalidArgument) => {
                    let what = format!("transfer {number}: {error}");
                    self.violations
                        .borrow_mut()
                        .push(Violation::Other { kind: "aborted-read", what });
                }
                Err(error) if error.outcome() == Outcome::Unknown => previous = Some(append),
                Err(_) => self.set_refused(number, !is_repeated),
            }
        }
    }

    async fn plan(&self, worker: &mut Worker, client: &Client) -> Option<(usize, AtomicAppend)> {
        let mut accounts = worker.rng.choose_multiple(0..ACCOUNT_COUNT, 3);
        worker.rng.shuffle(&mut accounts);
        // Write skew needs two transfers that each expect an account which only the other writes.
        // Accounts 0 and 2 are in one partition, 1 and 3 in the other.
        if worker.rng.bool() {
            let [own, other] = if worker.rng.bool() { [0, 1] } else { [1, 0] };
            accounts = vec![own, own + 2, other];
        }
        // As `decide` does: a token from before the reads makes a change of the leader a conflict.
        let mut tokens = vec![None; accounts.len()];
        if worker.rng.u8(0..4) == 0 {
            let none = ReadKeyOptions { after_version: u64::MAX, ..ReadKeyOptions::default() };
            let loads =
                accounts.iter().map(|it| client.load_key(ACCOUNTS, it.to_string(), none.clone()));
            let loads = futures::future::try_join_all(loads).await.ok()?;
            tokens = Vec::from_iter(loads.into_iter().map(|(_, token)| token));
        }
        let reads = accounts.iter().map(|account| self.read_account(client, *account));
        let states: Vec<_> =
            futures::future::join_all(reads).await.into_iter().collect::<Option<_>>()?;
        let versions =
            Vec::from_iter(states.iter().map(|&(account, version, _)| (account, version)));
        let number = self.begin(Operation { record_count: 3, versions, ..Operation::default() });
        // No condition protects this record from being appended twice.
        let mut append =
            AtomicAppend::new().record(ProduceRecord::new(COPIES, encode(number, Fact::Note)));
        let amount = worker.rng.i64(1..100);
        let changes = [-amount, amount, 0].into_iter().zip(tokens);
        for ((account, version, balance), (change, token)) in states.into_iter().zip(changes) {
            append = append.expect_after_load(ACCOUNTS, account.to_string(), version, token);
            if change != 0 {
                let value = encode(number, Fact::Balance { account, balance: balance + change });
                append = append.record(ProduceRecord::keyed(ACCOUNTS, account.to_string(), value));
            }
        }
        Some((number, append))
    }

    /// Returns the account with its version and balance.
    async fn read_account(&self, client: &Client, account: u32) -> Option<(u32, u64, i64)> {
        let number = self.begin(Operation::default());
        let page = client
            .read_key_backward(ACCOUNTS, account.to_string(), None, 1, ReadKeyOptions::default())
            .await
            .ok()?;
        self.observed.borrow_mut().operations[number].versions.push((account, page.version));
        self.acknowledge(number);
        let balance = match page.records.first().map(|last| decode(last.record.value.as_ref()).fact)
        {
            Some(Fact::Balance { balance, .. }) => balance,
            _ => 0,
        };
        Some((account, page.version, balance))
    }
}
