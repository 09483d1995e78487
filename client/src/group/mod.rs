//! The group consumer: reads the partitions that the group's coordinator assigns to this member.
//!
//! [`heartbeat`] sends heartbeats, [`membership`] is the pure state machine behind them,
//! `assignment` applies its changes, [`commits`] tracks progress, [`process`] handles partitions
//! concurrently and [`by_key`] keys, and [`background`] runs other coordinator requests.
//! The assignment changes only inside the application's own calls, while it waits for a record and
//! has finished with the earlier ones.

mod assignment;
mod background;
mod by_key;
mod commits;
mod config;
mod error;
mod handled;
mod heartbeat;
mod membership;
mod process;
mod stopped;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use quipu_proto::v1;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use self::background::{BackgroundTasks, TaskResult};
use self::commits::Commits;
use self::config::commit_interval;
use self::heartbeat::HeartbeatState;
use self::membership::{Assigned, Membership};
use self::process::InProgress;
use crate::client::{Client, millis_u32};
use crate::consumer::{Consumer, Missed};
use crate::error::{CallError, Code, ConnectError, ConsumeError, ErrorCode};
use crate::record::{ConsumedRecord, TopicPartition};

pub use by_key::{AfterFailure, HandlerConfig, HandlerError, ProcessByKeyError};
pub use config::{CommitMode, GroupConfig, Listener, PartitionEvent, ResetPolicy};
pub use error::GroupConsumeError;
pub use process::ProcessError;

/// A consumer whose join is unanswered may be a member already, so it leaves too. It does not wait
/// long for that, because the cluster may be down.
const LEAVE_UNJOINED_WITHIN: Duration = Duration::from_secs(1);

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
    heartbeat: Arc<HeartbeatState>,
    /// The heartbeat and auto-commit tasks. Dropping the set aborts them.
    task: JoinSet<()>,
    consumer: Consumer,
    /// The partitions being consumed. `incarnation` identifies the membership they belong to.
    current: Assigned,
    incarnation: u64,
    commits: Arc<Commits>,
    commit_at: Instant,
    background: BackgroundTasks,
    /// The partitions that the application has paused.
    paused: BTreeSet<TopicPartition>,
    /// The batches that [`GroupConsumer::process`] is handling.
    in_progress: InProgress,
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
        let consumer = client.consumer(config.consumer.clone())?.for_group().with_filter(filter);
        let request = v1::GroupHeartbeatRequest {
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
        let heartbeat = Arc::new(HeartbeatState::new(Membership::new(request)));
        let mut task = JoinSet::new();
        task.spawn(Arc::clone(&heartbeat).run(client.clone()));
        let group = config.group.clone();
        let commits = Arc::new(Commits::new(client.clone(), group, Arc::clone(&heartbeat)));
        if let CommitMode::Auto(interval) = config.commit {
            task.spawn(Arc::clone(&commits).commit_every(interval));
        }
        Ok(GroupConsumer {
            client,
            heartbeat,
            task,
            consumer,
            current: Assigned::new(),
            incarnation: 0,
            commits,
            commit_at: Instant::now() + commit_interval(config.commit),
            background: BackgroundTasks::default(),
            paused: BTreeSet::new(),
            in_progress: InProgress::new(),
            stopped: None,
            config,
        })
    }

    /// Like [`Consumer::on_missed`]: sets a callback for records that retention deleted before the
    /// group consumed them. Reading continues after the gap.
    pub fn on_missed(&mut self, callback: impl Fn(&Missed) + Send + Sync + 'static) {
        self.consumer.on_missed(callback);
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
            self.report_stopped().await?;
            self.reconcile()?;
            tokio::select! {
                biased;
                () = self.heartbeat.changed.notified() => {}
                () = sleep_until(self.commit_at) => {}
                () = self.background.ended() => {}
                record = next(&mut self.consumer) => match record {
                    Ok(record) => {
                        self.on_delivered(&record);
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
            self.report_stopped().await?;
            self.reconcile()?;
            tokio::select! {
                biased;
                () = self.heartbeat.changed.notified() => {}
                () = sleep_until(self.commit_at) => {}
                () = self.background.ended() => {}
                records = next_batch(&mut self.consumer) => match records {
                    Ok(records) => {
                        records.last().into_iter().for_each(|last| self.on_delivered(last));
                        return Ok(records);
                    }
                    Err(error) => self.stopped = Some(error),
                }
            }
        }
    }

    /// Runs between two records: applies assignment changes and starts due commits. Never blocks.
    fn reconcile(&mut self) -> Result<(), GroupConsumeError> {
        if let Some(error) = self.heartbeat.ended() {
            self.lose();
            return Err(error.into());
        }
        if self.is_another_membership() {
            self.lose();
        }
        self.apply_task_results()?;
        self.follow_assignment();
        self.commit_what_is_due();
        Ok(())
    }

    fn apply_task_results(&mut self) -> Result<(), GroupConsumeError> {
        while let Some(done) = self.background.take() {
            match done {
                TaskResult::Resolved(_, found) => self.begin(found?),
                // A lost session is left to the heartbeats; other members reprocess its records.
                TaskResult::Committed(Err(error)) if !is_lost(&error) => return Err(error.into()),
                TaskResult::Committed(_) | TaskResult::GivenUp(_) => {}
            }
        }
        Ok(())
    }

    /// Marks a delivered record as committable in [`CommitMode::Auto`].
    fn on_delivered(&self, record: &ConsumedRecord) {
        if let CommitMode::Auto(_) = self.config.commit {
            let topic_partition = TopicPartition::new(record.topic.clone(), record.partition);
            self.commits.done(&topic_partition, record.offset + 1);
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
        self.heartbeat.membership().committer()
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
        let topic_partition = TopicPartition::new(topic, partition);
        self.paused.remove(&topic_partition);
        if self.in_progress.contains_key(&topic_partition) {
            return Ok(());
        }
        self.consumer.resume(topic, partition)
    }

    fn is_paused(&self, topic: &str, partition: u32) -> bool {
        self.paused.iter().any(|paused| paused.topic == topic && paused.partition == partition)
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
        let leave_request = self.heartbeat.membership().leave_request();
        let has_joined = self.heartbeat.membership().committer().is_some();
        let within = if has_joined { Duration::MAX } else { LEAVE_UNJOINED_WITHIN };
        // If this request is lost, the session times out instead.
        let left = timeout(within, self.client.groups().heartbeat(leave_request)).await;
        if let Ok(Err(error)) = left {
            tracing::debug!(%error, "leaving the group failed; its session will end");
        }
    }

    /// Records how far the application has processed each partition.
    fn note_positions(&self) {
        for topic_partition in self.current.keys() {
            let offset = match self.in_progress.get(topic_partition) {
                Some(work) => Some(work.done()),
                None => self.consumer.position(&topic_partition.topic, topic_partition.partition),
            };
            if let Some(offset) = offset {
                self.commits.done(topic_partition, offset);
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
            self.background.commit(Arc::clone(&self.commits));
        }
    }

    fn notify_listener(&self, event: PartitionEvent<'_>) {
        if let Some(listener) = &self.config.listener {
            listener.notify_listener(event);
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
