//! The group consumer: reads the partitions that the group's coordinator assigns to this member.
//!
//! [`heart`] sends heartbeats, [`membership`] is the pure state machine behind them, [`commits`]
//! tracks progress, [`process`] handles partitions concurrently, and [`errands`] runs other
//! coordinator requests in the background. The assignment changes only inside the application's own
//! calls, while it waits for a record and has finished with the earlier ones.

mod commits;
mod config;
mod errands;
mod error;
mod heart;
mod membership;
mod process;
mod stopped;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use quipu_proto::v1;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use self::commits::Commits;
use self::config::commit_interval;
use self::errands::{Beginning, Done, Errands};
use self::heart::Heart;
use self::membership::{Assigned, Membership};
use self::process::AtWork;
use crate::client::{Client, millis_u32};
use crate::consumer::{Consumer, Missed};
use crate::error::{CallError, Code, ConnectError, ConsumeError, ErrorCode};
use crate::record::{ConsumedRecord, TopicPartition};

pub use config::{CommitMode, GroupConfig, Listener, PartitionEvent, ResetPolicy};
pub use error::GroupConsumeError;
pub use process::ProcessError;

/// How soon the start offset is committed for a partition that has no committed offset.
const FIRST_COMMIT_WITHIN: Duration = Duration::from_millis(100);

/// Consumes topics together with the other members of a group.
///
/// Each partition is assigned to one member at a time. Delivery is at least once, from the group's
/// committed offset: if a member crashes between handling a record and committing it, the next
/// owner receives the record again.
///
/// ```no_run
/// # use quipu_client::{Client, GroupConfig};
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut consumer = client.group_consumer(GroupConfig::new("billing", ["orders"]))?;
/// for _ in 0..100 {
///     let record = consumer.next().await?;
///     println!("{}/{}: {:?}", record.partition, record.offset, record.value);
/// }
/// consumer.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct GroupConsumer {
    client: Client,
    config: GroupConfig,
    heart: Arc<Heart>,
    /// The heartbeat and auto-commit tasks. Dropping the set aborts them.
    task: JoinSet<()>,
    consumer: Consumer,
    /// The partitions being consumed. `incarnation` identifies the membership they belong to.
    current: Assigned,
    incarnation: u64,
    commits: Arc<Commits>,
    commit_at: Instant,
    errands: Errands,
    /// The partitions that the application has paused.
    paused: BTreeSet<TopicPartition>,
    /// The batches that [`GroupConsumer::process`] is handling.
    at_work: AtWork,
    /// A partition's error, held back until the processed offsets are committed.
    stopped: Option<ConsumeError>,
}

impl GroupConsumer {
    pub(crate) fn start(
        client: Client,
        config: GroupConfig,
        filter: Option<&str>,
    ) -> Result<GroupConsumer, ConnectError> {
        config.validate()?;
        let consumer = client.consumer(config.consumer.clone())?.of_group().with_filter(filter);
        let said = v1::GroupHeartbeatRequest {
            group: config.group.clone(),
            member_id: format!("{:032x}", client.shared.fork_rng().u128(..)),
            instance_id: config.instance_id.clone().unwrap_or_default(),
            client: config.client.clone(),
            session_timeout_ms: millis_u32(config.session_timeout),
            rebalance_timeout_ms: millis_u32(config.max_processing),
            topics: config.topics.clone(),
            max_wait_ms: millis_u32(config.session_timeout / 3),
            ..v1::GroupHeartbeatRequest::default()
        };
        let heart = Arc::new(Heart::new(&config.group, Membership::new(said)));
        let mut task = JoinSet::new();
        task.spawn(Arc::clone(&heart).beat(client.clone()));
        let group = config.group.clone();
        let commits = Arc::new(Commits::new(client.clone(), group, Arc::clone(&heart)));
        if let CommitMode::Auto(interval) = config.commit {
            task.spawn(Arc::clone(&commits).commit_every(interval));
        }
        Ok(GroupConsumer {
            client,
            heart,
            task,
            consumer,
            current: Assigned::new(),
            incarnation: 0,
            commits,
            commit_at: Instant::now() + commit_interval(config.commit),
            errands: Errands::default(),
            paused: BTreeSet::new(),
            at_work: AtWork::new(),
            stopped: None,
            config,
        })
    }

    /// Like [`Consumer::on_missed`]: sets a callback for records that retention deleted before the
    /// group consumed them. Reading continues after the gap.
    pub fn on_missed(&mut self, tell: impl Fn(&Missed) + Send + Sync + 'static) {
        self.consumer.on_missed(tell);
    }

    /// As [`Consumer::skip_malformed`].
    pub fn skip_malformed(&mut self) {
        self.consumer.skip_malformed();
    }

    /// Waits for the next record. Calling this marks all earlier records as processed, so
    /// [`CommitMode::AfterProcessing`] may commit them.
    ///
    /// Cancel safe: dropping the future loses no record.
    ///
    /// # Errors
    /// A partition cannot be read, or the coordinator rejected a request. After a
    /// [retriable](GroupConsumeError::retriable) error, call again to continue. A member that was
    /// fenced by another process with the same instance id fails permanently.
    pub async fn next(&mut self) -> Result<ConsumedRecord, GroupConsumeError> {
        loop {
            self.tell_what_stopped().await?;
            self.keep_up()?;
            tokio::select! {
                biased;
                () = self.heart.news.notified() => {}
                () = sleep_until(self.commit_at) => {}
                () = self.errands.ended() => {}
                record = next(&mut self.consumer) => match record {
                    Ok(record) => {
                        self.given(&record);
                        return Ok(record);
                    }
                    Err(error) => self.stopped = Some(error),
                }
            }
        }
    }

    /// Like [`GroupConsumer::next`], but returns the records of one fetch of one partition, at
    /// least one.
    ///
    /// # Errors
    /// As [`GroupConsumer::next`].
    pub async fn next_batch(&mut self) -> Result<Vec<ConsumedRecord>, GroupConsumeError> {
        loop {
            self.tell_what_stopped().await?;
            self.keep_up()?;
            tokio::select! {
                biased;
                () = self.heart.news.notified() => {}
                () = sleep_until(self.commit_at) => {}
                () = self.errands.ended() => {}
                records = next_batch(&mut self.consumer) => match records {
                    Ok(records) => {
                        records.last().into_iter().for_each(|last| self.given(last));
                        return Ok(records);
                    }
                    Err(error) => self.stopped = Some(error),
                }
            }
        }
    }

    /// Runs between two records: applies assignment changes and starts due commits. Never blocks.
    fn keep_up(&mut self) -> Result<(), GroupConsumeError> {
        if let Some(error) = self.heart.ended() {
            self.lose();
            return Err(error.into());
        }
        if self.is_another_membership() {
            self.lose();
        }
        self.take_errands_in()?;
        self.follow_assignment();
        self.commit_what_is_due();
        Ok(())
    }

    fn take_errands_in(&mut self) -> Result<(), GroupConsumeError> {
        while let Some(done) = self.errands.take() {
            match done {
                Done::Found(_, found) => self.begin(found?),
                // A lost session is left to the heartbeats; other members reprocess its records.
                Done::Committed(Err(error)) if !is_lost(&error) => return Err(error.into()),
                Done::Committed(_) | Done::GivenUp(_) => {}
            }
        }
        Ok(())
    }

    /// Marks a delivered record as committable in [`CommitMode::Auto`].
    fn given(&self, record: &ConsumedRecord) {
        if let CommitMode::Auto(_) = self.config.commit {
            let place = TopicPartition::new(record.topic.clone(), record.partition);
            self.commits.done(&place, record.offset + 1);
        }
    }

    /// Returns a stream that calls [`GroupConsumer::next`] repeatedly. It ends after a
    /// non-retriable error. Dropping it loses no record.
    ///
    /// Records that a combinator such as `buffered` reads ahead count as processed. In that case
    /// use [`CommitMode::Manual`], or [`GroupConsumer::process`].
    ///
    /// ```no_run
    /// # use futures::TryStreamExt as _;
    /// # async fn example(
    /// #     mut consumer: quipu_client::GroupConsumer,
    /// # ) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut records = consumer.records();
    /// while let Some(record) = records.try_next().await? {
    ///     println!("{}/{}", record.partition, record.offset);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn records(&mut self) -> BoxStream<'_, Result<ConsumedRecord, GroupConsumeError>> {
        let records = futures::stream::unfold(Some(self), |consumer| async move {
            let consumer = consumer?;
            let next = consumer.next().await;
            let goes_on = next.as_ref().map_or_else(GroupConsumeError::retriable, |_| true);
            Some((next, goes_on.then_some(consumer)))
        });
        Box::pin(records)
    }

    /// Commits all records that [`GroupConsumer::next`] has returned, including the last one.
    ///
    /// # Errors
    /// The coordinator's error, such as `UNKNOWN_MEMBER` if the session has ended.
    pub async fn commit(&mut self) -> Result<(), GroupConsumeError> {
        self.note_positions();
        Ok(self.commits.commit(None).await?)
    }

    /// Returns the offsets that [`GroupConsumer::commit`] would commit now.
    #[must_use]
    pub fn uncommitted(&self) -> Vec<crate::GroupOffset> {
        self.note_positions();
        self.commits.uncommitted()
    }

    /// Returns the member id and generation; `None` if the consumer is not currently a member.
    #[must_use]
    pub fn member(&self) -> Option<(String, i64)> {
        self.heart.membership().committer()
    }

    /// Returns the partitions that this member consumes, sorted.
    #[must_use]
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.current.keys().cloned().collect()
    }

    /// Returns the offset after the last delivered record; `None` if the partition is not assigned.
    #[must_use]
    pub fn position(&self, topic: &str, partition: u32) -> Option<u64> {
        self.consumer.position(topic, partition)
    }

    /// Stops delivering the partition until [`GroupConsumer::resume`].
    ///
    /// # Errors
    /// [`ConsumeError::NotAssigned`].
    pub fn pause(&mut self, topic: &str, partition: u32) -> Result<(), ConsumeError> {
        self.consumer.pause(topic, partition)?;
        self.paused.insert(TopicPartition::new(topic, partition));
        Ok(())
    }

    /// Undoes [`GroupConsumer::pause`].
    ///
    /// # Errors
    /// [`ConsumeError::NotAssigned`].
    pub fn resume(&mut self, topic: &str, partition: u32) -> Result<(), ConsumeError> {
        let place = TopicPartition::new(topic, partition);
        self.paused.remove(&place);
        if self.at_work.contains_key(&place) {
            return Ok(());
        }
        self.consumer.resume(topic, partition)
    }

    fn is_paused(&self, topic: &str, partition: u32) -> bool {
        self.paused.iter().any(|it| it.topic == topic && it.partition == partition)
    }

    /// Commits the processed records, unless commits are manual, and leaves the group. The
    /// partitions are reassigned immediately, except that a member with an instance id keeps them
    /// until its session times out. A consumer that is dropped without `close` also keeps them
    /// until then.
    ///
    /// # Errors
    /// The error of the commit. The consumer leaves the group regardless.
    pub async fn close(mut self) -> Result<(), GroupConsumeError> {
        let committed = if self.commits_itself() { self.commit().await } else { Ok(()) };
        self.leave().await;
        committed
    }

    /// Like [`GroupConsumer::close`], without a commit: uncommitted records are delivered again.
    pub async fn leave(mut self) {
        self.task.shutdown().await;
        let farewell = self.heart.membership().farewell();
        if self.heart.membership().committer().is_some() {
            // If this request is lost, the session times out instead.
            if let Err(error) = self.heart.send(&self.client.shared, farewell).await {
                tracing::debug!(%error, "leaving the group failed; its session will end");
            }
        }
    }

    /// Whether the partitions being consumed belong to a session that has ended.
    fn is_another_membership(&self) -> bool {
        self.heart.membership().incarnation() != self.incarnation
    }

    /// Returns the partitions that are being consumed but are no longer assigned.
    fn revoked(&self) -> Vec<TopicPartition> {
        let membership = self.heart.membership();
        let assigned = membership.assigned();
        let goes = |(place, id): &(&TopicPartition, &Bytes)| assigned.get(*place) != Some(*id);
        self.current.iter().filter(goes).map(|(place, _)| place.clone()).collect()
    }

    /// Reconciles the consumed partitions with the assignment, and starts background tasks for the
    /// steps that need the coordinator. Partitions that stay assigned are not disturbed.
    fn follow_assignment(&mut self) {
        let revoked = self.revoked();
        if !revoked.is_empty() {
            self.give_up(revoked);
        }
        let is_new = |place: &TopicPartition| {
            !self.current.contains_key(place) && !self.errands.is_under_way(place)
        };
        let membership = self.heart.membership();
        // These partitions were revoked before the consumer started on them.
        let unused: Vec<TopicPartition> =
            membership.going().filter(|place| is_new(place)).cloned().collect();
        let assigned = membership.assigned().iter().filter(|(place, _)| is_new(place));
        let added: Vec<(TopicPartition, Bytes)> =
            assigned.map(|(place, id)| (place.clone(), id.clone())).collect();
        drop(membership);
        if !unused.is_empty() {
            self.commits.hand_over(&unused);
        }
        if !added.is_empty() {
            let (client, group) = (self.client.clone(), self.config.group.clone());
            self.errands.look_for_beginnings(client, group, self.config.start, added);
        }
    }

    /// Stops consuming revoked partitions, and releases them.
    fn give_up(&mut self, revoked: Vec<TopicPartition>) {
        self.tell(PartitionEvent::Revoked(&revoked));
        self.note_positions();
        self.consumer.remove(&revoked);
        self.paused.retain(|place| !revoked.contains(place));
        self.current.retain(|place, _| !revoked.contains(place));
        if self.commits_itself() {
            self.errands.give_up(Arc::clone(&self.commits), revoked);
        } else {
            self.commits.hand_over(&revoked);
        }
    }

    /// Starts consuming newly assigned partitions.
    fn begin(&mut self, beginnings: Vec<Beginning>) {
        if beginnings.is_empty() {
            return;
        }
        let place = |it: &Beginning| it.place.clone();
        let places: Vec<TopicPartition> = beginnings.iter().map(place).collect();
        self.consumer.add_found(beginnings.iter().map(Beginning::found).collect());
        let is_first = beginnings.iter().any(|it| it.committed.is_none());
        for Beginning { place, topic_id, committed, .. } in beginnings {
            self.commits.begin(place.clone(), topic_id.clone(), committed);
            self.current.insert(place, topic_id);
        }
        if self.commits_itself() && is_first {
            // Commit soon, or the next owner would apply the reset policy again and could skip
            // records appended since.
            self.commit_at = self.commit_at.min(Instant::now() + FIRST_COMMIT_WITHIN);
        }
        self.tell(PartitionEvent::Assigned(&places));
    }

    /// Drops all partitions after the session has ended. Other members may be processing them.
    fn lose(&mut self) {
        let lost: Vec<TopicPartition> = self.current.keys().cloned().collect();
        if !lost.is_empty() {
            self.tell(PartitionEvent::Lost(&lost));
        }
        self.consumer.unassign();
        self.errands = Errands::default();
        self.current.clear();
        self.paused.clear();
        self.at_work.clear();
        self.stopped = None;
        self.incarnation = self.heart.membership().incarnation();
        self.commits.begin_anew(self.incarnation);
    }

    /// Records how far the application has processed each partition.
    fn note_positions(&self) {
        for place in self.current.keys() {
            let offset = match self.at_work.get(place) {
                Some(work) => Some(work.done()),
                None => self.consumer.position(&place.topic, place.partition),
            };
            if let Some(offset) = offset {
                self.commits.done(place, offset);
            }
        }
    }

    fn commits_itself(&self) -> bool {
        self.config.commit != CommitMode::Manual
    }

    fn commit_what_is_due(&mut self) {
        if Instant::now() < self.commit_at {
            return;
        }
        self.commit_at = Instant::now() + commit_interval(self.config.commit);
        if self.commits_itself() {
            self.note_positions();
            self.errands.commit(Arc::clone(&self.commits));
        }
    }

    fn tell(&self, event: PartitionEvent<'_>) {
        if let Some(listener) = &self.config.listener {
            listener.tell(event);
        }
    }
}

async fn next(consumer: &mut Consumer) -> Result<ConsumedRecord, ConsumeError> {
    match consumer.next().await {
        Some(record) => record,
        // No partition is assigned, or all are being processed, paused or stopped.
        None => std::future::pending().await,
    }
}

/// Like [`next`], for a batch of records.
async fn next_batch(consumer: &mut Consumer) -> Result<Vec<ConsumedRecord>, ConsumeError> {
    match consumer.next_batch().await {
        Some(records) => records,
        None => std::future::pending().await,
    }
}

/// Whether the error means that the member no longer owns its partitions.
fn is_lost(error: &CallError) -> bool {
    let codes = [
        ErrorCode::UnknownMember,
        ErrorCode::UnknownGroup,
        ErrorCode::GroupMemberFenced,
        ErrorCode::GroupInstanceFenced,
        ErrorCode::PartitionNotOwned,
    ];
    codes.map(Code::Server).contains(&error.code())
}
