//! The settings of the segment log. Nodes use large sizes, and simulations small ones.

/// The settings of a store. They may change between restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentOptions {
    /// A segment ends with the frame that reaches this size.
    pub segment_bytes: u64,
    /// Smaller entries are stored inline in their row, where a pointer would save little.
    pub separated_bytes_min: usize,
    /// Below this much free space, no spare file is kept and segments are rewritten sooner.
    pub free_bytes_wanted: u64,
    pub gc_mode: GcMode,
    /// The random store id, used when the first segment is created. Clients don't know it, so they
    /// can't forge a frame inside a record.
    pub id_if_new: u64,
}

/// Where garbage collection runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GcMode {
    /// On a background thread.
    OnThread,
    /// Inline, one step before every n-th write, because a simulation has no threads.
    EveryWrites(u64),
}

impl SegmentOptions {
    /// The settings of a real node.
    pub const fn new(id_if_new: u64) -> Self {
        Self {
            segment_bytes: 64 << 20,
            separated_bytes_min: 512,
            free_bytes_wanted: 0,
            gc_mode: GcMode::OnThread,
            id_if_new,
        }
    }
}
