//! Clients that commit mostly increasing group offsets, and clients that fetch them.

use quipu_client::{Client, GroupError, GroupOffset, TopicPartition};

use super::{TOPIC, Worker};
use crate::history::{Answer, Call};

/// Longest pause between two commits or fetches, in milliseconds.
const PAUSE_MS_MAX: u64 = 120;
/// The largest step of one commit.
const STEP_MAX: u64 = 10;

/// Commits for a group that no other client commits for.
pub async fn commit(mut worker: Worker, group: String) {
    let Some(client) = worker.client().await else { return };
    let mut offsets = vec![0_u64; usize::try_from(worker.partitions).expect("a u32 fits")];
    while worker.is_working() {
        worker.pause(PAUSE_MS_MAX).await;
        let partition = worker.partition();
        let step = worker.rng.u64(1..=STEP_MAX);
        let next = &mut offsets[usize::try_from(partition).expect("a u32 fits")];
        // Sometimes lower the offset. That is rejected with the current offset in the error.
        let back = worker.rng.u8(0..20) == 0;
        let before = *next;
        let offset = if back { before.saturating_sub(step) } else { before + step };
        *next = offset.max(before);
        let op = worker.invoke(Call::Commit { group: group.clone(), partition, offset });
        let committed =
            client.groups().commit(&group, vec![GroupOffset::new(TOPIC, partition, offset)]).await;
        match committed {
            Ok(()) => worker.ok(op, Answer::Committed),
            Err(GroupError::OffsetRegression { committed_offset: committed }) => {
                worker.ok(op, Answer::Regression { committed });
            }
            Err(error) => {
                if let GroupError::OffsetBeyondEnd { .. } = &error {
                    // Nothing was committed; advance again when the log has grown.
                    *next = before;
                }
                worker.failed(op, error.code(), error.outcome(), &error);
            }
        }
    }
}

/// Fetches random offsets of these groups until the faults end.
pub async fn fetch(mut worker: Worker, groups: Vec<String>) {
    let Some(client) = worker.client().await else { return };
    while worker.is_working() {
        worker.pause(PAUSE_MS_MAX).await;
        let group = worker.rng.choice(&groups).expect("there is a group").clone();
        let partition = worker.partition();
        fetch_once(&worker, &client, group, partition).await;
    }
}

/// Fetches one offset. Returns whether that succeeded.
pub async fn fetch_once(worker: &Worker, client: &Client, group: String, partition: u32) -> bool {
    committed(worker, client, group, partition).await.is_ok()
}

/// Fetches a group's committed offset, and records the result in the history.
pub(super) async fn committed(
    worker: &Worker,
    client: &Client,
    group: String,
    partition: u32,
) -> Result<Option<u64>, GroupError> {
    let op = worker.invoke(Call::FetchCommitted { group: group.clone(), partition });
    match client.groups().fetch(&group, &[TopicPartition::new(TOPIC, partition)]).await {
        Ok(offsets) => {
            let offset = offsets.first().map(|found| found.offset);
            worker.ok(op, Answer::GroupOffset { offset });
            Ok(offset)
        }
        Err(error) => {
            worker.failed(op, error.code(), error.outcome(), &error);
            Err(error)
        }
    }
}
