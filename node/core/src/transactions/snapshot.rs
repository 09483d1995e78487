//! The transaction table in a coordinator's snapshot; see `docs/formats/transactions.md`.

use super::command::{read_offsets, write_offsets};
use super::{
    ActiveTransactions, AtomicProducer, Decision, KafkaProducer, Recent, Session, Transaction,
    TransactionTable,
};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{GroupId, ProducerEpoch, ProducerId, TransactionalId};
use crate::limits::{
    PARTICIPANTS_MAX, PRODUCERS_MAX, TRANSACTIONAL_IDS_MAX, TRANSACTIONS_ACTIVE_MAX,
};
use crate::time::EntryTime;

impl TransactionTable {
    pub(crate) fn write(&self, writer: &mut Writer) {
        self.kafka.write(writer, |writer, id, producer| {
            id.write(writer);
            producer.session.write(writer);
            writer.u64(producer.number);
            writer.u32(producer.timeout_ms);
            writer.option(producer.previous, |writer, session| session.write(writer));
            writer.option(producer.last, |writer, (session, decision)| {
                session.write(writer);
                decision.write(writer);
            });
        });
        self.atomic.write(writer, |writer, id, producer| {
            id.write(writer);
            producer.epoch.write(writer);
            writer.u64(producer.number_next);
            writer.option(producer.committed.as_deref(), write_offsets);
        });
        writer.count(self.active().len());
        for (transaction, active) in self.active() {
            transaction.write(writer);
            writer.u64(active.since.0);
            writer.option(active.decision, |writer, decision| decision.write(writer));
            writer.count(active.participants.len());
            active.participants.iter().for_each(|group| group.write(writer));
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<TransactionTable, DecodeError> {
        let kafka = Recent::read(reader, TRANSACTIONAL_IDS_MAX, |reader| {
            let id = TransactionalId::read(reader)?;
            let producer = KafkaProducer {
                session: Session::read(reader)?,
                number: reader.u64()?,
                timeout_ms: reader.u32()?,
                previous: reader.option(Session::read)?,
                last: reader
                    .option(|reader| Ok((Session::read(reader)?, Decision::read(reader)?)))?,
            };
            Ok((id, producer))
        })?;
        let atomic = Recent::read(reader, PRODUCERS_MAX, |reader| {
            let id = ProducerId::read(reader)?;
            let producer = AtomicProducer {
                epoch: ProducerEpoch::read(reader)?,
                number_next: reader.u64()?,
                committed: reader.option(read_offsets)?,
            };
            Ok((id, producer))
        })?;
        let mut active = ActiveTransactions::default();
        for _ in 0..reader.count(TRANSACTIONS_ACTIVE_MAX, 8)? {
            let (transaction, since) = (Transaction::read(reader)?, EntryTime(reader.u64()?));
            let decision = reader.option(Decision::read)?;
            let participants = reader.list(PARTICIPANTS_MAX, 4, GroupId::read)?;
            let added = active.add(&transaction, decision, &participants, since);
            added.map_err(|_| reader.invalid("too many participants"))?;
        }
        Ok(TransactionTable { kafka, atomic, active })
    }
}
