//! Planted bugs: an append returns the leader's prediction instead of the applied result.

use node_core::partition::{AppendBatch, BatchOutcome};
use node_core::zoo::{self, Bug};
use tokio::sync::oneshot;

use super::{AppendResult, Appended, Held, Worker};

type Responders = Vec<(oneshot::Sender<AppendResult>, Held)>;

/// The number of records in each batch.
pub(super) fn sizes(batches: &[AppendBatch]) -> Vec<u64> {
    let records = |append: &AppendBatch| {
        quipu_batch::BatchHeader::parse(&append.bytes).map_or(1, |header| header.records().into())
    };
    batches.iter().map(records).collect()
}

impl Worker {
    /// The base offsets that batches of these sizes get if all are accepted.
    pub(super) fn predict_offsets(&mut self, sizes: &[u64]) -> Vec<u64> {
        let leader_epoch = self.raft.summary().term;
        let end = self.shared.view.borrow().high_watermark;
        let (term, predicted_end) = self.predicted_end;
        let mut next = if term == leader_epoch { end.max(predicted_end) } else { end };
        let predicted = sizes.iter().map(|size| {
            next += size;
            next - size
        });
        let predicted = predicted.collect();
        self.predicted_end = (leader_epoch, next);
        predicted
    }

    /// [`Bug::AckBeforeQuorum`].
    pub(super) fn acknowledge_before_quorum(
        &self,
        predicted: &[u64],
        responders: Responders,
        entry_time_ms: u64,
    ) -> Responders {
        if !zoo::is(Bug::AckBeforeQuorum) {
            return responders;
        }
        let leader_epoch = self.predicted_end.0;
        for ((reply, _), base) in responders.into_iter().zip(predicted) {
            let base_offset = Some(*base);
            let appended = Appended {
                base_offset,
                duplicate: false,
                leader_epoch,
                entry_time_ms,
                repeats: Default::default(),
            };
            drop(reply.send(Ok(appended)));
        }
        Vec::new()
    }
}

/// [`Bug::OffsetForetold`].
pub(super) fn with_predicted_offsets(
    mut outcomes: Vec<BatchOutcome>,
    predicted: &[u64],
) -> Vec<BatchOutcome> {
    for (outcome, predicted) in outcomes.iter_mut().zip(predicted) {
        if let BatchOutcome::Appended { base_offset } = outcome
            && zoo::is(Bug::OffsetForetold)
        {
            *base_offset = *predicted;
        }
    }
    outcomes
}
