//! The limits of responses, of Kafka admin requests, and of in-sync replicas.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Size of one response in either protocol (100 MiB), the same as the largest request.
pub const ANSWER_BYTES_MAX: usize = 100 << 20;

/// A Kafka request with more elements is handled off the runtime's threads. Fewer take a few
/// milliseconds.
pub const LARGE_REQUEST_ELEMENTS: usize = 5_000;

/// The same for the bytes of a request without records (256 KiB), in either protocol.
pub const LARGE_REQUEST_BYTES: usize = 256 << 10;

/// Threads that handle large requests. Requests take turns on them whenever one waits.
pub const LARGE_REQUEST_THREADS_MAX: usize = 2;

/// Partitions in one page of DescribeTopicPartitions, as in Kafka.
pub const KAFKA_PAGE_PARTITIONS_MAX: usize = 2_000;

/// Producers in one DescribeProducers response: those of twenty full partitions.
pub const KAFKA_PRODUCERS_DESCRIBED_MAX: usize = 200_000;

/// Minimum and maximum timeout of a request that elects leaders or moves replicas.
pub const KAFKA_ADMIN_WITHIN: RangeInclusive<Duration> =
    Duration::from_secs(4)..=Duration::from_secs(120);

/// Partitions of one such request that are changed concurrently.
pub const KAFKA_ADMIN_PARTITIONS_AT_ONCE: usize = 8;

/// A replica that lacks an entry committed longer ago than this is not in sync. Kafka allows 30 s,
/// because a change of its in-sync replicas is a write to its metadata.
pub const IN_SYNC_LAG_MAX: Duration = Duration::from_secs(10);

/// Topics that one Kafka request creates, resources that it changes, and groups that it describes.
/// Each costs a proposal, or all its settings in the response.
pub const KAFKA_CONFIG_RESOURCES_MAX: usize = 10_000;

/// Topics of one Kafka request that are created, changed or deleted concurrently. Each mostly waits
/// for commits and elections.
pub const KAFKA_TOPICS_AT_ONCE: usize = 64;
