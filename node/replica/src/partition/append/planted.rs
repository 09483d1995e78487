//! Bugs of the zoo: an append is answered with what the leader expects, not with what was applied.

use node_core::partition::{AppendBatch, BatchOutcome};
use node_core::zoo::{self, Bug};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::{Answer, Appended, Worker};

type Answers = Vec<(oneshot::Sender<Answer>, OwnedSemaphorePermit)>;

/// Records in each batch.
pub(super) fn sizes(batches: &[AppendBatch]) -> Vec<u64> {
    let records = |append: &AppendBatch| {
        quipu_batch::BatchHeader::parse(&append.bytes).map_or(1, |header| header.records().into())
    };
    batches.iter().map(records).collect()
}

impl Worker {
    /// The offsets that batches of these sizes will have if nothing comes between.
    pub(super) fn foresee(&mut self, sizes: &[u64]) -> Vec<u64> {
        let leader_epoch = self.raft.summary().term;
        let end = self.shared.view.borrow().high_watermark;
        let (term, foretold) = self.foretold;
        let mut next = if term == leader_epoch { end.max(foretold) } else { end };
        let foreseen = sizes.iter().map(|size| {
            next += size;
            next - size
        });
        let foreseen = foreseen.collect();
        self.foretold = (leader_epoch, next);
        foreseen
    }

    /// [`Bug::AckBeforeQuorum`].
    pub(super) fn acknowledge_before_quorum(
        &self,
        foreseen: &[u64],
        answers: Answers,
        entry_time_ms: u64,
    ) -> Answers {
        if !zoo::is(Bug::AckBeforeQuorum) {
            return answers;
        }
        let leader_epoch = self.foretold.0;
        for ((answer, _), base) in answers.into_iter().zip(foreseen) {
            let base_offset = Some(*base);
            let appended = Appended {
                base_offset,
                duplicate: false,
                leader_epoch,
                entry_time_ms,
                repeats: Default::default(),
            };
            drop(answer.send(Ok(appended)));
        }
        Vec::new()
    }
}

/// [`Bug::OffsetForetold`].
pub(super) fn as_foreseen(mut outcomes: Vec<BatchOutcome>, foreseen: &[u64]) -> Vec<BatchOutcome> {
    for (outcome, foreseen) in outcomes.iter_mut().zip(foreseen) {
        if let BatchOutcome::Appended { base_offset } = outcome
            && zoo::is(Bug::OffsetForetold)
        {
            *base_offset = *foreseen;
        }
    }
    outcomes
}
