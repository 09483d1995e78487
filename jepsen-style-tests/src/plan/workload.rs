//! The workloads that a run can have.

/// What clients do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Workload {
    /// A little of everything.
    #[default]
    Mixed,
    /// Above all, they consume in groups.
    Groups,
    /// A little of everything, and they change event-sourced aggregates.
    Aggregates,
    /// Most of them speak Kafka's protocol.
    Kafka,
    /// Above all, they append, search and filter events.
    Events,
    /// Users log in, and are revoked.
    Access,
    /// They move money and copy between topics, in transactions.
    Transactions,
    /// They update, delete and erase the keys of a compacted topic, and check proofs.
    Compaction,
    /// They tier topics into an object store that has faults, and restore one at random moments.
    Backup,
    /// They run rules, and are killed.
    Rules,
}

impl Workload {
    /// The command-line argument for this workload, with a leading space; empty for the default.
    pub fn argument(self) -> &'static str {
        match self {
            Workload::Mixed => "",
            Workload::Groups => " --workload groups",
            Workload::Aggregates => " --workload aggregates",
            Workload::Kafka => " --workload kafka",
            Workload::Events => " --workload events",
            Workload::Access => " --workload access",
            Workload::Transactions => " --workload transactions",
            Workload::Compaction => " --workload compaction",
            Workload::Backup => " --workload backup",
            Workload::Rules => " --workload rules",
        }
    }
}

impl super::Plan {
    /// Some seeds also compact or have Kafka's transactions, in the tier. Some have exact clocks,
    /// so that a restore must be exact too.
    pub(super) fn with_backup(mut self, rng: &mut fastrand::Rng) -> Self {
        if rng.u8(..3) == 0 {
            self.nodes.iter_mut().chain(&mut self.spares).for_each(|node| node.clock_offset_ms = 0);
        }
        self.producers.truncate(1);
        let (has_compaction, has_transactions) = (rng.u8(..4) == 0, rng.u8(..10) == 0);
        let (readers, consumers, committers) = (1, 0, 1);
        Self {
            has_backup: true,
            has_compaction,
            has_transactions,
            readers,
            consumers,
            committers,
            ..self
        }
    }
}
