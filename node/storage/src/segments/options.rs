//! The settings of the segment log. Nodes use large sizes, and simulations small ones.

/// The settings of a store. They may change between restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentOptions {
    /// A segment ends with the frame (one write batch) that reaches this size.
    pub segment_bytes: u64,
    /// For an entry of at least this size, the row store holds only a pointer into a segment. It
    /// holds smaller entries inline, since a pointer would save little.
    pub separated_bytes_min: usize,
    /// The row store gets the rows of the newest frames when they have this size together. More
    /// would save little, and delay the next sync for longer. With 0 it gets each write at once.
    pub buffered_row_bytes: usize,
    /// Below this much free disk space, garbage collection keeps no spare files and rewrites
    /// segments sooner. 0 turns that off.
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
    /// The defaults for a real node, which then sets `free_bytes_wanted` from its disk reserve.
    pub const fn new(id_if_new: u64) -> Self {
        Self {
            segment_bytes: 64 << 20,
            separated_bytes_min: 512,
            buffered_row_bytes: 16 << 10,
            free_bytes_wanted: 0,
            gc_mode: GcMode::OnThread,
            id_if_new,
        }
    }
}
