//! Runs a restore on the metadata's leader: makes the plan, creates its topics, waits until they
//! serve, and commits the group offsets.
//!
//! Each step can be repeated, and a restored topic names its plan. So the same request resumes a
//! restore, also on another leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use node_backup::{Backup, BackupError};
use node_core::access::{AccessChange, SYSTEM_TOPIC_IDS};
use node_core::features::FeatureLevel;
use node_core::groups::{GroupCommand, GroupOutcome};
use node_core::ids::{ClusterId, TopicId, TopicName};
use node_core::metadata::{
    Configure, CreateTopic, MetadataCommand, MetadataOutcome, MetadataState,
};
use node_core::settings::{Overrides, Scope};
use node_core::time::EntryTime;
use parking_lot::Mutex;
use quipu_proto::peer::v1::backup_request::Step;
use quipu_proto::peer::v1::{MarkGroups, RestorePlan, TopicPlan};
use quipu_proto::v1::{RestoreProgress, RestoreRequest};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::rounds::{MARK_TIMEOUT, erased_keys};
use super::{StepError, StepResult, failed};
use crate::cluster_node::ClusterNode;
use node_runtime::env::{random_u64, random_uuid};
use node_runtime::limits;

type Progress = watch::Sender<StepResult<RestoreProgress>>;

/// The restore that runs on this node, or whose result nobody has fetched.
#[derive(Default)]
pub(super) struct Restores(Mutex<Option<Running>>);

struct Running {
    request: RestoreRequest,
    progress: Progress,
    asked: Instant,
}

impl ClusterNode {
    /// Begins or resumes a restore, and returns how far it is.
    pub async fn restore(self: &Arc<Self>, request: RestoreRequest) -> StepResult<RestoreProgress> {
        Ok(self.ask_leader(Step::Restore(request)).await?.restore.unwrap_or_default())
    }

    pub(super) async fn follow_restore(
        self: &Arc<Self>,
        request: RestoreRequest,
    ) -> StepResult<RestoreProgress> {
        let has_ended = |it: &StepResult<RestoreProgress>| it.as_ref().map_or(true, |it| it.done);
        let mut progress = {
            let running = &mut *self.backup.restores.0.lock();
            running.take_if(|it| {
                it.asked.elapsed() > limits::RESTORE_ABANDONED_AFTER
                    || (it.request != request && has_ended(&it.progress.borrow()))
            });
            let running = running.get_or_insert_with(|| self.begin_restore(&request));
            if running.request != request {
                return Err(refused("another restore is running; try again when it has ended"));
            }
            running.asked = Instant::now();
            running.progress.subscribe()
        };
        drop(timeout(limits::RESTORE_POLL, progress.wait_for(has_ended)).await);
        let progress = progress.borrow().clone();
        self.backup.restores.0.lock().take_if(|it| it.request == request && has_ended(&progress));
        progress
    }

    pub(super) async fn commit_restored(&self, command: Bytes) -> StepResult<()> {
        let GroupCommand::Commit(commit) = GroupCommand::decode(command)? else {
            return Err(refused("it is no commit"));
        };
        let deadline = Instant::now() + limits::CALL_WITHIN;
        match self.commit_offsets(commit, deadline).await.map_err(failed)? {
            GroupOutcome::Committed => Ok(()),
            GroupOutcome::Regression { .. } => Err(refused("it has committed later ones")),
            _ => Err(refused("it has members, or its coordinator is full")),
        }
    }

    fn begin_restore(self: &Arc<Self>, request: &RestoreRequest) -> Running {
        let progress = Progress::new(Ok(RestoreProgress::default()));
        let running =
            Running { request: request.clone(), progress: progress.clone(), asked: Instant::now() };
        let (node, request) = (self.clone(), request.clone());
        self.spawn(async move {
            let is_followed = |it: &Running| {
                it.progress.same_channel(&progress)
                    && it.asked.elapsed() <= limits::RESTORE_ABANDONED_AFTER
            };
            let abandoned = async {
                while node.backup.restores.0.lock().as_ref().is_some_and(is_followed) {
                    sleep(limits::RESTORE_POLL).await;
                }
            };
            tokio::select! {
                biased;
                () = abandoned => {}
                result = Box::pin(node.run_restore(&request, &progress)) => {
                    drop(progress.send_replace(result));
                }
            }
        });
        running
    }

    async fn run_restore(
        self: &Arc<Self>,
        request: &RestoreRequest,
        shown: &Progress,
    ) -> StepResult<RestoreProgress> {
        self.take_store(&request.store).await?;
        let (name, plan) = match self.plan_under_way(request).await? {
            Some((name, mut plan)) => {
                let begun = node_backup::Moment(plan.created_ms);
                plan.notes.push(format!("this goes on with the restore begun at {begun}"));
                (name, plan)
            }
            None => self.make_plan(request).await?,
        };
        let source = MetadataState::decode_snapshot(plan.metadata.clone())?;
        let commits = plan.offsets.iter().cloned().map(GroupCommand::decode);
        let commits = Vec::from_iter(commits.flatten().filter_map(|command| match command {
            GroupCommand::Commit(commit) => Some(commit),
            _ => None,
        }));
        let mut progress = RestoreProgress {
            cluster_id: name.split('/').next().unwrap_or_default().to_owned(),
            at_ms: plan.at_ms,
            topics: plan.topics.iter().map(|topic| topic.new_name.clone()).collect(),
            partitions: count(plan.topics.iter().map(|topic| topic.partitions.len()).sum()),
            groups: count(BTreeSet::from_iter(commits.iter().map(|commit| &commit.group)).len()),
            notes: plan.notes.clone(),
            ..RestoreProgress::default()
        };
        drop(shown.send_replace(Ok(progress.clone())));
        let metadata = self.linearizable_metadata().await?;
        if request.topic.is_empty() && user_topics(&metadata).next().is_none() {
            self.restore_tables(&source, &metadata).await?;
        }
        for topic in &plan.topics {
            progress.notes.extend(self.create_restored(topic, &source, &name).await?);
        }
        let ends = self.await_serving(&plan, |serving| {
            progress.partitions_serving = count(serving);
            drop(shown.send_replace(Ok(progress.clone())));
        });
        let ends = ends.await?;
        for mut commit in commits {
            // Clocks differ, so a group may have committed a record that is after the cut.
            for offset in &mut commit.offsets {
                let end = ends.get(&(offset.topic.clone(), offset.partition)).copied();
                offset.offset = offset.offset.min(end.unwrap_or(0));
            }
            commit.time = EntryTime::from_ms(self.clock().now_ms());
            let (group, coordinator) = (commit.group.clone(), self.coordinator_of(&commit.group));
            let step = Step::Commit(GroupCommand::Commit(commit).encode());
            match self
                .ask_leader_of(coordinator.ok_or_else(|| failed("no coordinator"))?, step)
                .await
            {
                Err(StepError::Refused(why)) => {
                    progress.notes.push(format!("group {group} keeps its offsets: {why}"))
                }
                answer => drop(answer?),
            }
        }
        progress.notes.dedup();
        // The new topics' moments can be restored only after their first bases.
        self.try_to_back_up().await;
        Ok(RestoreProgress { done: true, ..progress })
    }

    /// Makes `url` the cluster's store, unless it has that one.
    async fn take_store(self: &Arc<Self>, url: &str) -> StepResult<()> {
        let metadata = self.linearizable_metadata().await?;
        if metadata.level() < FeatureLevel::OBJECT_STORE {
            return Err(refused("a restore needs feature level 9; run `quipu upgrade finalize`"));
        }
        match (metadata.settings().object_store(), url) {
            (None, "") => Err(refused("this cluster has no object store; name one with --from")),
            (Some(own), url)
                if url.is_empty() || own.trim_end_matches('/') == url.trim_end_matches('/') =>
            {
                Ok(())
            }
            (Some(own), _) => {
                Err(refused(format!("this cluster can restore only from its own store, {own}")))
            }
            (None, url) => {
                let store = self.archive.connect(url).await.map_err(refused)?;
                if Backup::find(&store, "").await.map_err(refused)?.is_empty() {
                    return Err(refused(format!("{url} has no backup")));
                }
                self.accept_store(url).await.map_err(refused)?;
                let own = metadata.settings().overrides(&Scope::Cluster);
                self.configure(Scope::Cluster, &metadata, own.with_object_store(Some(url))).await?;
                self.linearizable_metadata().await.map(drop)
            }
        }
    }

    /// The plan of an earlier attempt. Fails if another topic is in the way.
    async fn plan_under_way(
        &self,
        request: &RestoreRequest,
    ) -> StepResult<Option<(String, RestorePlan)>> {
        let metadata = self.linearizable_metadata().await?;
        let target = if request.new_name.is_empty() { &request.topic } else { &request.new_name };
        let mut found =
            user_topics(&metadata).filter(|(name, _)| target.is_empty() || name.as_str() == target);
        let Some((first, _)) = found.next() else { return Ok(None) };
        let plans = user_topics(&metadata).filter(|(name, _)| target.is_empty() || *name == first);
        for name in BTreeSet::from_iter(plans.filter_map(|(_, plan)| plan)) {
            let plan = match self.load_plan(name).await {
                Err(StepError::Refused(_)) => continue,
                plan => plan?,
            };
            if plan.request.as_ref() == Some(request) {
                return Ok(Some((name.to_owned(), RestorePlan::clone(&plan))));
            }
        }
        Err(refused(match target.as_str() {
            "" => format!(
                "this cluster has the topic {first}; restore into a new cluster, or one topic with \
                 --topic"
            ),
            _ => format!("topic {first} exists; give the restored one another name with --as"),
        }))
    }

    async fn make_plan(
        self: &Arc<Self>,
        request: &RestoreRequest,
    ) -> StepResult<(String, RestorePlan)> {
        let source = self.source_of(request).await?;
        let is_own = source.cluster == self.cluster_id;
        if is_own {
            self.try_to_back_up().await;
        }
        let mut plan = match source.plan(request).await {
            Err(BackupError::Missing(why))
                if is_own && Backup::find(&source.store, "").await?.len() > 1 =>
            {
                Err(refused(format!("{why}; --cluster ID chooses another cluster's backup")))
            }
            plan => plan.map_err(StepError::from),
        }?;
        plan.created_ms = self.clock().now_ms();
        let metadata = self.linearizable_metadata().await?;
        for topic in plan.topics.iter_mut().filter(|_| is_own) {
            let id_last = topic.erasures.last().map_or(0, |last| last.id);
            let newer = erased_keys(&metadata, 0)
                .filter(|it| it.topic_id == topic.topic_id && it.id > id_last);
            topic.erasures.extend(Vec::from_iter(newer));
        }
        let id = format!("{:016x}", random_u64());
        source.save_plan(&id, &plan).await?;
        // AFTER the plan is saved: a collection that has missed it has moved the window before.
        let since_ms = source.latest().await?.map_or(0, |latest| latest.since_ms);
        if since_ms > plan.at_ms {
            return Err(refused(format!(
                "the backup begins at {} by now",
                node_backup::Moment(since_ms)
            )));
        }
        Ok((format!("{}/{id}", source.cluster.0), plan))
    }

    /// This cluster's backup if it has the topic, or else the only other one that does.
    async fn source_of(&self, request: &RestoreRequest) -> StepResult<Backup> {
        let (topic, mut found) = (&request.topic, Vec::new());
        for backup in Backup::find(&self.archive.store().await?, &request.cluster_id).await? {
            let Some(latest) = backup.latest().await? else { continue };
            let has_topic = latest.groups.iter().any(|group| group.topic == *topic)
                || latest.deleted.iter().any(|deleted| deleted.topic == *topic);
            if backup.cluster == self.cluster_id && has_topic && !topic.is_empty() {
                return Ok(backup);
            }
            let is_wanted = backup.cluster != self.cluster_id || !request.cluster_id.is_empty();
            let through_ms = node_backup::through_ms(&latest).filter(|_| has_topic && is_wanted);
            found.extend(through_ms.map(|ms| (backup, ms)));
        }
        match (found.len(), topic.as_str()) {
            (1, _) => Ok(found.remove(0).0),
            (0, "") => Err(refused("the store has no complete backup of another cluster")),
            (0, _) => Err(refused(format!("no backup in the store has a topic {topic}"))),
            _ => {
                let name = |(it, ms): &(Backup, u64)| {
                    format!("{} (through {})", it.cluster.0, node_backup::Moment(*ms))
                };
                let names = Vec::from_iter(found.iter().map(name)).join(", ");
                Err(refused(format!("choose one of these backups with --cluster: {names}")))
            }
        }
    }

    /// Restores settings, users and rules. A user that this cluster has keeps its passwords.
    async fn restore_tables(&self, source: &MetadataState, own: &MetadataState) -> StepResult<()> {
        for scope in source.settings().scopes() {
            let mut overrides = source.settings().overrides(scope);
            match scope {
                Scope::Cluster => {
                    overrides = overrides.with_object_store(own.settings().object_store())
                }
                Scope::Node(label) if own.node_by_label(*label).is_none() => continue,
                Scope::Node(_) | Scope::Group(_) => {}
            }
            self.configure(scope.clone(), own, overrides).await?;
        }
        let mut access = source.access().as_changes();
        access.changes.retain(|change| {
            let users = &own.access().users;
            !matches!(change, AccessChange::SetPassword(user, ..) if users.contains_key(user))
        });
        let commands = [
            Some(MetadataCommand::SkipProducerIds { known_end: source.producer_next() }),
            source.signing_key().map(MetadataCommand::InitSigningKey),
            (!access.changes.is_empty()).then_some(MetadataCommand::ChangeAccess(access)),
        ];
        for command in commands.into_iter().flatten() {
            self.propose_expecting(command).await?;
        }
        Ok(())
    }

    /// Returns a note if it gets fewer replicas than it had.
    async fn create_restored(
        &self,
        topic: &TopicPlan,
        source: &MetadataState,
        plan: &str,
    ) -> StepResult<Option<String>> {
        let parse = |name: &str| name.parse::<TopicName>().map_err(refused);
        let (name, metadata) = (parse(&topic.new_name)?, self.metadata());
        let old = source
            .topics()
            .get(&parse(&topic.topic)?)
            .ok_or_else(|| refused("the plan is damaged"))?;
        let mut create = CreateTopic {
            name: name.clone(),
            id: TopicId(random_uuid()),
            partitions: count(old.partitions.len()),
            replication_factor: old.replication_factor,
            config: old.config.clone(),
            time: EntryTime::from_ms(self.clock().now_ms()),
        };
        create.config.set_restored_from(plan, create.partitions);
        if metadata
            .topics()
            .get(&name)
            .is_some_and(|it| it.config.restored_from() == create.config.restored_from())
        {
            return Ok(None);
        }
        let is_too_wide = matches!(
            metadata.may_create_topic(&create, None),
            Err(MetadataOutcome::InvalidReplication { .. })
        );
        create.replication_factor = if is_too_wide { 0 } else { old.replication_factor };
        self.propose_expecting(MetadataCommand::CreateTopic(create)).await?;
        let had = old.replication_factor;
        Ok(is_too_wide
            .then(|| format!("{name} had {had} replicas, and this cluster has fewer nodes")))
    }

    /// Returns the end of each partition. `report` gets the number of those that serve.
    async fn await_serving(
        self: &Arc<Self>,
        plan: &RestorePlan,
        mut report: impl FnMut(usize),
    ) -> StepResult<BTreeMap<(TopicName, u32), u64>> {
        let (metadata, mut waiting, mut ends) =
            (self.linearizable_metadata().await?, BTreeMap::new(), BTreeMap::new());
        for topic in &plan.topics {
            let name = topic.new_name.parse::<TopicName>().map_err(refused)?;
            for number in 0..count(topic.partitions.len()) {
                waiting.extend(
                    metadata
                        .partition_group(&name, number)
                        .map(|it| (it.0, (name.clone(), number))),
                );
            }
        }
        while !waiting.is_empty() {
            sleep(limits::BACKUP_PAUSE_MIN).await;
            let mark = Step::Mark(MarkGroups { groups: waiting.keys().copied().collect() });
            for (_, answer) in self.ask_all(mark, MARK_TIMEOUT).await {
                let marks = answer.unwrap_or_default().marks;
                ends.extend(
                    marks
                        .iter()
                        .filter_map(|it| Some((waiting.remove(&it.group)?, it.high_watermark))),
                );
            }
            let metadata = self.metadata();
            if let Some((name, _)) =
                waiting.values().find(|it| !metadata.topics().contains_key(&it.0))
            {
                return Err(refused(format!("topic {name} was deleted during its restore")));
            }
            report(ends.len());
        }
        Ok(ends)
    }

    /// The backup and the id of the plan that a topic names.
    pub(super) async fn source_named<'a>(&self, plan: &'a str) -> StepResult<(Backup, &'a str)> {
        let parsed =
            plan.split_once('/').and_then(|(cluster, id)| Some((cluster.parse().ok()?, id)));
        let (cluster, id) = parsed.ok_or_else(|| refused(format!("{plan} is no plan")))?;
        Ok((Backup { store: self.archive.store().await?, cluster: ClusterId(cluster) }, id))
    }

    async fn configure(
        &self,
        scope: Scope,
        known: &MetadataState,
        overrides: Overrides,
    ) -> StepResult<()> {
        let expected = known.settings().overrides(&scope);
        self.propose_expecting(MetadataCommand::Configure(Configure { scope, expected, overrides }))
            .await
    }

    async fn propose_expecting(&self, command: MetadataCommand) -> StepResult<()> {
        use MetadataOutcome::{
            AccessChanged, Configured, SettingsStale, TopicCreated, TopicNotGone,
        };
        match self.propose(command, Instant::now() + limits::CALL_WITHIN).await? {
            AccessChanged | Configured | TopicCreated => Ok(()),
            SettingsStale | TopicNotGone => Err(failed("the metadata is changing")),
            outcome => {
                Err(refused(format!("the cluster has refused a part of the restore: {outcome:?}")))
            }
        }
    }

    async fn linearizable_metadata(&self) -> StepResult<Arc<MetadataState>> {
        Ok(self.fresh_metadata(Instant::now() + limits::CALL_WITHIN).await?)
    }
}

/// The topics that are not the cluster's own, each with the plan by which it was restored.
fn user_topics(metadata: &MetadataState) -> impl Iterator<Item = (&TopicName, Option<&str>)> {
    let topics =
        metadata.topics().iter().filter(|(_, topic)| !SYSTEM_TOPIC_IDS.contains(&topic.id));
    topics.map(|(name, topic)| (name, topic.config.restored_from().map(|(plan, _)| plan)))
}

fn refused(why: impl ToString) -> StepError {
    StepError::Refused(why.to_string())
}

fn count(count: usize) -> u32 {
    count.try_into().unwrap_or(u32::MAX)
}
