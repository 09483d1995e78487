//! The constants of admission control; docs/models.md explains the model. A share is
//! seconds of estimated work in a second.

use std::time::Duration;

/// How often a node updates its costs and limits. Equal to the interval of node heartbeats.
pub const ADMISSION_TICK: Duration = Duration::from_millis(100);
/// The interval that `quipu latency` reports. A topic that is idle for one counts as inactive.
pub const LATENCY_WINDOW: Duration = Duration::from_secs(10);
/// The part of a target that a node aims at; the rest is for the client and the connection.
pub const LATENCY_AIM: f64 = 0.7;
/// The longest that a small entry of a topic with a target waits for earlier ones.
pub const URGENT_ENTRY_LINGER: Duration = Duration::from_millis(2);
/// Work in flight of all bulk flows of a node, as a part of the lowest target.
pub const BULK_QUEUE_OF_TARGET: f64 = 0.1;
/// The same without a target, while more than one topic is active.
pub const BULK_QUEUE_MAX: Duration = Duration::from_millis(5);
/// Bulk bytes that one sync may always take, also while the learned costs are wrong.
pub const BULK_SYNC_BYTES_MIN: usize = 32 << 10;
/// The share that bulk work keeps, whatever the targets need.
pub const BULK_SHARE_MIN: f64 = 0.05;
/// The share that catching up and moving replicas keep, on top of the bytes of appends.
pub const RECOVERY_SHARE_MIN: f64 = 0.05;
/// Bytes of one append to such a replica beside a target. Both nodes copy them without yielding.
pub const RECOVERY_BYTES_MAX: usize = 256 << 10;
/// Above this share of appends, recovery has no limit of work in flight, so that it can catch up.
pub const LIGHT_APPENDS_SHARE_MAX: f64 = 0.2;
/// Work that an idle flow may start at once.
pub const BULK_BURST: Duration = Duration::from_millis(1);
/// The most that one request is charged, so that a stall of the disk is not paid for long after.
pub const BULK_COST_MAX: Duration = Duration::from_millis(100);
/// The longest that a read or a background job is held back; far below its timeouts.
pub const BULK_WAIT_MAX: Duration = Duration::from_secs(1);
/// A read that reaches its end with less than this is not bulk work.
pub const BULK_READ_BYTES_MIN: usize = 64 << 10;
/// Seconds with appends, and with all bulk work at its minimum, that show what the hardware can do.
pub const BASELINE_SECONDS: usize = 5;
/// How long that result is trusted.
pub const BASELINE_KEPT: Duration = Duration::from_secs(300);
/// Targets, and flows, in one node's report: the worst and the busiest.
pub const LATENCY_REPORTED_MAX: usize = 1_000;
