//! The sizes of a log of segments: large on a node, small in simulations.

/// How a store is run. It may be opened with other options each time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentOptions {
    /// A segment ends with the frame that reaches this size.
    pub segment_bytes: u64,
    /// Smaller entries stay in their row, where a place would save little.
    pub placed_bytes_min: usize,
    /// While the disk has less left, no spare file is kept and every waste is worth rewriting.
    pub free_bytes_wanted: u64,
    /// Who gives space back.
    pub gc_mode: GcMode,
    /// A random number, used if the store gets its first segment. Clients don't know it, so no
    /// record can look like a frame.
    pub id_if_new: u64,
}

/// Who gives space back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GcMode {
    /// A thread of the store.
    OnThread,
    /// The caller, one step before every so many writes: a simulation has no threads.
    EveryWrites(u64),
}

impl SegmentOptions {
    /// Those of a real node.
    pub const fn new(id_if_new: u64) -> Self {
        Self {
            segment_bytes: 64 << 20,
            placed_bytes_min: 512,
            free_bytes_wanted: 0,
            gc_mode: GcMode::OnThread,
            id_if_new,
        }
    }
}
