//! Quipu's client library: append, read, consume, administer.
//!
//! A [`Client`] is connected to a cluster through any of its nodes, and routes each call to the
//! current leader. docs/client.md describes its guarantees, retries and errors.
//!
//! # Producing
//!
//! A [`Producer`] batches records, keeps their order in each partition, and writes each once:
//!
//! ```no_run
//! use quipu_client::{Client, ClientConfig, ProduceRecord, ProducerConfig};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(ClientConfig::new(["localhost:9400"])).await?;
//! let producer = client.producer(ProducerConfig::default())?;
//! let delivery = producer.send(ProduceRecord::keyed("orders", "order-7", "placed")).await;
//! println!("appended at {:?}", delivery.await?.offset);
//! # Ok(())
//! # }
//! ```
//!
//! # Conditional appends
//!
//! [`Client::append`] appends only if nobody has appended since the log was read:
//!
//! ```no_run
//! # use quipu_client::{AppendError, AppendOptions, AppendRecord, Client, FetchOptions};
//! # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//! let seen = client.fetch("account", 0, 0, FetchOptions::default()).await?;
//! let condition =
//!     AppendOptions { expect_end_offset: Some(seen.next_offset), ..Default::default() };
//! match client.append("account", 0, vec![AppendRecord::new("-30")], condition).await {
//!     Ok(appended) => println!("at {:?}", appended.base_offset),
//!     Err(AppendError::EndOffsetConflict { end_offset, .. }) => println!("now {end_offset}"),
//!     Err(error) => println!("{error}; its outcome is {}", error.outcome()),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A topic made with `keys=indexed` keeps a version of each key: [`Client::read_key`] loads the
//! records of one, and [`AppendOptions::expect_versions`] appends only if none was added since.
//!
//! # Consuming
//!
//! A [`Consumer`] prefetches many partitions and survives failovers without skipping or
//! repeating a record; [`Groups`] stores an application's committed offsets. A
//! [`GroupConsumer`] shares topics with the other members of a group, and
//! [`GroupConsumer::process_by_key`] adds retries and [`DeadLetters`].
//!
//! An [`OrderedReader`] reads several topics and partitions in one order, with one cursor.
//!
//! # Events
//!
//! [`Client::consumer_where`] filters records on the nodes. A [`NewEvent`] has an id and a link to
//! its cause, [`Events`] finds and traces events, and a [`Repository`] loads and changes an
//! [`Aggregate`], and [`Client::decide`] several. A [`TypedEvent`] is an enum of events, and
//! [`testing`] runs commands without a cluster, or starts a node. A [`Projection`] keeps a
//! [`ReadModel`] up to date.
//!
//! # Errors
//!
//! Each error reports what happened ([`Code`]), whether the call may still have taken effect
//! ([`Outcome`]), and whether the same call may succeed later:
//!
//! ```
//! use quipu_client::{Code, Outcome, ProduceError};
//!
//! let error = ProduceError::Closed { outcome: Outcome::Definite };
//! assert_eq!(error.code(), Code::Closed);
//! assert_eq!(error.code().name(), "CLOSED");
//! assert_eq!(error.outcome(), Outcome::Definite);
//! assert!(!error.retriable());
//! ```
//!
//! # Internals
//!
//! The logic is in pure state machines, tested without a server: `routing`, `retry`,
//! `producer/batcher`, `producer/queue`, `consumer/position`, `group/membership`. The async code
//! (`calls`, `producer/sender`, `consumer/fetcher`, `group/heartbeat`) only drives them, on tokio's
//! clock, so that a simulation can replay it.

#![warn(missing_docs)]

pub mod access;
/// For `quipu login`. No stable API.
#[doc(hidden)]
pub mod oauth;
pub mod testing;

mod admin;
mod aggregate;
mod aliases;
mod append;
mod append_stream;
mod atomic;
mod batches;
mod breaker;
mod calls;
mod client;
mod command_stream;
mod compression;
mod config;
mod connections;
mod consumer;
mod copies;
mod dead_letters;
mod discovery;
mod error;
mod events;
mod group;
mod group_description;
mod groups;
mod hedge;
mod key;
mod lineage;
mod near;
mod options;
mod order;
mod producer;
mod projection;
mod read;
mod read_stream;
mod record;
mod refresher;
mod retry;
mod routing;
mod shared_stream;
mod socket;
mod status;
mod tags;
mod token_source;

pub use admin::{
    Admin, Cluster, Features, Finding, Health, LeaderMove, LedGroup, NewTopic, Node, NodeLevels,
    NodeReport, NodeStatus, Partition, PartitionMove, PlannedChange, RebalancePlan, Removal,
    Replica, ReplicaMove, ReplicaRole, Severity, Standing, Topic, TopicSummary, VoterLag,
};
pub use aggregate::{
    Aggregate, Decider, Decision, Loaded, Moment, Repository, RepositoryError, Snapshots,
};
pub use append::{AppendOptions, Appended};
pub use atomic::{AtomicAppend, AtomicAppended};
pub use batches::FetchedBatches;
pub use breaker::CircuitBreaker;
pub use client::Client;
pub use compression::Compression;
pub use config::{Backoff, ClientConfig, Clock, Connector, Socket};
pub use consumer::{Consumer, ConsumerConfig, Missed, OutOfRange, StartAt};
/// For the nodes, which keep an index for the members that call their HTTP API. No stable API.
#[doc(hidden)]
pub use copies::{Original, erasure_keys};
pub use dead_letters::{
    DeadLetter, DeadLetterError, DeadLetterList, DeadLetterStatus, DeadLetters,
};
pub use error::{
    AdminError, AppendError, CallError, Code, ConnectError, ConsumeError, ErrorCode, GroupError,
    Outcome, ProduceError, ReadError,
};
#[doc(hidden)]
pub use events::SqlCopy;
pub use events::{
    Cause, EventReader, Events, FindOptions, Found, LeftOut, NewEvent, ShapeError, Sought, Trace,
    TypedEvent, Upcast,
};
pub use group::{
    AfterFailure, CommitMode, GroupConfig, GroupConsumeError, GroupConsumer, HandlerConfig,
    HandlerError, Listener, PartitionEvent, ProcessByKeyError, ProcessError, ResetPolicy,
};
pub use group_description::{GroupDescription, GroupMember, PartitionLag};
pub use groups::{GroupOffset, Groups, GroupsPage};
pub use key::{
    BackwardPage, KeyList, KeyPage, KeyVersion, LoadToken, ReadKeyOptions, VersionedRecord,
};
pub use lineage::{Ancestor, Lineage};
pub use oauth::ClientCredentials;
pub use options::ConnectOptions;
pub use order::{
    EventPosition, Hold, HoldReason, OrderedCursor, OrderedPage, OrderedRead, OrderedReader,
    OrderedRecord, RecordInfo, Token,
};
pub use producer::{Delivery, Producer, ProducerConfig, RecordMetadata};
pub use projection::{Projection, ProjectionError, ReadModel};
pub use quipu_batch::{Envelope, Header, ProducerIdentity, RecordView};
pub use quipu_event as event;
pub use quipu_event::{TagItem, TagQuery};
pub use quipu_proto::v1::{
    BackupGap, BackupStatus, DescribeIntegrityResponse, Erasure, ProveRequest, RestoreOptions,
    RestoreProgress, RestoreRequest,
};
pub use quipu_secure::Secret;
pub use read::{FetchOptions, Fetched, Offsets, Position, ReadLevel};
pub use record::{AppendRecord, ConsumedRecord, ProduceRecord, TopicPartition};
pub use tags::{TagCondition, TagOptions, TagPage};
pub use token_source::TokenSource;
#[doc(hidden)]
pub use {command_stream::LocalNode, dead_letters::index as letter_index, events::json::JsonParts};
