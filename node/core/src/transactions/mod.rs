//! The transaction coordinator: the table that decides each transaction's outcome, and remembers it
//! until every participant has its marker (docs/adr/0016-transactions.md).
//!
//! The table is part of a [`GroupTable`](crate::groups::GroupTable). The participants' side is in
//! `partition/transactions.rs` and `groups/pending.rs`.
//!
//! - here: the table, and the transactions that are not complete yet;
//! - `kafka`: transactional ids; `atomic`: atomic appends; `recent`: which of them are remembered;
//! - `eviction`: which transactional ids make room for new ones;
//! - `name`: how a transaction is identified; `command`, `snapshot`: encodings.

mod atomic;
mod command;
mod eviction;
mod kafka;
mod name;
mod recent;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};

use self::atomic::AtomicProducer;
pub use self::command::{Action, AtomicCommit, Command, KafkaAction, Outcome, Refusal};
pub use self::kafka::KafkaProducer;
pub use self::name::{Decision, Owner, Session, Transaction};
pub(crate) use self::recent::Recent;
use crate::ids::{GroupId, ProducerId, TransactionalId};
use crate::limits::{PARTICIPANTS_MAX, TRANSACTIONS_ACTIVE_MAX};
use crate::time::EntryTime;

/// The transactions of one coordinator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransactionTable {
    kafka: Recent<TransactionalId, KafkaProducer>,
    atomic: Recent<ProducerId, AtomicProducer>,
    active: ActiveTransactions,
}

/// A transaction that is open, or has undelivered markers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Active {
    pub since: EntryTime,
    /// `None` while it is open. Invariant: a decision never changes.
    pub decision: Option<Decision>,
    /// The Raft groups that still need a marker; never empty.
    pub participants: BTreeSet<GroupId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ActiveTransactions {
    by_name: BTreeMap<Transaction, Active>,
    /// Derived from `by_name`.
    participant_count: usize,
}

impl TransactionTable {
    pub fn active(&self) -> &BTreeMap<Transaction, Active> {
        &self.active.by_name
    }

    pub fn active_of(&self, owner: Owner) -> impl Iterator<Item = (&Transaction, &Active)> {
        self.active.of(owner)
    }

    pub(crate) fn delivered(&mut self, transaction: &Transaction, participant: GroupId) {
        let ActiveTransactions { by_name, participant_count } = &mut self.active;
        if let Some(active) = by_name.get_mut(transaction) {
            *participant_count -= usize::from(active.participants.remove(&participant));
            if active.participants.is_empty() {
                by_name.remove(transaction);
            }
        }
    }
}

impl ActiveTransactions {
    fn of(&self, owner: Owner) -> impl Iterator<Item = (&Transaction, &Active)> {
        let from = self.by_name.range(owner.lowest_transaction()..);
        from.take_while(move |(transaction, _)| transaction.owner() == owner)
    }

    /// Adds participants to a transaction, unless it has another decision than `decision`.
    fn add(
        &mut self,
        transaction: &Transaction,
        decision: Option<Decision>,
        participants: &[GroupId],
        since: EntryTime,
    ) -> Result<(), Refusal> {
        let known = self.by_name.get(transaction);
        if participants.is_empty() || known.is_some_and(|active| active.decision != decision) {
            return Ok(());
        }
        if known.is_none() && self.by_name.len() >= TRANSACTIONS_ACTIVE_MAX
            || self.participant_count + participants.len() > PARTICIPANTS_MAX
        {
            return Err(Refusal::Full);
        }
        let new = Active { since, decision, participants: BTreeSet::new() };
        let active = self.by_name.entry(transaction.clone()).or_insert(new);
        for participant in participants {
            self.participant_count += usize::from(active.participants.insert(*participant));
        }
        Ok(())
    }

    /// Whether a transaction may begin. The last eighth is for aborts, which release locks.
    fn has_room(&self) -> bool {
        self.by_name.len() < TRANSACTIONS_ACTIVE_MAX / 8 * 7
            && self.participant_count < PARTICIPANTS_MAX / 8 * 7
    }

    fn is_open(&self, transaction: &Transaction) -> bool {
        self.by_name.get(transaction).is_some_and(|active| active.decision.is_none())
    }
}
