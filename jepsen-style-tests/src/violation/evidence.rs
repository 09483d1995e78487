//! The short name of each violation, and the operations that prove it.

use super::Violation;

impl Violation {
    /// One violation for each short name, with the first text that it has.
    pub fn first_of_each_kind(
        findings: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Vec<Self> {
        let mut violations = Vec::<Self>::new();
        for (kind, what) in findings {
            if violations.iter().all(|it| it.kind() != kind) {
                violations.push(Self::Other { kind, what });
            }
        }
        violations
    }

    /// The violation's short name in reports.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Lost { .. } => "lost",
            Self::TwoValuesAtOffset { .. } => "inconsistent",
            Self::ValueAtTwoOffsets { .. } => "duplicated",
            Self::SeenThenGone { .. } => "unread",
            Self::OffsetMissing { .. } => "hole",
            Self::BatchesOverlap { .. } => "overlap",
            Self::ConditionIgnored { .. } => "condition-ignored",
            Self::ConditionHeld { .. } => "condition-held",
            Self::RetryMoved { .. } => "retry-moved",
            Self::SequencesReordered { .. } => "sequences-reordered",
            Self::ZombieAccepted { .. } => "zombie-accepted",
            Self::EndFromFuture { .. } => "future-end",
            Self::AppliedFell { .. } => "applied-fell",
            Self::TooStale { .. } => "too-stale",
            Self::PollJumped { .. } => "poll-jumped",
            Self::CommitMisjudged { .. } => "commit-misjudged",
            Self::GroupOffsetDisorder { .. } => "group-offset-disorder",
            Self::TwoOwners { .. } => "two-owners",
            Self::NeverDelivered { .. } => "never-delivered",
            Self::BatchesDiffer { .. } => "batches-differ",
            Self::MetadataDiffer { .. } => "metadata-differ",
            Self::Other { kind, .. } => kind,
            Self::Level(violation) => violation.kind(),
            Self::Raft(violation) => violation.kind(),
            Self::AppendsReordered { .. } => "reordered",
            Self::TornBatch { .. } => "torn-batch",
            Self::StaleRead { .. } => "stale-read",
            Self::PhantomRead { .. } => "phantom",
            Self::DamagedRead { .. } => "damaged-read",
            Self::ProducerRefused { .. } => "producer-refused",
            Self::GroupOffsetFell { .. } => "group-offset-fell",
            Self::GroupOffsetFromNowhere { .. } => "group-offset-from-nowhere",
            Self::ReplicasDiffer { .. } => "replicas-differ",
            Self::NotServing { .. } => "not-serving",
            Self::NodeStopped { .. } => "node-stopped",
            Self::ErrorLogged { .. } => "error-logged",
            Self::Panicked { .. } => "panicked",
        }
    }

    /// The operations that on their own violate the guarantee.
    pub fn operations(&self) -> Vec<u64> {
        match self {
            Self::Lost { append, final_read, .. } => vec![*append, *final_read],
            Self::ProducerRefused { append, .. } | Self::ConditionHeld { append, .. } => {
                vec![*append]
            }
            Self::SeenThenGone { read, final_read, .. } => vec![*read, *final_read],
            Self::TwoValuesAtOffset { seen, .. } => distinct(seen.map(|seen| seen.operation)),
            Self::ValueAtTwoOffsets { seen, .. } | Self::RetryMoved { reported: seen, .. } => {
                distinct(seen.map(|seen| seen.operation))
            }
            Self::OffsetMissing { shown_by, .. } => vec![*shown_by],
            Self::BatchesOverlap { appends: [a, b], shown_by: [c, d], .. } => {
                distinct([*a, *b, *c, *d])
            }
            Self::ConditionIgnored { append, shown_by, .. } => distinct([*append, *shown_by]),
            Self::AppendsReordered { first, second, shown_by, .. } => {
                distinct([*first, *second, shown_by[0], shown_by[1]])
            }
            Self::SequencesReordered { first, second, .. } => vec![*first, *second],
            Self::ZombieAccepted { newer, zombie, .. } => vec![*newer, *zombie],
            Self::TornBatch { append, operation, shown_by, .. } => {
                distinct([*append, *operation, *shown_by])
            }
            Self::EndFromFuture { read, append, shown_by, .. } => {
                distinct([*read, *append, *shown_by])
            }
            Self::StaleRead { read, shown_by, .. } | Self::AppliedFell { read, shown_by, .. } => {
                vec![*shown_by, *read]
            }
            Self::TooStale { read, append, .. } => vec![*append, *read],
            Self::PollJumped { before, poll, .. } => vec![*before, *poll],
            Self::PhantomRead { read, append, .. } => {
                append.iter().copied().chain([*read]).collect()
            }
            Self::DamagedRead { read, .. } => vec![*read],
            Self::GroupOffsetFell { fetch, shown_by, .. } => vec![*shown_by, *fetch],
            Self::GroupOffsetFromNowhere { fetch, .. } => vec![*fetch],
            Self::CommitMisjudged { commit, shown_by, .. } => distinct([*shown_by, *commit]),
            Self::GroupOffsetDisorder { operations, .. } => operations.clone(),
            Self::TwoOwners { commits, .. } => distinct(*commits),
            Self::NeverDelivered { append, .. } => vec![*append],
            Self::ReplicasDiffer { final_reads, .. } | Self::BatchesDiffer { final_reads, .. } => {
                final_reads.to_vec()
            }
            Self::MetadataDiffer { .. }
            | Self::Level(_)
            | Self::Other { .. }
            | Self::Raft(_)
            | Self::NotServing { .. }
            | Self::NodeStopped { .. }
            | Self::ErrorLogged { .. }
            | Self::Panicked { .. } => Vec::new(),
        }
    }
}

/// Sorts operation numbers and removes duplicates.
fn distinct<const COUNT: usize>(mut operations: [u64; COUNT]) -> Vec<u64> {
    operations.sort_unstable();
    let mut operations = operations.to_vec();
    operations.dedup();
    operations
}
