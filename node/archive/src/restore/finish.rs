//! Finishes a restore: waits until its hidden partitions have their records, gives the coordinators
//! the offsets and idempotency keys, fences the old cluster, and lets all topics serve at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use node_core::groups::{CommitOffsets, GroupCommand, GroupOutcome};
use node_core::ids::{ClusterId, GroupId, TopicName};
use node_core::metadata::{MetadataCommand, MetadataState, RestoreCommand, TopicRecord};
use node_core::time::EntryTime;
use node_core::zoo::{self, Bug};
use prost::Message as _;
use quipu_proto::peer::v1::backup_request::Step;
use quipu_proto::peer::v1::{ForgetTopics, GroupMark, MarkGroups, RestorePlan};
use quipu_proto::v1::RestoreProgress;
use tokio::time::{Instant, sleep};

use super::source::commits_of;
use super::{Progress, count};
use crate::Restorer;
use crate::rounds::MARK_TIMEOUT;
use crate::{StepError, StepResult, failed, refused};
use node_runtime::limits;

/// For each topic, the ends of its partitions.
pub(super) type Ends = BTreeMap<TopicName, Vec<u64>>;

/// What the leaders say of some topics' partitions.
pub(super) struct Survey {
    pub marks: BTreeMap<u32, GroupMark>,
    /// A replica could not read one of its objects.
    has_suspects: bool,
}

impl Restorer<'_> {
    /// Returns once the restore has ended. It is cancelled if it can never finish.
    pub(super) async fn finish_restore(self, name: &str, shown: &Progress) -> StepResult<()> {
        let mut checked_at = None;
        loop {
            let metadata = self.backups.linearizable_metadata().await?;
            let Some(running) =
                metadata.restores().running.as_ref().filter(|restore| restore.plan == name)
            else {
                return Ok(());
            };
            let mut summary = RestoreProgress::decode(running.summary.clone()).map_err(failed)?;
            let step = Box::pin(self.try_to_finish(name, &metadata, &mut summary, &mut checked_at));
            summary.step = match step.await {
                Ok(()) => return Ok(()),
                Err(StepError::Failed(why)) => why,
                Err(refusal) => {
                    let cancel = RestoreCommand::Cancel { plan: name.to_owned() };
                    self.backups.propose_expecting(MetadataCommand::Restore(cancel.into())).await?;
                    tracing::warn!(%refusal, "a restore is cancelled");
                    return Err(refusal);
                }
            };
            drop(shown.send_replace(Ok(summary)));
            sleep(limits::BACKUP_PAUSE_MIN).await;
        }
    }

    /// Fails with what it waits for, or is refused if an object is lost.
    async fn try_to_finish(
        self,
        name: &str,
        metadata: &MetadataState,
        summary: &mut RestoreProgress,
        checked_at: &mut Option<Instant>,
    ) -> StepResult<()> {
        let plan = self.load_plan(name).await?;
        let topics = metadata.hidden_topics();
        let survey = self.survey(topics.values()).await;
        if survey.has_suspects && checked_at.is_none_or(|at| at.elapsed() > limits::RESTORE_RECHECK)
        {
            let source = self.backups.with_sources(self.source_of(&plan, name).await?).await;
            let mut whole = RestorePlan::clone(&plan);
            whole.options.get_or_insert_default().quick = false;
            let checked = source.check_plan(&whole).await;
            *checked_at = Some(Instant::now());
            checked?;
        }
        let waiting = topics.iter().flat_map(|(name, topic)| {
            let erasures = metadata
                .open_erasures()
                .filter(|(_, erasure)| erasure.request.topic_id == topic.id);
            let erasure_id = erasures.last().map_or(0, |(id, _)| id);
            let marks = topic.partitions.iter().map(|group| survey.marks.get(&group.0));
            marks.enumerate().filter_map(move |(number, mark)| {
                let why = match mark {
                    None => "its replicas are being filled",
                    Some(mark) if mark.erasure_id < erasure_id => "it applies an erasure",
                    Some(mark) => mark.awaited.as_deref()?,
                };
                Some(format!("{name}/{number}: {why}"))
            })
        });
        let waiting = Vec::from_iter(waiting);
        summary.partitions_serving = summary.partitions.saturating_sub(count(waiting.len()));
        if let Some(first) = waiting.into_iter().next() {
            return Err(failed(first));
        }
        let ends = survey.ends(topics.iter());
        if !zoo::is(Bug::RestoreServesEarly) {
            self.restore_offsets(metadata, &plan, &ends, summary).await?;
        }
        let mut predecessors = Vec::new();
        if summary.takes_over {
            let source = self.source_of(&plan, name).await?.folder;
            self.backups.take_over(source).await.map_err(failed)?;
            let older = MetadataState::decode_snapshot(plan.metadata.clone())?;
            predecessors =
                Vec::<ClusterId>::from_iter(older.backup().predecessors().chain([source]));
        }
        let erased = plan
            .topics
            .iter()
            .filter(|topic| topic.erasures.len() + topic.erasures_by_name.len() > 0);
        let finish = RestoreCommand::Finish {
            plan: name.to_owned(),
            summary: RestoreProgress { done: true, ..summary.clone() }.encode_to_vec().into(),
            ends: ends.values().cloned().collect(),
            swept: erased
                .filter_map(|topic| {
                    Some(topics.get(&topic.new_name.parse::<TopicName>().ok()?)?.id)
                })
                .collect(),
            predecessors,
            time_ms: self.host.clock().now_ms(),
            erasure_id_last: metadata.erasure_id_last(),
        };
        self.backups.propose_expecting(MetadataCommand::Restore(finish.into())).await?;
        if zoo::is(Bug::RestoreServesEarly) {
            sleep(limits::RESTORE_POLL).await;
            self.restore_offsets(metadata, &plan, &ends, summary).await?;
        }
        Ok(())
    }

    pub(super) async fn survey<'a>(self, topics: impl Iterator<Item = &'a TopicRecord>) -> Survey {
        let groups =
            Vec::from_iter(topics.flat_map(|topic| &topic.partitions).map(|group| group.0));
        let mut survey = Survey { marks: BTreeMap::new(), has_suspects: false };
        // An empty list would ask for all groups.
        if !groups.is_empty() {
            for (_, answer) in
                self.backups.ask_all(Step::Mark(MarkGroups { groups }), MARK_TIMEOUT).await
            {
                let answer = answer.unwrap_or_default();
                survey.has_suspects |= !answer.suspects.is_empty();
                survey.marks.extend(answer.marks.into_iter().map(|mark| (mark.group, mark)));
            }
        }
        survey
    }

    async fn restore_offsets(
        self,
        metadata: &MetadataState,
        plan: &RestorePlan,
        ends: &Ends,
        summary: &mut RestoreProgress,
    ) -> StepResult<()> {
        // The coordinators may still have the offsets of a deleted topic of the same name.
        let topics = Vec::from_iter(ends.keys().map(ToString::to_string));
        for coordinator in
            (GroupId::COORDINATOR_FIRST.0..).take(metadata.coordinator_count() as usize)
        {
            let forget = Step::Forget(ForgetTopics { coordinator, topics: topics.clone() });
            self.backups.ask_leader_of(GroupId(coordinator), forget).await.map_err(failed)?;
        }
        let commits = Vec::from_iter(commits_of(plan));
        summary.notes.extend(self.commit_all(commits, ends, GroupCommand::Restore).await?);
        let keys = plan.idempotency_keys.iter().flat_map(|encoded| {
            match GroupCommand::decode(encoded.clone()) {
                Ok(GroupCommand::Transactions { commands, .. }) => commands,
                _ => Vec::new(),
            }
        });
        let keys = keys.map(|command| async move {
            self.backups
                .coordinators
                .coordinate(command, Instant::now() + limits::CALL_WITHIN)
                .await
                .map(drop)
        });
        let keys =
            stream::iter(Vec::from_iter(keys)).buffer_unordered(limits::RESTORED_KEYS_AT_ONCE);
        keys.try_collect().await.map_err(failed)
    }

    /// Returns a note for each group that refuses its offsets.
    pub(super) async fn commit_all(
        self,
        commits: Vec<CommitOffsets>,
        ends: &Ends,
        command: fn(CommitOffsets) -> GroupCommand,
    ) -> StepResult<Vec<String>> {
        let mut notes = Vec::new();
        for mut commit in commits {
            // Clocks differ, so a group may have committed a record that is after the cut.
            for offset in &mut commit.offsets {
                let end =
                    ends.get(&offset.topic).and_then(|ends| ends.get(offset.partition as usize));
                offset.offset = offset.offset.min(end.copied().unwrap_or(0));
            }
            commit.time = EntryTime::from_ms(self.host.clock().now_ms());
            let group = commit.group.clone();
            let coordinator = self.backups.coordinators.coordinator_of(&commit.group);
            let coordinator = coordinator.ok_or_else(|| failed("no coordinator"))?;
            match self
                .backups
                .ask_leader_of(coordinator, Step::Commit(command(commit).encode()))
                .await
            {
                Err(StepError::Refused(why)) => {
                    notes.push(format!("group {group} does not get its offsets: {why}"))
                }
                answer => drop(answer?),
            }
        }
        notes.dedup();
        Ok(notes)
    }

    /// On a coordinator's leader.
    pub(crate) async fn commit_restored(self, command: Bytes) -> StepResult<()> {
        let command = GroupCommand::decode(command)?;
        let (GroupCommand::Commit(commit) | GroupCommand::Restore(commit)) = &command else {
            return Err(refused("it is no commit"));
        };
        let group = commit.group.clone();
        let deadline = Instant::now() + limits::CALL_WITHIN;
        match self
            .backups
            .coordinators
            .execute_on(&group, command, deadline)
            .await
            .map_err(failed)?
        {
            GroupOutcome::Committed => Ok(()),
            GroupOutcome::Regression { .. } => Err(refused("it has committed later ones")),
            GroupOutcome::TableFull { .. } => Err(refused("its coordinator is full")),
            GroupOutcome::TopicGone { topic } => Err(failed(format!("{topic} is not known yet"))),
            _ => Err(refused("it has members")),
        }
    }

    /// On a coordinator's leader. Leaves a topic alone that serves.
    pub(crate) async fn forget_offsets(self, forget: ForgetTopics) -> StepResult<()> {
        let coordinator = GroupId(forget.coordinator);
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let known = self.backups.coordinators.read_groups(coordinator, deadline, |table| {
            let groups = table.group_names().filter_map(|group| table.offsets(group));
            std::collections::BTreeSet::from_iter(
                groups.flat_map(|offsets| offsets.keys().map(|(topic, _)| topic.clone())),
            )
        });
        let known = known.await.map_err(failed)?;
        let metadata = self.backups.linearizable_metadata().await?;
        let replica =
            self.host.registry().replica(coordinator).ok_or_else(|| failed("it has moved"))?;
        for topic in forget.topics.iter().filter_map(|topic| topic.parse().ok()) {
            if known.contains(&topic) && metadata.hidden_topics().contains_key(&topic) {
                let command = self.host.with_time(GroupCommand::ForgetTopic { topic }.encode());
                replica.raft().execute(command, deadline).await?;
            }
        }
        Ok(())
    }
}

impl Survey {
    /// A partition without a mark has the end 0.
    pub(super) fn ends<'a>(
        &self,
        topics: impl Iterator<Item = (&'a TopicName, &'a TopicRecord)>,
    ) -> Ends {
        let end = |group: &GroupId| self.marks.get(&group.0).map_or(0, |mark| mark.high_watermark);
        topics
            .map(|(name, topic)| (name.clone(), topic.partitions.iter().map(end).collect()))
            .collect()
    }
}
