//! Kafka's transactional ids: fencing, and the beginning and end of their transactions.

use super::{
    Decision, KafkaAction, Outcome, Owner, Refusal, Session, Transaction, TransactionTable,
};
use crate::ids::{GroupId, ProducerId, TransactionalId};
use crate::limits::TRANSACTIONAL_IDS_MAX;
use crate::time::EntryTime;
use crate::zoo::{self, Bug};

/// The highest epoch that Kafka gives a producer.
const EPOCH_MAX: u16 = 32_766;

/// The producer that has a transactional id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KafkaProducer {
    pub session: Session,
    /// The number of the open transaction, or else of the next.
    pub number: u64,
    pub timeout_ms: u32,
    /// The same process's session before this one; it may have missed the change.
    pub(super) previous: Option<Session>,
    /// The session and outcome of the last transaction, to answer a retry.
    pub last: Option<(Session, Decision)>,
}

impl TransactionTable {
    pub fn producers(&self) -> impl Iterator<Item = (&TransactionalId, &KafkaProducer)> {
        self.kafka.iter()
    }

    #[must_use]
    pub fn producer(&self, id: &TransactionalId) -> Option<&KafkaProducer> {
        self.kafka.get(id)
    }

    /// Finds the session's open transaction, if `participant` is enlisted in it (KIP-890).
    pub fn verify(
        &self,
        id: &TransactionalId,
        session: Session,
        participant: GroupId,
    ) -> Result<Outcome, Refusal> {
        let producer = self.producer_in(id, session)?;
        let open = self.active().get(&producer.transaction(id));
        if open.is_some_and(|open| open.participants.contains(&participant)) {
            Ok(Outcome::Open { number: producer.number })
        } else {
            Err(Refusal::InvalidState)
        }
    }

    pub(crate) fn apply_kafka(
        &mut self,
        id: &TransactionalId,
        action: &KafkaAction,
        spare: Option<ProducerId>,
        time: EntryTime,
    ) -> Result<Outcome, Refusal> {
        let producer = match *action {
            KafkaAction::Verify { session, participant } => {
                return self.verify(id, session, participant);
            }
            KafkaAction::Enlist { session, ref participants } => {
                let transaction = self.producer_in(id, session)?.transaction(id);
                if !self.active.has_room() && !self.active.is_open(&transaction) {
                    return Err(Refusal::Full);
                }
                self.active.add(&transaction, None, participants, time)?;
                return Ok(Outcome::Open { number: transaction.number });
            }
            KafkaAction::Forget { session, number } => return self.forget(id, session, number),
            KafkaAction::Init { timeout_ms, own } => self.init(id, timeout_ms, own, spare)?,
            KafkaAction::End { session, decision, raises_epoch } => {
                self.end(id, session, decision, raises_epoch, spare)?
            }
            KafkaAction::Expire { only } => {
                let producer = *self.kafka.get(id).ok_or(Refusal::UnknownProducer)?;
                let is_other = only.is_some_and(|only| only != (producer.session, producer.number));
                if is_other || !self.active.is_open(&producer.transaction(id)) {
                    return Err(Refusal::InvalidState);
                }
                self.decide(id, producer, Decision::Abort, producer.raised(spare)?)
            }
        };
        let is_active =
            |id: &TransactionalId| self.active.of(Owner::Kafka(id.clone())).next().is_some();
        self.kafka.put(id.clone(), producer, TRANSACTIONAL_IDS_MAX, is_active);
        Ok(Outcome::Session(producer.session))
    }

    fn init(
        &mut self,
        id: &TransactionalId,
        timeout_ms: u32,
        own: Option<Session>,
        spare: Option<ProducerId>,
    ) -> Result<KafkaProducer, Refusal> {
        let session = match self.kafka.get(id).copied() {
            None => Session::first_of(spare.ok_or(Refusal::NeedsProducerId)?),
            Some(producer) if own.is_none_or(|own| own == producer.session) => {
                self.decide(id, producer, Decision::Abort, producer.raised(spare)?).session
            }
            // A retry. The caller restarts its sequence numbers, so in a session that has written,
            // its batches would be dropped as duplicates.
            Some(producer)
                if own == producer.previous
                    && producer.number == 0
                    && !self.active.is_open(&producer.transaction(id)) =>
            {
                return Ok(producer);
            }
            Some(_) => return Err(Refusal::Fenced),
        };
        Ok(KafkaProducer { session, number: 0, timeout_ms, previous: own, last: None })
    }

    fn end(
        &mut self,
        id: &TransactionalId,
        session: Session,
        decision: Decision,
        raises_epoch: bool,
        spare: Option<ProducerId>,
    ) -> Result<KafkaProducer, Refusal> {
        let producer = *self.kafka.get(id).ok_or(Refusal::UnknownProducer)?;
        // After a failed write, a client of KIP-890 can't know whether its transaction has begun.
        let may_be_empty = raises_epoch && decision == Decision::Abort;
        if session == producer.session
            && (may_be_empty || self.active.is_open(&producer.transaction(id)))
        {
            let raises_epoch = raises_epoch && !zoo::is(Bug::EpochNotRaised);
            let next = if raises_epoch { producer.raised(spare)? } else { session };
            return Ok(self.decide(id, producer, decision, next));
        }
        match producer.last {
            Some(last) if last == (session, decision) => Ok(producer),
            Some(last) if last == (session, Decision::Commit) => Err(Refusal::InvalidState),
            _ => self.producer_in(id, session).and(Err(Refusal::InvalidState)),
        }
    }

    /// Ends the producer's transaction, and returns the producer in the session `next`.
    fn decide(
        &mut self,
        id: &TransactionalId,
        producer: KafkaProducer,
        decision: Decision,
        next: Session,
    ) -> KafkaProducer {
        if let Some(open) = self.active.by_name.get_mut(&producer.transaction(id)) {
            open.decision.get_or_insert(decision);
        }
        let last = Some((producer.session, decision));
        if next == producer.session {
            return KafkaProducer { number: producer.number + 1, last, ..producer };
        }
        let previous = Some(producer.session);
        KafkaProducer { session: next, number: 0, previous, last, ..producer }
    }

    /// The id's producer, if `session` is its current one.
    pub(super) fn producer_in(
        &self,
        id: &TransactionalId,
        session: Session,
    ) -> Result<KafkaProducer, Refusal> {
        match self.kafka.get(id) {
            Some(producer) if producer.session == session => Ok(*producer),
            Some(_) => Err(Refusal::Fenced),
            None => Err(Refusal::UnknownProducer),
        }
    }
}

impl KafkaProducer {
    fn transaction(self, id: &TransactionalId) -> Transaction {
        Transaction { id: Some(id.clone()), session: self.session, number: self.number }
    }

    /// The next epoch or, after the last, the first of the spare producer id.
    fn raised(self, spare: Option<ProducerId>) -> Result<Session, Refusal> {
        let mut session = self.session;
        if session.epoch.0 >= EPOCH_MAX {
            return spare.map(Session::first_of).ok_or(Refusal::NeedsProducerId);
        }
        session.epoch.0 += 1;
        Ok(session)
    }
}
