//! Tracks a group member's progress in its partitions, and commits it.
//!
//! Only one commit is in flight at a time: a retried older commit that arrived after a newer one
//! would be rejected as a regression. All partitions are committed in one call.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quipu_proto::v1;
use quipu_proto::v1::groups_client::GroupsClient;
use tokio::time::sleep;

use super::background::PartitionStart;
use super::handled::Handled;
use super::heartbeat::HeartbeatState;
use super::membership::text_of_id;
use crate::calls::Target;
use crate::client::Client;
use crate::error::{CallError, ErrorCode};
use crate::groups::GroupOffset;
use crate::record::TopicPartition;

/// The processed and committed offsets of a member's partitions.
pub(super) struct Commits {
    client: Client,
    group: String,
    heartbeat: Arc<HeartbeatState>,
    progress: Mutex<Progress>,
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Progress {
    incarnation: u64,
    marks: BTreeMap<TopicPartition, PartitionProgress>,
}

/// The progress in one partition. Each offset is that of the next record.
#[derive(Debug)]
struct PartitionProgress {
    topic_id: Bytes,
    /// The offset that may be committed.
    done: Option<u64>,
    committed: Option<u64>,
    /// What a handler by key has finished out of order. It is committed while it starts at `done`.
    handled: Option<Handled>,
    committed_metadata: Option<String>,
}

impl PartitionProgress {
    /// The offset and metadata to commit, unless the coordinator has them.
    fn uncommitted(&self) -> Option<(u64, Option<String>)> {
        let done = self.done?;
        let metadata =
            self.handled.as_ref().and_then(|it| it.text(&text_of_id(&self.topic_id)?, done));
        let is_new = metadata.is_some() && metadata != self.committed_metadata;
        (is_new || self.committed != self.done).then_some((done, metadata))
    }
}

impl std::fmt::Debug for Commits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Commits").field("ledger", &self.progress()).finish_non_exhaustive()
    }
}

impl Commits {
    pub(super) fn new(client: Client, group: String, heartbeat: Arc<HeartbeatState>) -> Commits {
        let turn = tokio::sync::Mutex::new(());
        Commits { client, group, heartbeat, progress: Mutex::default(), turn }
    }

    /// Starts tracking a newly assigned partition from its committed offset.
    pub(super) fn begin(&self, start: &PartitionStart) {
        let PartitionStart { topic_partition, topic_id, committed, metadata, .. } = start;
        let parse = |text: &String| Handled::parse(text, &text_of_id(topic_id)?, (*committed)?);
        let mark = PartitionProgress {
            topic_id: topic_id.clone(),
            done: *committed,
            committed: *committed,
            handled: metadata.as_ref().and_then(parse),
            committed_metadata: metadata.clone(),
        };
        self.progress().marks.insert(topic_partition.clone(), mark);
    }

    /// What this member or the partition's earlier owner has last finished out of order.
    pub(super) fn handled(&self, topic_partition: &TopicPartition) -> Option<Handled> {
        self.progress().marks.get(topic_partition)?.handled.clone()
    }

    pub(super) fn committed(&self, topic_partition: &TopicPartition) -> Option<u64> {
        self.progress().marks.get(topic_partition)?.committed
    }

    /// The offset that may be committed, or was.
    pub(super) fn processed(&self, topic_partition: &TopicPartition) -> Option<u64> {
        self.progress().marks.get(topic_partition)?.done
    }

    pub(super) fn set_handled(&self, topic_partition: &TopicPartition, handled: Handled) {
        if let Some(mark) = self.progress().marks.get_mut(topic_partition) {
            mark.handled = Some(handled);
        }
    }

    /// Marks everything before `offset` as processed.
    pub(super) fn done(&self, topic_partition: &TopicPartition, offset: u64) {
        if let Some(mark) = self.progress().marks.get_mut(topic_partition) {
            #[cfg(quipu_zoo)]
            let offset = offset + u64::from(commits_ahead());
            mark.done = Some(offset);
        }
    }

    /// Returns the offsets that a commit would send now.
    pub(super) fn uncommitted(&self) -> Vec<GroupOffset> {
        let offsets = self.request(None).ok().flatten().map(|request| request.offsets);
        let offset = |it: v1::GroupOffset| GroupOffset::new(it.topic, it.partition, it.offset);
        offsets.unwrap_or_default().into_iter().map(offset).collect()
    }

    /// Releases partitions, so that the coordinator can assign them to other members.
    pub(super) fn release(&self, topic_partitions: &[TopicPartition]) {
        self.progress()
            .marks
            .retain(|topic_partition, _| !topic_partitions.contains(topic_partition));
        self.heartbeat.membership().release(topic_partitions);
        self.heartbeat.report.notify_one();
    }

    /// Forgets all partitions when the consumer rejoins as a new member.
    pub(super) fn reset(&self, incarnation: u64) {
        *self.progress() = Progress { incarnation, marks: BTreeMap::new() };
    }

    /// Commits the processed offsets of the given partitions, or of all for `None`. A deleted or
    /// recreated topic rejects its offsets, so each topic is then committed separately.
    pub(super) async fn commit(
        &self,
        topic_partitions: Option<&[TopicPartition]>,
    ) -> Result<(), CallError> {
        let _turn = self.turn.lock().await;
        match self.commit_together(topic_partitions).await {
            Err(error) if is_about_one_topic(&error) => {}
            ended => return ended,
        }
        for topic_partitions in self.by_topic(topic_partitions) {
            match self.commit_together(Some(&topic_partitions)).await {
                Err(error) if is_about_one_topic(&error) => {
                    let topic = &topic_partitions[0].topic;
                    tracing::warn!(topic, %error, "its offsets are not committed");
                }
                ended => ended?,
            }
        }
        Ok(())
    }

    fn by_topic(&self, topic_partitions: Option<&[TopicPartition]>) -> Vec<Vec<TopicPartition>> {
        let progress = self.progress();
        let known = progress
            .marks
            .keys()
            .filter(|key| topic_partitions.is_none_or(|all| all.contains(key)));
        let known: Vec<TopicPartition> = known.cloned().collect();
        known.chunk_by(|one, next| one.topic == next.topic).map(<[_]>::to_vec).collect()
    }

    async fn commit_together(
        &self,
        topic_partitions: Option<&[TopicPartition]>,
    ) -> Result<(), CallError> {
        let Some(mut request) = self.request(topic_partitions)? else { return Ok(()) };
        match self.send(&request).await {
            // A full coordinator still takes offsets that need no more room than the last ones.
            Err(error) if error.is(ErrorCode::GroupFull) => {
                for offset in &mut request.offsets {
                    offset.metadata = None;
                }
                self.send(&request).await?;
            }
            sent => sent?,
        }
        let mut progress = self.progress();
        for v1::GroupOffset { topic, partition, offset, metadata, .. } in request.offsets {
            if let Some(mark) = progress.marks.get_mut(&TopicPartition { topic, partition }) {
                (mark.committed, mark.committed_metadata) = (Some(offset), metadata);
            }
        }
        Ok(())
    }

    async fn send(&self, request: &v1::CommitOffsetsRequest) -> Result<(), CallError> {
        let target = Target::Coordinator(self.group.clone());
        let shared = &self.client.shared;
        let call = shared.call(&target, shared.call_policy(true), |connection| {
            let request = request.clone();
            async move { GroupsClient::new(connection.channel).commit_offsets(request).await }
        });
        call.await.map(drop)
    }

    /// Commits periodically. A lost session is detected by the heartbeats, not here.
    pub(super) async fn commit_every(self: Arc<Self>, interval: Duration) {
        loop {
            sleep(interval).await;
            if let Err(error) = self.commit(None).await {
                tracing::debug!(%error, "committed again later");
            }
        }
    }

    fn request(
        &self,
        topic_partitions: Option<&[TopicPartition]>,
    ) -> Result<Option<v1::CommitOffsetsRequest>, CallError> {
        let progress = self.progress();
        let committer = {
            let membership = self.heartbeat.membership();
            let of_now = membership.incarnation() == progress.incarnation;
            membership.committer().filter(|_| of_now).map(|by| (by, membership.assigned().clone()))
        };
        let Some(((member_id, generation), assigned)) = committer else {
            return if progress.marks.is_empty() { Ok(None) } else { Err(not_a_member()) };
        };
        let offsets: Vec<v1::GroupOffset> = progress
            .marks
            .iter()
            .filter(|(topic_partition, _)| {
                topic_partitions
                    .is_none_or(|topic_partitions| topic_partitions.contains(topic_partition))
            })
            // Offsets of a deleted topic must not be committed to its recreated successor.
            .filter(|(topic_partition, mark)| {
                assigned.get(*topic_partition).is_none_or(|id| *id == mark.topic_id)
            })
            .filter_map(|(TopicPartition { topic, partition }, mark)| {
                let (offset, metadata) = mark.uncommitted()?;
                Some(GroupOffset { metadata, ..GroupOffset::new(topic, *partition, offset) }.into())
            })
            .collect();
        if offsets.is_empty() {
            return Ok(None);
        }
        let request = v1::CommitOffsetsRequest {
            group: self.group.clone(),
            offsets,
            timeout_ms: self.client.shared.request_timeout_ms(),
            member_id,
            generation,
            ..v1::CommitOffsetsRequest::default()
        };
        Ok(Some(request))
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        // Poisoning can be ignored: every update leaves the state consistent.
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the error concerns a single topic, so that the other topics may still be committed.
fn is_about_one_topic(error: &CallError) -> bool {
    error.is_about_existence() || error.is(ErrorCode::OffsetBeyondEnd)
}

/// The error that the coordinator would return for the old member id.
fn not_a_member() -> CallError {
    CallError::of_node(v1::Error {
        code: ErrorCode::UnknownMember.into(),
        outcome: v1::Outcome::Definite.into(),
        message: "the session has ended; what was not committed is given to others".to_owned(),
        ..v1::Error::default()
    })
}

/// Whether this process has the planted bug `commits-ahead`.
#[cfg(quipu_zoo)]
fn commits_ahead() -> bool {
    std::env::var("QUIPU_ZOO").is_ok_and(|bug| bug == "commits-ahead")
}
