//! The contents of a queued batch: its records or encoded bytes, and its result notifier.

use bytes::Bytes;
use quipu_batch::{BATCH_BYTES_MAX, BatchBuilder, Compression, ProducerIdentity};

use crate::error::CallError;
use crate::producer::batcher;
use crate::producer::completion::Notifier;

/// The contents of a batch that is queued or in flight.
#[derive(Debug)]
pub(crate) struct Payload {
    contents: Contents,
    compression: Compression,
    pub(crate) notifier: Notifier,
    pub(crate) held_bytes: usize,
}

#[derive(Debug)]
enum Contents {
    /// Not sent yet. Encoding waits for the first send, which assigns the sequence numbers.
    Gathered(BatchBuilder),
    Encoded {
        batch: Bytes,
        identity: Option<ProducerIdentity>,
    },
    /// Encoding has failed; later calls return an error.
    Failed,
}

impl Payload {
    pub(crate) fn new(
        builder: BatchBuilder,
        compression: Compression,
        notifier: Notifier,
        held_bytes: usize,
    ) -> Payload {
        Payload { contents: Contents::Gathered(builder), compression, notifier, held_bytes }
    }

    /// Encodes the batch with this producer identity. A retry with the same identity gets the same
    /// bytes.
    ///
    /// # Errors
    /// The identity is out of bounds, which a correct node never causes.
    pub(crate) fn encode(
        &mut self,
        identity: Option<ProducerIdentity>,
    ) -> Result<Bytes, CallError> {
        let builder = match std::mem::replace(&mut self.contents, Contents::Failed) {
            Contents::Gathered(builder) => builder,
            Contents::Encoded { batch, identity: numbered } if numbered == identity => {
                self.contents = Contents::Encoded { batch: batch.clone(), identity: numbered };
                return Ok(batch);
            }
            Contents::Encoded { batch, .. } => self.reopen(batch)?,
            Contents::Failed => return Err(CallError::invalid_input("the batch has no encoding")),
        };
        let batch = builder.build(identity).map_err(|error| invalid(&error))?;
        self.contents = Contents::Encoded { batch: batch.clone(), identity };
        Ok(batch)
    }

    /// Divides the records into batches of at most `bytes_max`; only a single record may exceed
    /// that. Returns `None` if the batch cannot be divided.
    pub(crate) fn apart(&self, bytes_max: usize) -> Option<Vec<BatchBuilder>> {
        let Contents::Encoded { batch, .. } = &self.contents else { return None };
        // At least halve the size, so that splitting makes progress whatever limit the node
        // reports.
        let bytes_max = bytes_max.min(batch.len() / 2);
        let mut parts: Vec<BatchBuilder> = Vec::new();
        for record in quipu_batch::records(batch.clone()).ok()? {
            let record = record.ok()?.record;
            if parts.last_mut().is_none_or(|part| part.push(&record).is_err()) {
                parts.push(batcher::begin(self.compression, bytes_max, &record).ok()?);
            }
        }
        (parts.len() > 1).then_some(parts)
    }

    /// Replaces the payload with these [parts](Payload::apart), each with its record count.
    pub(crate) fn split(self, parts: Vec<BatchBuilder>) -> Vec<(u32, Payload)> {
        let Payload { compression, notifier, held_bytes, .. } = self;
        let firsts = parts.iter().scan(0, |next, part| {
            let first = *next;
            *next += part.record_count();
            Some(first)
        });
        let notifiers = notifier.split(firsts);
        // The last part carries the whole buffer reservation, and releases it.
        let held = std::iter::repeat_n(0, parts.len() - 1).chain([held_bytes]);
        let parts = parts.into_iter().zip(notifiers).zip(held);
        let part = |((part, notifier), held): ((BatchBuilder, Notifier), usize)| {
            (part.record_count(), Payload::new(part, compression, notifier, held))
        };
        parts.map(part).collect()
    }

    /// Decodes the batch to give it a new identity. Rare: an earlier batch failed permanently.
    fn reopen(&self, batch: Bytes) -> Result<BatchBuilder, CallError> {
        let mut builder = BatchBuilder::new(self.compression, BATCH_BYTES_MAX);
        for record in quipu_batch::records(batch).map_err(|error| invalid(&error))? {
            let record = record.map_err(|error| invalid(&error))?.record;
            builder.push(&record).map_err(|error| invalid(&error))?;
        }
        Ok(builder)
    }
}

fn invalid(error: &dyn std::error::Error) -> CallError {
    CallError::invalid_input(format!("no batch can be made: {error}"))
}

#[cfg(test)]
mod tests {
    use quipu_batch::Record;

    use super::*;

    #[test]
    fn a_renumbered_batch_holds_the_same_records() {
        let mut builder = BatchBuilder::new(Compression::Lz4, 1 << 16);
        let value = Some(Bytes::from(vec![b'v'; 1000]));
        for timestamp_ms in 0..3 {
            let record = Record { timestamp_ms, value: value.clone(), ..Record::default() };
            builder.push(&record).unwrap();
        }
        let mut payload = Payload::new(builder, Compression::Lz4, Notifier::default(), 0);
        let identity = ProducerIdentity { id: 1, epoch: 0, sequence_first: 9 };
        let first = payload.encode(Some(identity)).unwrap();
        assert_eq!(payload.encode(Some(identity)).unwrap(), first);

        let other = ProducerIdentity { id: 2, epoch: 0, sequence_first: 0 };
        let second = payload.encode(Some(other)).unwrap();
        assert_eq!(quipu_batch::verify(&second).unwrap().producer(), Some(other));
        assert_eq!(quipu_batch::verify(&second).unwrap().compression, Compression::Lz4);
        assert_eq!(quipu_batch::decode(first).unwrap(), quipu_batch::decode(second).unwrap());
    }
}
