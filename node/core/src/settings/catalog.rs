//! Every setting that goes by Kafka's name, with the type, bounds and default of Kafka 4.4.
//!
//! docs/settings.md lists them, and says which defaults and bounds differ from Kafka's and why.

use super::Definition;
use super::Values::{
    self, Address, Boolean, Int, Long, Ratio, Replicas, Store, Url, Version, Word, Words,
};
use crate::limits::{SESSION_MS, TOPIC_PARTITIONS_MAX};
use crate::topic_config::{MAX_BATCH_BYTES_MAX, Setting, TIMESTAMP_TYPES};

const INT_MAX: i64 = 2_147_483_647;
const LONG_MAX: &str = "9223372036854775807";
const COMPRESSION_TYPES: [&str; 6] = ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// The settings of topics.
pub const TOPIC: &[Definition] = &[
    stored("cleanup.policy", "delete", Words(&["compact", "delete"]))
        .default_from("log.cleanup.policy")
        .sets(Setting::CleanupPolicy)
        .effect(
            "With delete, retention applies. With compact, only the last record of a key stays.",
        ),
    stored("retention.ms", "-1", Long(-1))
        .default_from("log.retention.ms")
        .sets(Setting::RetentionMs)
        .effect("How long records are kept, in milliseconds; -1: no limit."),
    stored("retention.bytes", "-1", Long(i64::MIN))
        .default_from("log.retention.bytes")
        .sets(Setting::RetentionBytes)
        .effect("How many bytes of a partition are kept; -1: no limit."),
    stored("max.message.bytes", "5242880", Int(0, MAX_BATCH_BYTES_MAX))
        .default_from("message.max.bytes")
        .sets(Setting::MaxBatchBytes)
        .effect("The largest batch of records, as it is sent."),
    stored("message.timestamp.type", "CreateTime", Word(&TIMESTAMP_TYPES))
        .default_from("log.message.timestamp.type")
        .sets(Setting::TimestampType)
        .effect("Whether records keep the producer's timestamps or get the time of the append."),
    stored("message.timestamp.before.max.ms", LONG_MAX, Long(0))
        .default_from("log.message.timestamp.before.max.ms")
        .sets(Setting::TimestampBeforeMaxMs)
        .effect("How far a producer's timestamp may lie in the past, in milliseconds."),
    stored("message.timestamp.after.max.ms", LONG_MAX, Long(0))
        .default_from("log.message.timestamp.after.max.ms")
        .sets(Setting::TimestampAfterMaxMs)
        .effect("How far a producer's timestamp may lie in the future, in milliseconds."),
    stored("compression.type", "producer", Word(&COMPRESSION_TYPES))
        .default_from("compression.type"),
    stored("compression.gzip.level", "-1", Int(1, 9)).default_from("compression.gzip.level"),
    stored("compression.lz4.level", "9", Int(1, 17)).default_from("compression.lz4.level"),
    stored("compression.zstd.level", "3", Int(-131_072, 22)).default_from("compression.zstd.level"),
    stored("min.insync.replicas", "1", Int(1, INT_MAX)).default_from("min.insync.replicas"),
    stored("unclean.leader.election.enable", "false", Boolean)
        .default_from("unclean.leader.election.enable"),
    stored("max.decompressed.message.bytes", "2147483639", Int(1, 2_147_483_639))
        .default_from("max.decompressed.message.bytes"),
    stored("segment.bytes", "1073741824", Int(14, INT_MAX))
        .default_from("log.segment.bytes")
        .effect("Compaction waits for this many new bytes, or for segment.ms."),
    stored("segment.ms", "604800000", Long(1))
        .default_from("log.roll.ms")
        .effect("Compaction waits until a new record is this old, or for segment.bytes."),
    stored("segment.jitter.ms", "0", Long(0)).default_from("log.roll.jitter.ms"),
    stored("segment.index.bytes", "10485760", Int(4, INT_MAX))
        .default_from("log.index.size.max.bytes"),
    stored("index.interval.bytes", "4096", Int(0, INT_MAX))
        .default_from("log.index.interval.bytes"),
    stored("flush.messages", LONG_MAX, Long(1)).default_from("log.flush.interval.messages"),
    stored("flush.ms", LONG_MAX, Long(0)).default_from("log.flush.interval.ms"),
    stored("file.delete.delay.ms", "60000", Long(0)).default_from("log.segment.delete.delay.ms"),
    stored("preallocate", "false", Boolean).default_from("log.preallocate"),
    stored("delete.retention.ms", "86400000", Long(0))
        .default_from("log.cleaner.delete.retention.ms")
        .effect("How long a tombstone stays after compaction has reached it."),
    stored("min.compaction.lag.ms", "0", Long(0))
        .default_from("log.cleaner.min.compaction.lag.ms")
        .effect("Compaction leaves records alone that are younger than this."),
    stored("max.compaction.lag.ms", LONG_MAX, Long(1))
        .default_from("log.cleaner.max.compaction.lag.ms")
        .effect("Compaction begins when a new record is this old, whatever the ratio."),
    stored("min.cleanable.dirty.ratio", "0.5", Ratio)
        .default_from("log.cleaner.min.cleanable.ratio")
        .effect("Compaction begins when this part of the bytes is new."),
    stored("leader.replication.throttled.replicas", "", Replicas),
    stored("follower.replication.throttled.replicas", "", Replicas),
    stored("remote.storage.enable", "false", Boolean)
        .effect("Whether records may leave the nodes once the object store has them."),
    stored("remote.log.copy.disable", "false", Boolean),
    stored("remote.log.delete.on.disable", "false", Boolean),
    stored("remote.copy.lag.ms", "0", Long(-1)).default_from("log.remote.copy.lag.ms"),
    stored("remote.copy.lag.bytes", "-1", Long(-1)).default_from("log.remote.copy.lag.bytes"),
    stored("local.retention.ms", "-2", Long(-2))
        .default_from("log.local.retention.ms")
        .effect("How long the nodes keep such records; -2: as long as the topic does."),
    stored("local.retention.bytes", "-2", Long(-2))
        .default_from("log.local.retention.bytes")
        .effect("How many bytes of such a partition the nodes keep; -2: all that it has."),
    stored("errors.deadletterqueue.group.enable", "false", Boolean),
    TIMESTAMP_DIFFERENCE,
    FORMAT_VERSION,
    DOWNCONVERSION,
];

pub(crate) const TIMESTAMP_DIFFERENCE: Definition =
    stored("message.timestamp.difference.max.ms", LONG_MAX, Long(0))
        .effect("The value of message.timestamp.before.max.ms and after.max.ms, unless set.");
const FORMAT_VERSION: Definition = stored("message.format.version", "3.0-IV1", Version);
const DOWNCONVERSION: Definition = stored("message.downconversion.enable", "true", Boolean);

/// The settings of topics that Kafka 2 and 3 have, and Kafka 4 has removed.
pub const REMOVED_IN_KAFKA_4: [&str; 3] =
    [TIMESTAMP_DIFFERENCE.name, FORMAT_VERSION.name, DOWNCONVERSION.name];

pub(super) const AUTO_CREATE_TOPICS: Definition =
    stored("auto.create.topics.enable", "true", Boolean)
        .effect("Whether a Kafka client creates a topic by asking for its metadata.");
pub(super) const PARTITIONS: Definition = stored("num.partitions", "1", Int(1, 4_096))
    .effect("Partitions of a new topic for which a Kafka client gives no count.");
pub(super) const OFFSETS_RETENTION: Definition =
    stored("offsets.retention.minutes", "-1", Int(1, INT_MAX))
        .effect("How long a group without members keeps its offsets; -1: for ever.");
/// The default is what Flink asks for by default.
pub(super) const TRANSACTION_TIMEOUT: Definition =
    stored("transaction.max.timeout.ms", "3600000", Int(1, INT_MAX))
        .effect("The longest transaction.timeout.ms that a producer may ask for.");
pub(super) const SCHEMA_REGISTRY: Definition = stored("schema.registry.url", "", Url)
    .effect("The schema registry by which nodes read Avro and Protobuf values.");
pub(super) const SQL_ADDRESS: Definition = stored("sql.address", "", Address)
    .effect("The quipu-sql to which nodes pass the SQL of the console and the HTTP API.");
pub(super) const SQL_COPY: Definition = stored("sql.copy.url", "", Store)
    .effect("The object store or directory in which quipu-sql keeps a columnar copy of topics.");
pub(super) const SQL_COPY_PREVIOUS: Definition = stored("sql.copy.previous.url", "", Store)
    .effect("The last value of sql.copy.url, until the nodes have deleted the copy there.");
pub(super) const LATENCY_MODE: Definition =
    stored("latency.mode", "enforce", Word(&["enforce", "observe"]))
        .effect("Whether nodes hold bulk work back, or only report what they would do.");
pub(super) const ERASE_WITHIN: Definition = stored("erase.within.ms", "604800000", Long(1_000))
    .effect("The time in which erased and deleted records leave the files of all nodes.");
pub(super) const SCRUB_INTERVAL: Definition = stored("scrub.interval.ms", "604800000", Long(1_000))
    .effect("The time from the end of a node's scrub to the start of its next one.");
pub(super) const SCRUB_RATE: Definition =
    stored("scrub.bytes.per.second", "20971520", Long(65_536))
        .effect("How fast a node reads when it scrubs in the background.");
pub(super) const OBJECT_STORE: Definition = stored("object.store.url", "", Store)
    .effect("The object store for the backup and for tiered topics.");
pub(super) const BACKUP_INTERVAL: Definition = stored("backup.interval.ms", "20000", Long(100))
    .effect("How often the backup takes what is new.");
pub(super) const BACKUP_WINDOW: Definition =
    stored("backup.window.ms", "604800000", Long(1_000)).effect("How far back a restore can go.");
/// A new cluster sets `all`; the default is for those of earlier releases.
pub(super) const BALANCE: Definition =
    stored("balance", "leaders", Word(&["off", "leaders", "all"]))
        .effect("What the cluster moves by itself: nothing, leaderships, or also replicas.");
/// Longer than the 30 s for which a Kafka client may try the old address of a node that has moved.
pub(super) const BALANCE_DELAY: Definition = stored("balance.delay.ms", "32000", Long(100))
    .effect("How long a node must be up, and an imbalance last, before anything is moved.");
pub(super) const BALANCE_DEAD_AFTER: Definition =
    stored("balance.dead.after.ms", "1800000", Long(1_000))
        .effect("How long a node may be down before its replicas are replaced.");

const _: () = assert!(TOPIC_PARTITIONS_MAX == 4_096);

/// The settings that exist only cluster-wide.
pub(super) const CLUSTER: &[Definition] = &[
    AUTO_CREATE_TOPICS,
    PARTITIONS,
    OFFSETS_RETENTION,
    TRANSACTION_TIMEOUT,
    SCHEMA_REGISTRY,
    SQL_ADDRESS,
    SQL_COPY,
    SQL_COPY_PREVIOUS,
    LATENCY_MODE,
    ERASE_WITHIN,
    SCRUB_INTERVAL,
    SCRUB_RATE,
    OBJECT_STORE,
    BACKUP_INTERVAL,
    BACKUP_WINDOW,
    BALANCE,
    BALANCE_DELAY,
    BALANCE_DEAD_AFTER,
];

/// The broker settings that Kafka's tools change at run time. Listeners, certificates and
/// connection limits are omitted on purpose: an operator must not believe that they were changed.
pub(super) const NODE: &[Definition] = &[
    stored("leader.replication.throttled.rate", LONG_MAX, Long(0)),
    stored("follower.replication.throttled.rate", LONG_MAX, Long(0)),
    stored("replica.alter.log.dirs.io.max.bytes.per.second", LONG_MAX, Long(0)),
    stored("background.threads", "10", Int(1, INT_MAX)),
    stored("num.io.threads", "8", Int(1, INT_MAX)),
    stored("num.network.threads", "3", Int(1, INT_MAX)),
    stored("num.replica.fetchers", "1", Int(1, INT_MAX)),
    stored("log.cleaner.threads", "1", Int(0, INT_MAX)),
    stored("sasl.kerberos.min.time.before.relogin", "60000", Long(i64::MIN)),
];

pub(super) const GROUP_SESSION_TIMEOUT: Definition =
    stored("consumer.session.timeout.ms", "45000", Int(1_000, 1_800_000))
        .effect("Silence after which a member with group.protocol=consumer is removed.");
pub(super) const GROUP_HEARTBEAT_INTERVAL: Definition =
    stored("consumer.heartbeat.interval.ms", "5000", Int(100, 1_800_000))
        .effect("Time between the heartbeats of a member with group.protocol=consumer.");
const _: () = assert!(*SESSION_MS.start() == 1_000 && *SESSION_MS.end() == 1_800_000);

/// The settings of consumer groups.
pub(super) const GROUP: &[Definition] = &[
    GROUP_SESSION_TIMEOUT,
    GROUP_HEARTBEAT_INTERVAL,
    stored("consumer.assignment.interval.ms", "1000", Int(0, INT_MAX)),
];

/// A setting that is stored and has no effect.
const fn stored(name: &'static str, default: &'static str, values: Values) -> Definition {
    Definition { name, cluster_name: None, default, values, setting: None, effect: None }
}

impl Definition {
    const fn default_from(self, cluster_name: &'static str) -> Definition {
        Definition { cluster_name: Some(cluster_name), ..self }
    }

    const fn sets(self, setting: Setting) -> Definition {
        Definition { setting: Some(setting), ..self }
    }

    const fn effect(self, effect: &'static str) -> Definition {
        Definition { effect: Some(effect), ..self }
    }
}
