//! The faults of a simulated disk, and statistics on their effects.
//!
//! An injected fault may test nothing: the damaged value may never be read, or a lost write may be
//! overwritten. So each fault is counted together with its effect.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::image::Resolved;
use crate::{Space, StorageError, entry, keys, sealed};

/// The error with which a write or a sync fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryFault {
    /// An I/O error, like EIO.
    Io,
    /// No space is left, like ENOSPC.
    Full,
}

/// A way to corrupt a stored value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Damage {
    /// Flips one bit, counted from the start of the value, modulo its length.
    FlipBit { bit: usize },
    /// Keeps only the first `len` bytes.
    Truncate { len: usize },
    /// Replaces the value, as a misdirected write does.
    Replace(Bytes),
    /// Every read that touches the key returns `Damaged`, until the key is written again. RocksDB
    /// does the same after EIO or a block checksum mismatch.
    Unreadable,
}

/// The categories under which faults are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultKind {
    /// A value's bits changed.
    BitRot,
    /// A value lost its end.
    CutShort,
    /// A value landed where another belongs.
    Misdirected,
    /// A block can't be read.
    Unreadable,
    /// A read failed once.
    ReadError,
    /// A synced write was acknowledged but never reached the disk.
    LostWrite,
    /// A write failed.
    WriteError,
    /// A sync failed and dropped the unsynced writes.
    SyncError,
    /// A write found no space.
    Full,
    /// A power cut kept a later write and not an earlier one: the store doesn't open.
    HoleAtCut,
    /// A power cut kept half a write, which no log with checksums does.
    HalfWriteAtCut,
    /// A power cut kept later writes without an earlier one, undetectably.
    UnseenHoleAtCut,
    /// The disk was replaced by an empty one.
    Wiped,
    /// The whole disk was reset to an older state.
    RolledBack,
}

impl FaultKind {
    /// The name under which it is counted.
    pub const fn name(self) -> &'static str {
        match self {
            Self::BitRot => "bit-rot",
            Self::CutShort => "value-cut-short",
            Self::Misdirected => "misdirected-write",
            Self::Unreadable => "unreadable-block",
            Self::ReadError => "read-error",
            Self::LostWrite => "lost-write",
            Self::WriteError => "write-error",
            Self::SyncError => "failed-sync",
            Self::Full => "disk-full",
            Self::HoleAtCut => "hole-at-power-cut",
            Self::HalfWriteAtCut => "half-write-at-power-cut",
            Self::UnseenHoleAtCut => "unseen-hole-at-power-cut",
            Self::Wiped => "lost-disk",
            Self::RolledBack => "rolled-back-disk",
        }
    }
}

/// Counters for one kind of fault. A fault that was neither met nor overwritten has had no effect
/// yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Effects {
    /// Faults that were injected. A scheduled fault counts once an operation hits it.
    pub injected: u64,
    /// Damaged values that were read, and operations that returned an error.
    pub met: u64,
    /// Those of `met` that the reader can detect, by an error or by the value's own checksum.
    pub detected: u64,
    /// Damaged values that were overwritten with the original value.
    pub repaired: u64,
    /// Damaged values that were replaced by another value or deleted.
    pub written_over: u64,
}

/// The [`Effects`] of each kind of fault.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FaultStats(BTreeMap<FaultKind, Effects>);

impl FaultStats {
    pub(super) fn of(&mut self, kind: FaultKind) -> &mut Effects {
        self.0.entry(kind).or_default()
    }

    /// Counts an operation that returned an error: it is injected, met and detected at once.
    pub(super) fn returned_error(&mut self, kind: FaultKind) {
        let effects = self.of(kind);
        effects.injected += 1;
        effects.met += 1;
        effects.detected += 1;
    }

    pub(super) fn resolved(&mut self, kind: FaultKind, resolved: Resolved) {
        let effects = self.of(kind);
        match resolved {
            Resolved::Repaired => effects.repaired += 1,
            Resolved::Overwritten | Resolved::Deleted => effects.written_over += 1,
        }
    }

    pub(super) fn all(&self) -> BTreeMap<FaultKind, Effects> {
        self.0.clone()
    }
}

/// The damage of one stored value.
#[derive(Debug, Clone)]
pub(super) struct Corruption {
    pub(super) kind: FaultKind,
    pub(super) unreadable: bool,
    /// The value before it was damaged.
    pub(super) original: Bytes,
    /// Whether the damaged value has been read.
    pub(super) met: bool,
}

impl Damage {
    pub(super) fn kind(&self) -> FaultKind {
        match self {
            Self::FlipBit { .. } => FaultKind::BitRot,
            Self::Truncate { .. } => FaultKind::CutShort,
            Self::Replace(_) => FaultKind::Misdirected,
            Self::Unreadable => FaultKind::Unreadable,
        }
    }

    /// Returns the damaged form of `value`.
    pub fn of(&self, value: &Bytes) -> Bytes {
        match self {
            Self::FlipBit { bit } => {
                let mut value = value.to_vec();
                let bit = bit.checked_rem(value.len() * 8).unwrap_or(0);
                if let Some(byte) = value.get_mut(bit / 8) {
                    *byte ^= 1 << (bit % 8);
                }
                value.into()
            }
            Self::Truncate { len } => value.slice(..value.len().min(*len)),
            Self::Replace(other) => other.clone(),
            Self::Unreadable => value.clone(),
        }
    }
}

/// Whether the value's own checksum reveals the damage.
pub(super) fn is_detectable(space: Space, key: &Bytes, value: &Bytes) -> bool {
    match space {
        Space::Log => keys::parse_log_entry(key)
            .is_some_and(|(group, index)| entry::decode(group, index, value.clone()).is_err()),
        Space::State => sealed::open(key, value.clone()).is_err(),
    }
}

impl MemoryFault {
    pub(crate) fn during(self, operation: &str) -> StorageError {
        let what = format!("{operation} failed because a simulation said so");
        match self {
            Self::Io => StorageError::Io { what, source: None },
            Self::Full => StorageError::Full { what, source: None },
        }
    }

    pub(super) fn kind(self, otherwise: FaultKind) -> FaultKind {
        match self {
            Self::Io => otherwise,
            Self::Full => FaultKind::Full,
        }
    }
}
