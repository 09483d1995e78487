//! Configuration of a consumer group member.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::consumer::{ConsumerConfig, StartAt};
use crate::error::ConnectError;
use crate::record::TopicPartition;

/// Configuration of a [`GroupConsumer`](crate::GroupConsumer).
#[derive(Debug, Clone)]
pub struct GroupConfig {
    /// The group name.
    pub group: String,
    /// The topics to subscribe to; at least one. A missing topic is consumed once it is created.
    pub topics: Vec<String>,
    /// A stable name for static membership. A consumer that restarts within `session_timeout` keeps
    /// its partitions, and the newest process with a name fences the older one. Default: none.
    pub instance_id: Option<String>,
    /// A human-readable description, such as program and host. Default: empty.
    pub client: String,
    /// How long the member may miss heartbeats before its partitions are reassigned, 1 s to 30 min.
    /// Default: 10 s.
    pub session_timeout: Duration,
    /// How long the application may take to process the result of one call. After that, partitions
    /// that it should give up are taken from it. 1 s to 24 h. Default: 5 min.
    pub max_processing: Duration,
    /// When offsets are committed. Default: automatically after processing, at least every 5 s.
    pub commit: CommitMode,
    /// Where to start in a partition for which the group has no offset. Default: earliest.
    pub start: ResetPolicy,
    /// A callback for changes of the assignment. Default: none.
    pub listener: Option<Listener>,
    /// Settings for fetching.
    pub consumer: ConsumerConfig,
}

/// When the group's offsets are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitMode {
    /// Commits the records that the application has processed, which it signals by requesting the
    /// next one. Commits happen at this interval, when a partition is revoked, and on close.
    AfterProcessing(Duration),
    /// Commits all delivered records in the background at this interval, including those that are
    /// still being processed. A crash may therefore skip records.
    Auto(Duration),
    /// Only when [`GroupConsumer::commit`](crate::GroupConsumer::commit) is called.
    Manual,
}

/// Where a group starts in a partition for which it has no committed offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetPolicy {
    /// The oldest retained record.
    Earliest,
    /// The next record to be appended.
    Latest,
    /// The first record that the leader stamped at or after this time, in ms since 1970.
    EntryTime(u64),
    /// The first record whose own timestamp is at or after this time, in ms since 1970.
    EventTime(i64),
    /// Fail with [`GroupConsumeError::NoOffset`](crate::GroupConsumeError::NoOffset).
    None,
}

impl ResetPolicy {
    pub(super) fn start(self) -> Option<StartAt> {
        match self {
            ResetPolicy::Earliest => Some(StartAt::Earliest),
            ResetPolicy::Latest => Some(StartAt::Latest),
            ResetPolicy::EntryTime(ms) => Some(StartAt::EntryTime(ms)),
            ResetPolicy::EventTime(ms) => Some(StartAt::EventTime(ms)),
            ResetPolicy::None => None,
        }
    }
}

/// A change of a member's assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionEvent<'a> {
    /// The partitions were assigned to this member. Their first records follow this event.
    Assigned(&'a [TopicPartition]),
    /// The partitions are moving to other members. All delivered records count as processed, and
    /// are committed after this event unless commits are manual.
    Revoked(&'a [TopicPartition]),
    /// The session has ended. Other members may already be processing these partitions.
    Lost(&'a [TopicPartition]),
}

/// A callback for assignment changes, called from within
/// [`GroupConsumer::next`](crate::GroupConsumer::next).
#[derive(Clone)]
pub struct Listener(Arc<dyn Fn(PartitionEvent<'_>) + Send + Sync>);

impl Listener {
    /// Calls `listen` for each event.
    pub fn new(listen: impl Fn(PartitionEvent<'_>) + Send + Sync + 'static) -> Listener {
        Listener(Arc::new(listen))
    }

    pub(super) fn notify_listener(&self, event: PartitionEvent<'_>) {
        (self.0)(event);
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listener")
    }
}

impl GroupConfig {
    /// Returns the default configuration for a group and its topics.
    pub fn new<T: Into<String>>(
        group: impl Into<String>,
        topics: impl IntoIterator<Item = T>,
    ) -> GroupConfig {
        GroupConfig {
            group: group.into(),
            topics: topics.into_iter().map(Into::into).collect(),
            instance_id: None,
            client: String::new(),
            session_timeout: Duration::from_secs(10),
            max_processing: Duration::from_secs(5 * 60),
            commit: CommitMode::AfterProcessing(Duration::from_secs(5)),
            start: ResetPolicy::Earliest,
            listener: None,
            consumer: ConsumerConfig::default(),
        }
    }

    /// Validates the configuration locally. The cluster checks further limits when the member
    /// joins.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`] names the first invalid field.
    pub fn validate(&self) -> Result<(), ConnectError> {
        self.consumer.validate()?;
        let wrong = [
            ("group: empty", self.group.is_empty()),
            ("topics: none", self.topics.is_empty()),
            ("instance_id: empty", self.instance_id.as_ref().is_some_and(String::is_empty)),
            ("session_timeout: below a second", self.session_timeout < Duration::from_secs(1)),
            ("max_processing: below a second", self.max_processing < Duration::from_secs(1)),
            ("commit: zero", self.commit == CommitMode::AfterProcessing(Duration::ZERO)),
            ("commit: zero", self.commit == CommitMode::Auto(Duration::ZERO)),
        ];
        match wrong.iter().find(|(_, is_wrong)| *is_wrong) {
            Some((what, _)) => Err(ConnectError::InvalidConfig((*what).to_owned())),
            None => Ok(()),
        }
    }
}

/// Returns the commit interval. For manual commits it is a year, so effectively never.
pub(super) fn commit_interval(mode: CommitMode) -> Duration {
    match mode {
        CommitMode::AfterProcessing(interval) | CommitMode::Auto(interval) => interval,
        CommitMode::Manual => Duration::from_secs(365 * 24 * 60 * 60),
    }
}
