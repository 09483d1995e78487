//! Planted bugs, which check that the tests can catch real ones.
//!
//! Each is a plausible mistake, placed where it would be made. They exist only with `--cfg
//! quipu_zoo`, which `make zoo` sets in its own target directory; `quipud --version` marks such a
//! build. `QUIPU_ZOO` enables one bug by name; without it the build behaves normally. Without the
//! cfg, [`is`] is constant and the bugs are compiled out.
//!
//! The simulator lists the checker that must catch each bug (`jepsen-style-tests/src/zoo.rs`). The
//! bugs are declared in this crate because some are in the state machines. This is the only code in
//! the crate that reads the environment, and only in such a build. The client library does not
//! depend on this crate, and has its own planted bug (`client/src/group/commits.rs`).

macro_rules! bugs {
    ($($bug:ident: $name:literal, $what:literal;)+) => {
        /// A planted bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = $what] $bug,)+
        }

        impl Bug {
            pub const ALL: &[Self] = &[$(Self::$bug,)+];

            /// The value of `QUIPU_ZOO` that enables the bug.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$bug => $name,)+
                }
            }

            /// Describes the faulty behaviour.
            #[must_use]
            pub const fn what(self) -> &'static str {
                match self {
                    $(Self::$bug => $what,)+
                }
            }
        }
    };
}

bugs! {
    AckBeforeSync: "ack-before-sync",
        "the log writer answers when a write is in memory, before its fsync";
    AckBeforeQuorum: "ack-before-quorum",
        "the leader answers an append when its own log has it, before a majority does";
    EntriesNotSynced: "entries-not-synced",
        "replicas, followers too, acknowledge entries that are written and not synced";
    VoteNotAwaited: "vote-not-awaited",
        "a vote is sent before it is on the disk";
    VoteNotSynced: "vote-not-synced",
        "a vote is written and never synced";
    ReadWithoutQuorum: "read-without-quorum",
        "a leader gives a read index without asking a majority whether it still leads";
    ReadBeforeOwnTerm: "read-before-own-term",
        "a new leader gives the read index that it knew before an entry of its term is committed";
    LongLease: "long-lease",
        "a leader trusts a lease that is longer than the election time-out";
    ReadBeforeApply: "read-before-apply",
        "a read does not wait until the read index is applied";
    TermsUncompared: "terms-uncompared",
        "a follower compares the indexes of what it is sent with its log's, and not the terms";
    TruncationNotStored: "truncation-not-stored",
        "a conflicting suffix is cut off in memory only";
    PurgedBeforeInstalled: "purged-before-installed",
        "an installed snapshot's log is purged before its state is on the disk";
    HeadBeforeRows: "head-before-rows",
        "the applied position is written one batch before the rows that belong to it";
    CheckpointWithoutProducers: "checkpoint-without-producers",
        "checkpoints leave out the table of producers";
    RetryCheckedEarly: "retry-checked-early",
        "a retry is looked for before it is proposed, so one under way is not seen";
    EpochIgnored: "epoch-ignored",
        "a producer's epoch is not looked at";
    OffsetForetold: "offset-foretold",
        "the leader answers with the offset that it foresaw when it proposed";
    UncommittedVisible: "uncommitted-visible",
        "a follower applies and serves what it has, committed or not";
    SlowIsRefused: "slow-is-refused",
        "an append that takes long is answered as refused while it is on its way";
    CommitFromMemory: "commit-from-memory",
        "a group's commit is answered when its coordinator has proposed it";
    OldGenerationCommits: "old-generation-commits",
        "a commit is taken from a member of an old generation";
    TwoOwners: "two-owners",
        "a partition goes to its new owner before the old one has given it up, and both may commit";
    CommitsAhead: "commits-ahead",
        "a member's library commits one record more than it was told to be done";
    RecoveryCutsShort: "recovery-cuts-short",
        "a restart takes a table's first damaged entry for the log's end and cuts off the rest";
    OlderLogUnverified: "older-log-unverified",
        "a store opens without the end of one write-ahead log and with the log after it";
    SyncCoversLater: "sync-covers-later",
        "a sync answers writes that arrived while it ran";
    WipedKeepsId: "wiped-keeps-id",
        "a node that lost its disk comes back under the replica ids that it had";
    LaggardForsaken: "laggard-forsaken",
        "a follower behind the log's start is never sent a snapshot";
    TimerInEachGroup: "timer-in-each-group",
        "every group runs its own Raft timers while a node is dead";
    ConflictCounted: "conflict-counted",
        "an append that a follower refused is counted as if it had the entries";
    RetryGetsNewest: "retry-gets-newest",
        "a retry is answered with the offset of its producer's newest batch";
    ConditionAtLeast: "condition-at-least",
        "a condition holds if the log is longer than expected";
    OffsetsOverwritten: "offsets-overwritten",
        "group offsets may go back";
    IndexCutTooFar: "index-cut-too-far",
        "retention deletes one index record too many";
    OffsetsWithinEntry: "offsets-within-entry",
        "the second batch of an entry is served with the offset of the first";
    CommandBeforeItsLevel: "command-before-its-level",
        "a command is proposed before the level that brings it is finalized";
    FieldDropped: "field-dropped",
        "an older node's snapshot of the metadata leaves out which levels the others speak";
    DuplicateOutOfOrder: "duplicate-out-of-order",
        "a Kafka producer's retry of what is in the log is answered as out of order";
    EpochEndUnapplied: "epoch-end-unapplied",
        "a new leader says where an epoch ends before it has applied what that epoch committed";
    GenerationForgotten: "generation-forgotten",
        "the generations of a classic group begin anew when its last member has left";
    FrameOfEarlierLife: "frame-of-earlier-life",
        "a start replays frames that a segment's file has from its earlier life";
    LiveSegmentReused: "living-segment-reused",
        "a deletion counts the entries beside it as dead, so a segment is reused while they live";
    PlacesBeforeValues: "places-before-values",
        "the places of entries become rows, and may be flushed, before the entries are synced";
    MergeKeepsPlaces: "merge-keeps-places",
        "a merge of an event index keeps the places that events had in their own runs";
    IdsNotStored: "ids-not-stored",
        "a replica that starts again, or from a checkpoint, knows no event id from before";
    AccessUnconfirmed: "access-unconfirmed",
        "a node that is cut off goes on serving the users that it knows";
    KeysFetchedBefore: "keys-fetched-before",
        "a token of an unknown key is refused by an issuer's keys that were fetched before it came";
    EmptyDiskFounds: "empty-disk-founds",
        "a repeated `cluster init` gives a node on an empty directory the replica id of a founder";
    ReplacedAtOnce: "replaced-at-once",
        "a node on an empty directory replaces its former self without waiting";
    ReadJoinsRound: "read-joins-round",
        "a read takes the read index of a round that was in flight when the read arrived";
    SearchBeforeBarrier: "search-before-barrier",
        "a search of events takes the end of the log before it waits for the read index";
    KeyReadBeforeBarrier: "key-read-before-barrier",
        "a read of a key takes the end of the log before it waits for the read index";
    CheckpointMissesKey: "checkpoint-misses-key",
        "a checkpoint loses the key of its last record when that key changes again";
    QueuedRowsIgnored: "queued-rows-ignored",
        "apply reads a key's version from the store while a newer one waits to be written";
    HeaderVersionAtLeast: "header-version-at-least",
        "the condition in a record's header holds if the key has a later version";
    AcknowledgedBeforeEnlisted: "acknowledged-before-enlisted",
        "a transaction's batch is appended although its coordinator could not be reached";
    DecisionFromMemory: "decision-from-memory",
        "a commit is acknowledged when its coordinator has proposed it";
    BatchAfterMarker: "batch-after-marker",
        "a late batch opens its transaction again after the marker";
    MarkerUnnamed: "marker-unnamed",
        "a repeated marker ends its producer's next transaction";
    EpochNotRaised: "epoch-not-raised",
        "a transaction keeps the epoch of the one before it";
    StableIsEnd: "stable-is-end",
        "readers of committed records get those of open transactions";
    AbortedListShort: "aborted-list-short",
        "a fetch does not list aborted transactions that began before its offset";
    CheckpointWithoutOpen: "checkpoint-without-open",
        "checkpoints leave out the open transactions";
    ExpectedKeyNotHeld: "expected-key-not-held",
        "an atomic append does not lock a key that it only expects";
    AbortedIdKept: "aborted-id-kept",
        "the event ids of an aborted transaction count as appended";
    PendingOffsetServed: "pending-offset-served",
        "a group's offsets are served while a transaction's marker is on its way to them";
    MarkersNotResumed: "markers-not-resumed",
        "a coordinator's new leader takes earlier markers as delivered";
    PurgeBeforeSealed: "purge-before-sealed",
        "the log is purged up to a checkpoint whose records are not all in blocks yet";
    VoterWithoutBlocks: "voter-without-blocks",
        "a replica installs a snapshot without waiting for its blocks";
    TombstoneBeforeValue: "tombstone-before-value",
        "compaction drops a tombstone, and keeps the value that it deleted";
    AbortedSupersedes: "aborted-supersedes",
        "compaction takes an aborted record as the newest of its key";
    VersionRecounted: "version-recounted",
        "a read by key numbers the records that compaction has left from 1";
    SpareNotSwept: "spare-not-swept",
        "a sweep keeps freed segment files for reuse, with all their bytes";
    StoreBeforeUpload: "store-before-upload",
        "a remote segment takes the place of its records although its upload has failed";
    OrphanDeletedEarly: "orphan-deleted-early",
        "a remote segment is deleted while a command can still add it";
    RestoreForgetsErasure: "restore-forgets-erasure",
        "a restore ignores the erasures after its moment";
    StoreBelieved: "store-believed",
        "rounds and uploads go on in a store that lacks the last round";
    UntieredStaysRemote: "untiered-stays-remote",
        "an erasure or a restore leaves a topic without the tier in the store alone";
    TimeInMemory: "time-in-memory",
        "the metadata's commands have no time, so the backup dates them by their upload";
    RestoreServesEarly: "restore-serves-early",
        "restored topics serve before their groups have their offsets";
    RestoreTearsTransaction: "restore-tears-transaction",
        "a restore cuts each log by its own clock, and leaves it there";
    ClosedWithEntriesInFlight: "closed-with-entries-in-flight",
        "a leader closes an order time although an earlier entry is still in flight";
    ClosedWithoutQuorum: "closed-without-quorum",
        "a leader closes an order time without a majority that still follows it";
    OrderIgnoresToken: "order-ignores-token",
        "a leader takes order times from its wall clock alone, whatever a client has seen";
    RuleOutputsFirst: "rule-outputs-first",
        "a runner appends its outputs, and only then commits its state and offsets";
    RuleStateStays: "rule-state-stays",
        "a runner writes no tombstone for a closed window or a deadline that was met";
    TagsInFlightIgnored: "tags-in-flight-ignored",
        "a condition on tags is checked against the applied events only, not those in flight";
    TagTailUnread: "tag-tail-unread",
        "a query by tags reports the end of the log, but finds only what the indexer has reached";
}

/// Whether this process has the bug.
#[cfg(not(quipu_zoo))]
#[inline]
#[must_use]
pub const fn is(_: Bug) -> bool {
    false
}

/// Whether this process has the bug.
///
/// # Panics
///
/// If `QUIPU_ZOO` names an unknown bug, because a test would then silently run without one.
#[cfg(quipu_zoo)]
#[must_use]
pub fn is(bug: Bug) -> bool {
    static PLANTED: std::sync::OnceLock<Option<Bug>> = std::sync::OnceLock::new();
    *PLANTED.get_or_init(|| {
        let name = std::env::var("QUIPU_ZOO").ok()?;
        let named = Bug::ALL.iter().find(|bug| bug.name() == name);
        Some(*named.unwrap_or_else(|| panic!("QUIPU_ZOO names no bug of this build: {name}")))
    }) == Some(bug)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_bugs_have_one_name() {
        let names: std::collections::BTreeSet<_> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names.len(), Bug::ALL.len());
    }
}
