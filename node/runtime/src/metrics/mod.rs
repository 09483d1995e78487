//! The node's metrics: one struct with a field for each, which the measured code updates directly.
//!
//! docs/operating/monitoring.md has a row for each, and a test compares the page with this file.
//! Units are base units (seconds, bytes). No label takes a value that a user chooses (topic, key,
//! group), so the number of series does not grow with the data.
//!
//! - `kinds`: the metric types and labels;
//! - `process`: process and disk metrics, read at each scrape, and the served text.

mod kinds;
mod process;

use std::fmt;
use std::sync::Arc;

use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

pub use kinds::{ByCode, ByJob, ByLevel, CounterMetric, GaugeMetric, InFlight, Level, Seconds};
pub use process::{ALLOCATIONS, Exposition};

use crate::version;
use kinds::Registrar;

/// All metrics of one node. Cheap to clone; clones share their values.
#[derive(Clone)]
pub struct Metrics {
    registry: Arc<Registry>,
    pub append: AppendMetrics,
    pub fetch: FetchMetrics,
    pub raft: RaftMetrics,
    pub log_writer: LogWriterMetrics,
    pub peer: PeerMetrics,
    pub repair: RepairMetrics,
    pub opening: OpeningMetrics,
    pub object_store: ObjectStoreMetrics,
    /// Ticks of background jobs that have failed.
    pub job_failures: ByJob,
    /// Passes of the cleaner that this node has finished as a leader.
    pub cleaner_passes: CounterMetric,
    /// Erasures of the cluster that are not complete in time.
    pub erasures_overdue: GaugeMetric,
    /// Commits of group offsets that were acknowledged.
    pub group_offset_commits: CounterMetric,
    /// Raft groups with a replica on this node.
    pub groups_hosted: GaugeMetric,
    /// Raft groups that this node leads.
    pub groups_led: GaugeMetric,
    /// Raft groups that this node leads and has quiesced.
    pub groups_parked: GaugeMetric,
    /// Raft groups that this node leads and has not.
    pub groups_active: GaugeMetric,
    /// Topics whose p99 on this node was above their target in the last window.
    pub latency_targets_missed: GaugeMetric,
    /// Flows of which admission control held requests back in the last window.
    pub flows_held: GaugeMetric,
    pub kafka_connections: GaugeMetric,
}

/// Client appends, counted on the partition's leader.
#[derive(Clone)]
pub struct AppendMetrics {
    /// Batches acknowledged; without duplicates.
    pub batches: CounterMetric,
    /// Records in the acknowledged batches.
    pub records: CounterMetric,
    /// Bytes of the acknowledged batches, as sent.
    pub bytes: CounterMetric,
    /// Retries that found their first copy in the log.
    pub duplicates: CounterMetric,
    /// Appends refused or failed.
    pub errors: ByCode,
    /// From a batch's arrival to its acknowledgement.
    pub duration: Seconds,
    /// Bytes of batches between arrival and response.
    pub in_flight_bytes: GaugeMetric,
}

/// Client reads, counted on the node that received the request.
#[derive(Clone)]
pub struct FetchMetrics {
    /// Completed fetches, and messages of follow streams.
    pub requests: ByLevel,
    /// Bytes of record batches served from this node's own replica.
    pub bytes: ByLevel,
    /// Reads refused or failed.
    pub errors: ByCode,
    /// Fetches that wait for data.
    pub waiting: GaugeMetric,
    /// Memory that large responses hold until they are written.
    pub reserved_bytes: GaugeMetric,
}

/// Consensus, over all groups of this node.
#[derive(Clone)]
pub struct RaftMetrics {
    /// Times that a replica of this node became the leader.
    pub leader_changes: CounterMetric,
    /// Elections that this node started.
    pub elections: CounterMetric,
    /// Leaderships that this node transferred on purpose.
    pub handed_over: CounterMetric,
    /// Replica moves that this node started as the metadata leader.
    pub moves_begun: CounterMetric,
    /// Entries proposed here and not yet applied.
    pub proposals_in_flight: GaugeMetric,
    /// Polls of the tasks of all groups.
    pub task_polls: CounterMetric,
    /// Entries in memory.
    pub cached_bytes: GaugeMetric,
    /// Read index requests that this node sent to leaders, for linearizable reads on followers.
    pub read_index_asked: CounterMetric,
    /// Read index requests that this node served as the leader, its own included.
    pub read_index_given: CounterMetric,
    pub snapshots_sent: CounterMetric,
    pub snapshots_sent_bytes: CounterMetric,
    /// Snapshots received and installed.
    pub snapshots_installed: CounterMetric,
    pub snapshots_installed_bytes: CounterMetric,
}

/// The log writer, which syncs for all groups.
#[derive(Clone)]
pub struct LogWriterMetrics {
    /// Synced writes. Appends divided by these is how well the groups share a sync.
    pub syncs: CounterMetric,
    /// Bytes of entries in the synced writes.
    pub bytes: CounterMetric,
    /// Time of one write with its sync.
    pub sync_duration: Seconds,
}

/// Node heartbeats and peer liveness.
#[derive(Clone)]
pub struct PeerMetrics {
    /// Node heartbeats with a response in time.
    pub heartbeats: CounterMetric,
    /// Node heartbeats that failed or timed out.
    pub heartbeats_missed: CounterMetric,
    /// Raft appends with entries that this node has sent.
    pub appends_sent: CounterMetric,
    /// Its other Raft requests: heartbeats, commit notices, votes and confirmations of a leader.
    pub other_requests_sent: CounterMetric,
    /// Peers that count as alive.
    pub alive: GaugeMetric,
}

/// Corruption and repair of stored entries.
#[derive(Clone)]
pub struct RepairMetrics {
    /// Entries whose checksum was wrong when they were read.
    pub corrupt: CounterMetric,
    /// Corrupt entries that were fetched again from another replica.
    pub repaired: CounterMetric,
    pub scrubbed_bytes: CounterMetric,
    /// Replicas whose last scrub left damage.
    pub damaged_replicas: GaugeMetric,
}

/// Opening the local replicas.
#[derive(Clone)]
pub struct OpeningMetrics {
    /// Attempts to open a replica.
    pub attempts: CounterMetric,
    /// Attempts that failed.
    pub failures: CounterMetric,
    /// Damaged replicas that were replaced by an empty one with a new id.
    pub replaced: CounterMetric,
    /// Replicas that are not open at the moment.
    pub closed: GaugeMetric,
}

/// This node's requests to the object store.
#[derive(Clone)]
pub struct ObjectStoreMetrics {
    pub requests: CounterMetric,
    pub failures: CounterMetric,
    pub sent_bytes: CounterMetric,
    pub received_bytes: CounterMetric,
    /// The part of the sent bytes that is remote segments.
    pub segment_bytes: CounterMetric,
    /// Seconds since the newest moment that can be restored; 0 without a backup.
    pub backup_age: GaugeMetric,
    /// The jobs of the backup whose last run has failed.
    pub backup_failures: GaugeMetric,
    /// The topics and tables whose newest moment needs an object that the store has lost.
    pub backup_damaged: GaugeMetric,
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics::new()
    }
}

impl Metrics {
    /// New metrics, all at 0. Reads nothing of the system, so a simulated node can have its own.
    pub fn new() -> Metrics {
        let mut registry = Registry::with_prefix("quipu");
        let build = Info::new([
            ("version", version::VERSION),
            ("zoo", if version::BUG_ZOO { "yes" } else { "no" }),
        ]);
        registry.register("build", "What this node is built from", build);

        let mut registrar = Registrar(&mut registry);
        let append = AppendMetrics::register(&mut registrar);
        let fetch = FetchMetrics::register(&mut registrar);
        let raft = RaftMetrics::register(&mut registrar);
        let log_writer = LogWriterMetrics::register(&mut registrar);
        let peer = PeerMetrics::register(&mut registrar);
        let repair = RepairMetrics::register(&mut registrar);
        let opening = OpeningMetrics::register(&mut registrar);
        Metrics {
            append,
            fetch,
            raft,
            log_writer,
            peer,
            repair,
            opening,
            object_store: ObjectStoreMetrics::register(&mut registrar),
            job_failures: registrar.by_job("job_failures", "Runs of background jobs that failed"),
            cleaner_passes: registrar.count("cleaner_passes", "Passes of the cleaner finished"),
            erasures_overdue: registrar.gauge("erasures_overdue", "Erasures not complete in time"),
            group_offset_commits: registrar
                .count("group_offset_commits", "Commits of group offsets acknowledged"),
            groups_hosted: registrar
                .gauge("groups_hosted", "Raft groups with a replica on this node"),
            groups_led: registrar.gauge("groups_led", "Raft groups that this node leads"),
            groups_parked: registrar.gauge("groups_parked", "Raft groups at rest on this node"),
            groups_active: registrar
                .gauge("groups_active", "Raft groups in use that this node leads"),
            latency_targets_missed: registrar
                .gauge("latency_targets_missed", "Topics whose p99 is above their target"),
            flows_held: registrar.gauge("flows_held", "Flows of bulk work that are held back"),
            kafka_connections: registrar.gauge("kafka_connections", "Connections of Kafka clients"),
            registry: Arc::new(registry),
        }
    }
}

impl AppendMetrics {
    fn register(registrar: &mut Registrar<'_>) -> AppendMetrics {
        AppendMetrics {
            batches: registrar.count("append_batches", "Batches acknowledged, without duplicates"),
            records: registrar.count("append_records", "Records acknowledged, without duplicates"),
            bytes: registrar.bytes("append", "Bytes of acknowledged batches, as sent"),
            duplicates: registrar
                .count("append_duplicates", "Retries that were in the log already"),
            errors: registrar.by_code("append_errors", "Appends refused or failed, by error code"),
            duration: registrar.seconds("append_duration", "From a batch's arrival to its answer"),
            in_flight_bytes: registrar.gauge_with_unit(
                "append_in_flight",
                "Batches between arrival and answer",
                Unit::Bytes,
            ),
        }
    }
}

impl FetchMetrics {
    fn register(registrar: &mut Registrar<'_>) -> FetchMetrics {
        FetchMetrics {
            requests: registrar.by_level("fetch_requests", "Answered reads, by level", None),
            bytes: registrar.by_level(
                "fetch",
                "Bytes of batches served from this node's own replica, by level",
                Some(Unit::Bytes),
            ),
            errors: registrar.by_code("fetch_errors", "Reads refused or failed, by error code"),
            waiting: registrar.gauge("fetch_waiting", "Reads that wait for data"),
            reserved_bytes: registrar.gauge_with_unit(
                "fetch_reserved",
                "Memory of large answers",
                Unit::Bytes,
            ),
        }
    }
}

impl RaftMetrics {
    fn register(registrar: &mut Registrar<'_>) -> RaftMetrics {
        RaftMetrics {
            leader_changes: registrar
                .count("raft_leader_changes", "Times that this node became a group's leader"),
            elections: registrar.count("raft_elections", "Elections called by this node"),
            handed_over: registrar.count("raft_handed_over", "Leaderships given away on purpose"),
            moves_begun: registrar.count("raft_moves_begun", "Moves of replicas begun"),
            proposals_in_flight: registrar
                .gauge("raft_proposals_in_flight", "Entries proposed and not yet applied"),
            cached_bytes: registrar.gauge_with_unit(
                "raft_cached",
                "Entries in memory",
                Unit::Bytes,
            ),
            task_polls: registrar.count("raft_task_polls", "Polls of the tasks of Raft groups"),
            read_index_asked: registrar
                .count("read_index_asked", "Read indices asked of leaders, for reads on followers"),
            read_index_given: registrar.count("read_index_given", "Read indices given as leader"),
            snapshots_sent: registrar.count("snapshots_sent", "Snapshots sent to other replicas"),
            snapshots_sent_bytes: registrar.bytes("snapshots_sent", "Bytes of snapshots sent"),
            snapshots_installed: registrar.count("snapshots_installed", "Snapshots installed"),
            snapshots_installed_bytes: registrar
                .bytes("snapshots_installed", "Bytes of snapshots installed"),
        }
    }
}

impl LogWriterMetrics {
    fn register(registrar: &mut Registrar<'_>) -> LogWriterMetrics {
        LogWriterMetrics {
            syncs: registrar
                .count("log_writer_syncs", "Synced writes, each for all waiting groups"),
            bytes: registrar.bytes("log_writer", "Bytes of entries written and synced"),
            sync_duration: registrar.seconds("log_writer_sync_duration", "One write with its sync"),
        }
    }
}

impl PeerMetrics {
    fn register(registrar: &mut Registrar<'_>) -> PeerMetrics {
        PeerMetrics {
            heartbeats: registrar.count("peer_beats", "Node heartbeats answered in time"),
            heartbeats_missed: registrar
                .count("peer_beats_missed", "Node heartbeats that failed or were late"),
            appends_sent: registrar.count("peer_appends_sent", "Raft requests with entries"),
            other_requests_sent: registrar
                .count("peer_other_requests_sent", "Raft requests without entries"),
            alive: registrar.gauge("peers_alive", "Other nodes that are heard"),
        }
    }
}

impl RepairMetrics {
    fn register(registrar: &mut Registrar<'_>) -> RepairMetrics {
        RepairMetrics {
            corrupt: registrar.count("corrupt_entries", "Stored entries with a wrong checksum"),
            repaired: registrar
                .count("repaired_entries", "Corrupt entries fetched again from a peer"),
            scrubbed_bytes: registrar.count("scrubbed_bytes", "Bytes that scrubs have checked"),
            damaged_replicas: registrar
                .gauge("damaged_replicas", "Replicas that a scrub could not repair"),
        }
    }
}

impl OpeningMetrics {
    fn register(registrar: &mut Registrar<'_>) -> OpeningMetrics {
        OpeningMetrics {
            attempts: registrar.count("replica_open_attempts", "Attempts to open a replica"),
            failures: registrar.count("replica_open_failures", "Attempts that failed"),
            replaced: registrar.count("replicas_replaced", "Damaged replicas that begin anew"),
            closed: registrar.gauge("groups_closed", "Raft groups whose replica here is not open"),
        }
    }
}

impl ObjectStoreMetrics {
    fn register(registrar: &mut Registrar<'_>) -> ObjectStoreMetrics {
        ObjectStoreMetrics {
            requests: registrar.count("object_store_requests", "Requests to the object store"),
            failures: registrar.count("object_store_failures", "Those that failed"),
            sent_bytes: registrar.bytes("object_store_sent", "Bytes uploaded"),
            received_bytes: registrar.bytes("object_store_received", "Bytes downloaded"),
            segment_bytes: registrar.bytes("remote_segment", "Bytes uploaded as remote segments"),
            backup_failures: registrar
                .gauge("backup_failures", "Jobs of the backup whose last run has failed"),
            backup_damaged: registrar
                .gauge("backup_damaged", "Topics whose newest moment needs a lost object"),
            backup_age: registrar.gauge_with_unit(
                "backup_age",
                "Time since the newest moment that can be restored",
                Unit::Seconds,
            ),
        }
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}
