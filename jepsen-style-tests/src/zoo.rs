//! The catalogue of planted bugs (`--cfg quipu_zoo`), and the checkers that must catch each one.
//!
//! This is mutation testing: a checker that has never failed can't be trusted. Each bug is a
//! plausible mistake. Its checker must find it within a number of seeds, and the same build without
//! a bug must report nothing. The seeds enable only the fault kinds that the bug needs; runs with
//! all kinds hit the same faults, but less often.

mod search;

use node_core::zoo::Bug;

pub use search::{BugSearch, list};

/// A planted bug, and how it must be caught.
#[derive(Debug, Clone, Copy)]
pub struct PlantedBug {
    pub bug: Bug,
    /// The guarantee that the bug violates.
    pub breaks: &'static str,
    /// One of these checkers must find the bug.
    pub checks: &'static [&'static str],
    pub exposure: Exposure,
    /// The bug is caught within a few runs, so the suite `zoo` of the checks searches for it.
    pub quick: bool,
}

/// The workload and the fault kinds (comma-separated, or `all`) that expose a bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    /// The default workload.
    Seeds(&'static str),
    /// The default workload, on stores that keep their entries in RocksDB.
    WithoutSegments(&'static str),
    /// Consumer groups.
    Groups(&'static str),
    /// Kafka clients.
    Kafka(&'static str),
    /// Clients that append, search and filter events.
    Events(&'static str),
    /// Clients that expect versions of keys.
    Aggregates(&'static str),
    /// Users that are revoked.
    Access(&'static str),
    /// Transfers, and copies between topics.
    Transactions(&'static str),
    /// Updates and erasures in a compacted topic.
    Compaction(&'static str),
    /// Tiered topics, and restores.
    Backup(&'static str),
    /// Runners of rules.
    Rules(&'static str),
    /// Readers in one order.
    Order(&'static str),
    /// All features at once.
    Everything(&'static str),
    /// Power cuts at every write and sync of one node (`quipu-sim cuts`).
    Cuts,
    /// The loss of a node under many partitions (`quipu-sim load failover`).
    Load,
}

/// The name of `quipu-sim cuts` in [`CHECKS`].
pub const CUTS: &str = "cuts";
/// The name of `quipu-sim load`.
pub const LOAD: &str = "load";

/// Each checker, with the short names of the violations that it reports.
pub const CHECKS: &[(&str, &[&str])] = &[
    ("acked_appends_survive", &["lost"]),
    ("read_records_survive", &["unread"]),
    ("one_value_per_offset", &["inconsistent", "duplicated"]),
    ("offsets_are_dense", &["hole", "overlap"]),
    ("appends_follow_real_time", &["reordered"]),
    ("linearizable_reads", &["stale-read"]),
    ("ends_are_not_from_the_future", &["future-end"]),
    ("reads_return_what_was_sent", &["phantom", "damaged-read"]),
    ("applied_logs_never_fall", &["applied-fell"]),
    ("bounded_reads_are_fresh", &["too-stale"]),
    ("retries_are_written_once", &["retry-moved", "sequences-reordered", "zombie-accepted"]),
    ("producers_are_not_refused", &["producer-refused"]),
    ("conditions_hold", &["condition-ignored", "condition-held"]),
    ("batches_are_atomic", &["torn-batch"]),
    ("consumers_leave_nothing_out", &["poll-jumped"]),
    ("group_offsets_never_fall", &["group-offset-fell", "group-offset-from-nowhere"]),
    ("group_offsets_are_a_register", &["commit-misjudged", "group-offset-disorder"]),
    ("group_partitions_have_one_owner", &["two-owners"]),
    ("groups_deliver_everything", &["never-delivered"]),
    ("events_are_found", &["id-twice", "event-invented", "event-left-out"]),
    ("transactions_are_atomic", &["torn-transaction", "aborted-read", "not-copied-once"]),
    ("transfers_are_serializable", &["not-serializable"]),
    ("revoked_are_out", &["revoked-served", "forged-served"]),
    ("valid_tokens_log_in", &["valid-token-refused"]),
    ("replicas_agree", &["replicas-differ", "batches-differ"]),
    ("checkpoints_rebuild_replicas", &["checkpoint-differs"]),
    ("removals_have_reasons", &["survivor-changed", "removed-wrongly", "returned", "not-erased"]),
    ("restores_match_history", &["restore-differs", "restore-torn", "restore-unerased"]),
    ("offered_moments_are_restored", &["moment-refused", "gap-without-cause"]),
    (
        "lives_keep_their_records",
        &["life-differs", "erased-back", "erased-in-copy", "untiered-needs-store", "tiered-lost"],
    ),
    ("restores_are_one_step", &["serves-before-offsets", "restore-done-again", "restore-hangs"]),
    ("backups_are_whole", &["backup-damaged", "backup-not-in-store", "no-new-backup"]),
    ("rules_emit_once", &["rule-output-differs", "runner-ended"]),
    ("one_order_holds", &["order-differs", "before-its-cause", "atomic-incomplete", "order-stale"]),
    ("reads_are_complete", &["record-missing"]),
    (
        "tag_conditions_hold",
        &["race-won-twice", "false-conflict", "retry-conflicts", "old-token-accepted"],
    ),
    ("metadata_agrees", &["metadata-differ"]),
    ("levels_are_kept", &["finalized-too-early", "refused-wrongly", "used-too-early"]),
    (
        "raft_safety",
        &[
            "two-leaders",
            "elected-without-majority",
            "vote-fell",
            "raft-went-back",
            "logs-differ",
            "commit-not-durable",
            "committed-changed",
            "committed-cut-off",
            "leader-incomplete",
        ],
    ),
    (
        "serves_after_healing",
        &["not-serving", "node-stopped", "error-logged", "panicked", "overran"],
    ),
    (CUTS, &[CUTS]),
    (LOAD, &[LOAD]),
];

/// The check that finds violations of this short name.
pub fn check_of(kind: &str) -> Option<&'static str> {
    CHECKS.iter().find(|(_, kinds)| kinds.contains(&kind)).map(|(check, _)| *check)
}

macro_rules! planted_bugs {
    ($($bug:ident: $breaks:literal, $checks:expr, $exposure:expr, $quick:literal;)+) => {
        /// All planted bugs, in the order of `Bug::ALL`.
        pub const PLANTED_BUGS: &[PlantedBug] = &[
            $(PlantedBug {
                bug: Bug::$bug,
                breaks: $breaks,
                checks: &$checks,
                exposure: $exposure,
                quick: $quick,
            },)+
        ];
    };
}

use Exposure::{
    Access, Aggregates, Backup, Compaction, Cuts, Events, Everything, Groups, Kafka, Load, Order,
    Rules, Seeds, Transactions, WithoutSegments,
};

planted_bugs! {
    AckBeforeSync: "durable", ["acked_appends_survive", "raft_safety"],
        Seeds("power-cut-all"), true;
    AckBeforeQuorum: "durable", ["acked_appends_survive", "one_value_per_offset"],
        Seeds("crash,isolate-leader"), true;
    // Must be caught as data loss, not only by the earlier alarm of `raft_safety`. The segment log
    // syncs entries even if it is not asked to.
    EntriesNotSynced: "durable", ["acked_appends_survive"],
        WithoutSegments("power-cut-all,slow-disk"), false;
    VoteNotAwaited: "consensus", ["raft_safety"], Seeds("power-cut,isolate-leader"), true;
    VoteNotSynced: "consensus", ["raft_safety"], Seeds("power-cut,isolate-leader"), true;
    ReadWithoutQuorum: "linearizable", ["linearizable_reads"], Seeds("isolate-leader"), true;
    ReadBeforeOwnTerm: "linearizable", ["linearizable_reads"],
        Seeds("move-leader,slow-disk"), false;
    LongLease: "linearizable", ["linearizable_reads"], Seeds("isolate-leader,pause"), true;
    ReadBeforeApply: "linearizable", ["linearizable_reads"], Seeds("slow-link"), false;
    TermsUncompared: "consensus", ["raft_safety"], Seeds("isolate-leader,power-cut"), true;
    TruncationNotStored: "consensus", [CUTS], Cuts, true;
    PurgedBeforeInstalled: "recovers", [CUTS], Cuts, true;
    HeadBeforeRows: "durable", [CUTS], Cuts, true;
    CheckpointWithoutProducers: "once", ["replicas_agree", "one_value_per_offset"],
        Seeds("retention,isolate-leader,crash"), true;
    RetryCheckedEarly: "once", ["one_value_per_offset"], Seeds("crash,isolate-leader"), true;
    EpochIgnored: "once", ["retries_are_written_once", "one_value_per_offset"],
        Seeds("none"), true;
    OffsetForetold: "ordered", ["one_value_per_offset"], Seeds("isolate-leader,crash"), true;
    UncommittedVisible: "consensus", ["raft_safety"], Seeds("isolate-leader,crash"), true;
    SlowIsRefused: "honest errors", ["reads_return_what_was_sent", "one_value_per_offset"],
        Seeds("slow-disk,slow-link"), true;
    CommitFromMemory: "group offsets", ["group_offsets_never_fall", "group_offsets_are_a_register"],
        Seeds("isolate-leader,power-cut-all"), true;
    OldGenerationCommits: "one owner", ["group_partitions_have_one_owner"],
        Groups("client-crash"), false;
    TwoOwners: "one owner", ["group_partitions_have_one_owner"], Groups("client-crash"), false;
    CommitsAhead: "at least once", ["groups_deliver_everything"], Groups("client-crash"), true;
    RecoveryCutsShort: "self-checking", ["raft_safety"], Seeds("damaged-entries"), true;
    OlderLogUnverified: "durable", [CUTS], Cuts, true;
    SyncCoversLater: "durable", ["acked_appends_survive", "raft_safety"],
        Seeds("power-cut-all,overload"), true;
    WipedKeepsId: "recovers", ["serves_after_healing"], Seeds("lost-disk"), true;
    LaggardForsaken: "recovers", ["serves_after_healing"],
        Seeds("retention,crash,isolate-leader"), true;
    TimerInEachGroup: "recovers", [LOAD], Load, false;
    ConflictCounted: "consensus", ["raft_safety"], Seeds("isolate-leader,power-cut"), true;
    RetryGetsNewest: "once", ["retries_are_written_once"], Seeds("none"), true;
    ConditionAtLeast: "conditional", ["conditions_hold"], Seeds("none"), true;
    OffsetsOverwritten: "group offsets",
        ["group_offsets_never_fall", "group_offsets_are_a_register"], Seeds("none"), true;
    IndexCutTooFar: "ordered", ["serves_after_healing", "offsets_are_dense"],
        Seeds("retention"), false;
    OffsetsWithinEntry: "ordered", ["reads_return_what_was_sent", "one_value_per_offset"],
        Seeds("slow-disk,overload"), false;
    CommandBeforeItsLevel: "versions", ["levels_are_kept"], Seeds("upgrade,membership"), true;
    FieldDropped: "versions", ["metadata_agrees"], Seeds("upgrade,crash"), false;
    DuplicateOutOfOrder: "once", ["one_value_per_offset"], Kafka("crash,isolate-leader"), true;
    EpochEndUnapplied: "ordered", ["consumers_leave_nothing_out"],
        Kafka("move-leader,isolate-leader,slow-disk"), false;
    GenerationForgotten: "one owner", ["group_partitions_have_one_owner"],
        Kafka("client-crash"), true;
    FrameOfEarlierLife: "durable", [CUTS], Cuts, true;
    LiveSegmentReused: "durable", [CUTS], Cuts, true;
    PlacesBeforeValues: "durable", [CUTS], Cuts, true;
    MergeKeepsPlaces: "found", ["events_are_found"], Events("none"), true;
    IdsNotStored: "once", ["events_are_found"], Events("power-cut-all"), true;
    AccessUnconfirmed: "revoked", ["revoked_are_out"], Access("isolate-leader,partition"), false;
    KeysFetchedBefore: "rotated", ["valid_tokens_log_in"], Access("none"), false;
    EmptyDiskFounds: "consensus", ["raft_safety"], Seeds("empty-directory"), true;
    ReplacedAtOnce: "recovers", ["serves_after_healing"], Seeds("empty-directory"), true;
    ReadJoinsRound: "linearizable", ["linearizable_reads"], Seeds("slow-link"), true;
    SearchBeforeBarrier: "linearizable", ["linearizable_reads"], Seeds("none"), true;
    KeyReadBeforeBarrier: "linearizable", ["linearizable_reads"], Seeds("none"), true;
    CheckpointMissesKey: "conditional", ["checkpoints_rebuild_replicas"], Events("none"), true;
    QueuedRowsIgnored: "conditional", ["one_value_per_offset", "conditions_hold"],
        Aggregates("slow-disk"), true;
    HeaderVersionAtLeast: "conditional", ["one_value_per_offset"], Aggregates("none"), true;
    AcknowledgedBeforeEnlisted: "atomic", ["transactions_are_atomic", "serves_after_healing"],
        Transactions("partition,isolate-leader,slow-link"), false;
    DecisionFromMemory: "atomic", ["transactions_are_atomic"],
        Transactions("power-cut-all,slow-disk,isolate-leader"), false;
    BatchAfterMarker: "atomic", ["transactions_are_atomic", "serves_after_healing"],
        Transactions("slow-link,crash"), false;
    MarkerUnnamed: "atomic", ["transactions_are_atomic"],
        Transactions("crash,partition"), false;
    EpochNotRaised: "atomic", ["transactions_are_atomic"],
        Transactions("none"), true;
    StableIsEnd: "atomic", ["transactions_are_atomic"],
        Transactions("none"), true;
    AbortedListShort: "atomic", ["transactions_are_atomic"],
        Transactions("none"), true;
    CheckpointWithoutOpen: "atomic", ["checkpoints_rebuild_replicas"],
        Transactions("none"), true;
    ExpectedKeyNotHeld: "atomic", ["transfers_are_serializable"],
        Transactions("slow-link"), false;
    AbortedIdKept: "atomic", ["transactions_are_atomic"],
        Transactions("none"), true;
    PendingOffsetServed: "atomic", ["transactions_are_atomic"],
        Transactions("slow-link"), false;
    MarkersNotResumed: "atomic", ["transactions_are_atomic", "serves_after_healing"],
        Transactions("power-cut-all,crash"), false;
    PurgeBeforeSealed: "removal", ["removals_have_reasons", "serves_after_healing"],
        Compaction("none"), false;
    VoterWithoutBlocks: "removal", ["checkpoints_rebuild_replicas", "serves_after_healing"],
        Compaction("crash"), true;
    TombstoneBeforeValue: "removal", ["removals_have_reasons"], Compaction("none"), true;
    AbortedSupersedes: "removal", ["removals_have_reasons"], Compaction("none"), true;
    VersionRecounted: "removal", ["removals_have_reasons"], Compaction("none"), true;
    SpareNotSwept: "removal", ["removals_have_reasons"], Compaction("none"), true;
    StoreBeforeUpload: "backup", ["backups_are_whole", "serves_after_healing"],
        Backup("none"), true;
    OrphanDeletedEarly: "backup", ["backups_are_whole", "serves_after_healing"],
        Backup("none"), true;
    RestoreForgetsErasure: "backup", ["restores_match_history"], Backup("none"), true;
    StoreBelieved: "backup", ["backups_are_whole", "lives_keep_their_records"],
        Backup("none"), true;
    UntieredStaysRemote: "backup", ["lives_keep_their_records"], Backup("none"), true;
    TimeInMemory: "backup", ["offered_moments_are_restored", "lives_keep_their_records"],
        Backup("power-cut-all"), false;
    RestoreServesEarly: "backup", ["restores_are_one_step"], Backup("none"), true;
    RestoreTearsTransaction: "backup", ["restores_match_history"], Backup("none"), true;
    ClosedWithEntriesInFlight: "one order", ["one_order_holds"], Order("none"), true;
    ClosedWithoutQuorum: "one order", ["one_order_holds"], Order("isolate-leader"), false;
    OrderIgnoresToken: "one order", ["one_order_holds"], Order("clock-step"), true;
    RuleOutputsFirst: "rules", ["rules_emit_once"], Rules("crash,slow-disk"), true;
    RuleStateStays: "rules", ["rules_emit_once"], Rules("none"), true;
    TagsInFlightIgnored: "tags", ["tag_conditions_hold"], Everything("none"), true;
    TagTailUnread: "tags", ["reads_are_complete", "tag_conditions_hold"], Everything("none"), true;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::FaultChoice;

    #[test]
    fn every_bug_of_the_nodes_is_here_and_has_checks_that_exist() {
        let here: Vec<Bug> = PLANTED_BUGS.iter().map(|planted| planted.bug).collect();
        assert_eq!(here, Bug::ALL);
        for planted in PLANTED_BUGS {
            let known = |check: &&str| CHECKS.iter().any(|(name, _)| name == check);
            assert!(
                !planted.checks.is_empty() && planted.checks.iter().all(known),
                "{:?}",
                planted.bug
            );
            assert_eq!(planted.exposure == Cuts, planted.checks == [CUTS], "{:?}", planted.bug);
        }
    }

    #[test]
    fn the_faults_that_a_bug_needs_exist() {
        for planted in PLANTED_BUGS {
            if let Seeds(faults) | Groups(faults) | Kafka(faults) | Events(faults)
            | Aggregates(faults) | Access(faults) | Transactions(faults)
            | Compaction(faults) | Backup(faults) | Rules(faults) | Order(faults)
            | Everything(faults) = planted.exposure
            {
                assert!(FaultChoice::parse(faults).is_ok(), "{:?}: {faults}", planted.bug);
            }
        }
    }
}
