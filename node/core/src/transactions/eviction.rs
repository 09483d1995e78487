//! Chooses the transactional ids that a full coordinator forgets.
//!
//! Flink takes a new id for each subtask and checkpoint, and never uses it again. By age alone,
//! those would push out every producer that is idle for some hours. So ids that differ only in
//! their numbers make room for each other first.
//!
//! The leader chooses, and logs a command for each id, so a release may change the choice. A
//! forgotten producer is refused, never taken back: it may have been fenced.

use std::collections::BTreeMap;

use super::{Command, KafkaAction, Outcome, Owner, Refusal, Session, TransactionTable};
use crate::ids::TransactionalId;
use crate::limits::{TRANSACTIONAL_IDS_ALIKE_KEPT, TRANSACTIONAL_IDS_MAX, TRANSACTIONAL_IDS_SPARE};

impl TransactionTable {
    /// How many ids the leader should have forgotten.
    #[must_use]
    pub fn excess_id_count(&self) -> usize {
        self.kafka.len().saturating_sub(TRANSACTIONAL_IDS_MAX - TRANSACTIONAL_IDS_SPARE)
    }

    /// The commands that forget the next [`TRANSACTIONAL_IDS_SPARE`] ids, in order. Reads all ids.
    #[must_use]
    pub fn evictions(&self) -> Vec<Command> {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        let idle = self.kafka.newest_first().filter(|(id, _)| !self.is_active(id));
        let mut ranked = Vec::from_iter(idle.map(|(id, producer)| {
            let count = counts.entry(pattern(id.as_str())).or_default();
            *count += 1;
            (count.saturating_sub(TRANSACTIONAL_IDS_ALIKE_KEPT), id, producer)
        }));
        // The sort is stable, so the oldest of one rank come last.
        ranked.sort_by_key(|(rank, ..)| *rank);
        let chosen = ranked.into_iter().rev().take(TRANSACTIONAL_IDS_SPARE);
        Vec::from_iter(chosen.map(|(_, id, producer)| Command::Kafka {
            id: id.clone(),
            action: KafkaAction::Forget { session: producer.session, number: producer.number },
            spare: None,
        }))
    }

    pub(super) fn forget(
        &mut self,
        id: &TransactionalId,
        session: Session,
        number: u64,
    ) -> Result<Outcome, Refusal> {
        if self.producer_in(id, session)?.number != number || self.is_active(id) {
            return Err(Refusal::InvalidState);
        }
        self.kafka.evict(id);
        Ok(Outcome::Done)
    }

    fn is_active(&self, id: &TransactionalId) -> bool {
        self.active.of(Owner::Kafka(id.clone())).next().is_some()
    }
}

/// The words of an id that have no digit. That leaves out counters and UUIDs.
fn pattern(id: &str) -> String {
    let words = id.split(|character: char| !character.is_alphanumeric());
    words.filter(|word| !word.bytes().any(|byte| byte.is_ascii_digit())).collect()
}
