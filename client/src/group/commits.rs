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

use super::heart::Heart;
use crate::calls::Target;
use crate::client::Client;
use crate::error::{CallError, ErrorCode};
use crate::groups::GroupOffset;
use crate::record::TopicPartition;

/// The processed and committed offsets of a member's partitions.
pub(super) struct Commits {
    client: Client,
    group: String,
    heart: Arc<Heart>,
    ledger: Mutex<Ledger>,
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Ledger {
    incarnation: u64,
    marks: BTreeMap<TopicPartition, Mark>,
}

/// The progress in one partition. Each offset is that of the next record.
#[derive(Debug)]
struct Mark {
    topic_id: Bytes,
    /// The offset that may be committed.
    done: Option<u64>,
    committed: Option<u64>,
}

impl std::fmt::Debug for Commits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Commits").field("ledger", &self.ledger()).finish_non_exhaustive()
    }
}

impl Commits {
    pub(super) fn new(client: Client, group: String, heart: Arc<Heart>) -> Commits {
        let turn = tokio::sync::Mutex::new(());
        Commits { client, group, heart, ledger: Mutex::default(), turn }
    }

    /// Starts tracking a newly assigned partition from its committed offset.
    pub(super) fn begin(&self, place: TopicPartition, topic_id: Bytes, committed: Option<u64>) {
        self.ledger().marks.insert(place, Mark { topic_id, done: committed, committed });
    }

    /// Marks everything before `offset` as processed.
    pub(super) fn done(&self, place: &TopicPartition, offset: u64) {
        if let Some(mark) = self.ledger().marks.get_mut(place) {
            #[cfg(quipu_zoo)]
            let offset = offset + u64::from(commits_ahead());
            mark.done = Some(offset);
        }
    }

    /// Returns the offsets that a commit would send now.
    pub(super) fn uncommitted(&self) -> Vec<GroupOffset> {
        let offsets = self.request(None).ok().flatten().map(|(_, offsets)| offsets);
        let offset = |(place, offset): (TopicPartition, u64)| {
            GroupOffset::new(place.topic, place.partition, offset)
        };
        offsets.unwrap_or_default().into_iter().map(offset).collect()
    }

    /// Releases partitions, so that the coordinator can assign them to other members.
    pub(super) fn hand_over(&self, places: &[TopicPartition]) {
        self.ledger().marks.retain(|place, _| !places.contains(place));
        self.heart.membership().gave_up(places);
        self.heart.report.notify_one();
    }

    /// Forgets all partitions when the consumer rejoins as a new member.
    pub(super) fn begin_anew(&self, incarnation: u64) {
        *self.ledger() = Ledger { incarnation, marks: BTreeMap::new() };
    }

    /// Commits the processed offsets of the given partitions, or of all for `None`. A deleted or
    /// recreated topic rejects its offsets, so each topic is then committed separately.
    pub(super) async fn commit(&self, places: Option<&[TopicPartition]>) -> Result<(), CallError> {
        let _turn = self.turn.lock().await;
        match self.commit_together(places).await {
            Err(error) if is_about_one_topic(&error) => {}
            ended => return ended,
        }
        for places in self.by_topic(places) {
            match self.commit_together(Some(&places)).await {
                Err(error) if is_about_one_topic(&error) => {
                    let topic = &places[0].topic;
                    tracing::warn!(topic, %error, "its offsets are not committed");
                }
                ended => ended?,
            }
        }
        Ok(())
    }

    fn by_topic(&self, places: Option<&[TopicPartition]>) -> Vec<Vec<TopicPartition>> {
        let ledger = self.ledger();
        let known = ledger.marks.keys().filter(|it| places.is_none_or(|all| all.contains(it)));
        let known: Vec<TopicPartition> = known.cloned().collect();
        known.chunk_by(|one, next| one.topic == next.topic).map(<[_]>::to_vec).collect()
    }

    async fn commit_together(&self, places: Option<&[TopicPartition]>) -> Result<(), CallError> {
        let Some((request, offsets)) = self.request(places)? else { return Ok(()) };
        let target = Target::Coordinator(self.group.clone());
        let shared = &self.client.shared;
        shared
            .call(&target, shared.patience(true), |connection| {
                let request = request.clone();
                async move { GroupsClient::new(connection.channel).commit_offsets(request).await }
            })
            .await?;
        let mut ledger = self.ledger();
        for (place, offset) in offsets {
            if let Some(mark) = ledger.marks.get_mut(&place) {
                mark.committed = Some(offset);
            }
        }
        Ok(())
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

    #[allow(clippy::type_complexity, reason = "a request and what it is about")]
    fn request(
        &self,
        places: Option<&[TopicPartition]>,
    ) -> Result<Option<(v1::CommitOffsetsRequest, Vec<(TopicPartition, u64)>)>, CallError> {
        let ledger = self.ledger();
        let committer = {
            let membership = self.heart.membership();
            let of_now = membership.incarnation() == ledger.incarnation;
            membership.committer().filter(|_| of_now).map(|by| (by, membership.assigned().clone()))
        };
        let Some(((member_id, generation), assigned)) = committer else {
            return if ledger.marks.is_empty() { Ok(None) } else { Err(not_a_member()) };
        };
        let offsets: Vec<(TopicPartition, u64)> = ledger
            .marks
            .iter()
            .filter(|(place, _)| places.is_none_or(|places| places.contains(place)))
            // Offsets of a deleted topic must not be committed to its recreated successor.
            .filter(|(place, mark)| assigned.get(*place).is_none_or(|id| *id == mark.topic_id))
            .filter(|(_, mark)| mark.committed != mark.done)
            .filter_map(|(place, mark)| Some((place.clone(), mark.done?)))
            .collect();
        if offsets.is_empty() {
            return Ok(None);
        }
        let request = v1::CommitOffsetsRequest {
            group: self.group.clone(),
            offsets: offsets
                .iter()
                .map(|(place, offset)| v1::GroupOffset {
                    topic: place.topic.clone(),
                    partition: place.partition,
                    offset: *offset,
                    ..v1::GroupOffset::default()
                })
                .collect(),
            timeout_ms: self.client.shared.request_timeout_ms(),
            member_id,
            generation,
            ..v1::CommitOffsetsRequest::default()
        };
        Ok(Some((request, offsets)))
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        // Poisoning can be ignored: every update leaves the state consistent.
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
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
