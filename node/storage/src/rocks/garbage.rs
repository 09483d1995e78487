//! Decides which blob files are worth rewriting to reclaim their garbage.
//!
//! RocksDB can only rewrite the N oldest blob files: it copies their live values and deletes them.
//! This module chooses N so that the freed space outweighs the copying and the copies fit on disk.

use super::options::ReclaimOptions;

/// A rewrite needs this many free bytes on the disk for each live byte that it copies.
const FREE_BYTES_PER_COPY: u64 = 2;

/// On a nearly full disk, up to this many bytes are copied for each byte that is freed.
const COPIES_WHEN_SHORT: u64 = 8;

/// On a nearly full disk, the least garbage that justifies the cost of a round (4 MiB).
const GARBAGE_WHEN_SHORT: u64 = 4 << 20;

/// The size and garbage of one blob file, or the sum of several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BlobFile {
    /// The number in the file's name; 0 for a sum.
    pub(super) number: u64,
    pub(super) bytes: u64,
    /// Bytes that no key refers to.
    pub(super) garbage: u64,
}

impl BlobFile {
    fn live_bytes(self) -> u64 {
        self.bytes.saturating_sub(self.garbage)
    }

    fn with(self, other: Self) -> Self {
        Self {
            number: 0,
            bytes: self.bytes.saturating_add(other.bytes),
            garbage: self.garbage.saturating_add(other.garbage),
        }
    }
}

/// The thresholds that a rewrite must meet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Thresholds {
    /// The least garbage, in bytes, that justifies a rewrite.
    garbage_min: u64,
    /// The most bytes that may be copied for each byte that is freed.
    copies_max: u64,
}

impl Thresholds {
    /// If space is `short`, less garbage justifies more copying.
    pub(super) fn new(options: &ReclaimOptions, short: bool) -> Self {
        let garbage_min = options.garbage_bytes_min;
        if short {
            Self { garbage_min: garbage_min.min(GARBAGE_WHEN_SHORT), copies_max: COPIES_WHEN_SHORT }
        } else {
            Self { garbage_min, copies_max: 1 }
        }
    }

    /// A cheap first check: whether there is enough `garbage` to consider a rewrite.
    pub(super) fn may_be_worthwhile(self, garbage: u64) -> bool {
        garbage >= self.garbage_min.max(1)
    }

    fn is_worthwhile(self, files: BlobFile) -> bool {
        self.may_be_worthwhile(files.garbage)
            && files.live_bytes() <= files.garbage.saturating_mul(self.copies_max)
    }
}

/// How many of the oldest files to rewrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plan {
    /// Rewrite this many files.
    Rewrite(usize),
    /// No rewrite is worth its cost.
    Leave,
    /// A rewrite would be worthwhile, but the copies do not fit on the disk.
    NoSpace,
}

/// Chooses how many of `files` (oldest first) to rewrite.
///
/// A rewrite copies the keys of all files, so it must be worthwhile for all files together. If so,
/// this picks the longest worthwhile prefix whose copies fit. A prefix whose last file is not
/// worthwhile on its own is never better than a shorter one.
pub(super) fn plan(files: &[BlobFile], thresholds: Thresholds, space_left: u64) -> Plan {
    let mut plan = Plan::Leave;
    if !thresholds.is_worthwhile(files.iter().copied().fold(BlobFile::default(), BlobFile::with)) {
        return plan;
    }
    let mut sum = BlobFile::default();
    for (number, file) in (1..).zip(files) {
        sum = sum.with(*file);
        if file.live_bytes() > file.garbage.saturating_mul(thresholds.copies_max)
            || !thresholds.is_worthwhile(sum)
        {
            continue;
        }
        if sum.live_bytes() <= space_left / FREE_BYTES_PER_COPY {
            plan = Plan::Rewrite(number);
        } else if plan == Plan::Leave {
            plan = Plan::NoSpace;
        }
    }
    plan
}

/// Parses the property `rocksdb.sstables`, which ends with one line per blob file, oldest first. A
/// file whose numbers are missing counts as entirely live.
pub(super) fn parse(text: &str) -> Vec<BlobFile> {
    let files = text.lines().filter(|line| line.starts_with("blob_file_number: "));
    let number = |line: &str, name: &str| {
        let (_, rest) = line.split_once(name)?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    let file = |line| BlobFile {
        number: number(line, "blob_file_number: ").unwrap_or(0),
        bytes: number(line, " total_blob_bytes: ").unwrap_or(u64::MAX),
        garbage: number(line, " garbage_blob_bytes: ").unwrap_or(0),
    };
    files.map(file).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Files of 64 MiB, each with the given MiB of garbage.
    fn files(garbage: &[u64]) -> Vec<BlobFile> {
        let file = |garbage: &u64| BlobFile { number: 1, bytes: 64 * MIB, garbage: garbage * MIB };
        garbage.iter().map(file).collect()
    }

    fn thresholds(short: bool) -> Thresholds {
        let options = ReclaimOptions { garbage_bytes_min: 100 * MIB, ..ReclaimOptions::default() };
        Thresholds::new(&options, short)
    }

    #[test]
    fn the_oldest_files_are_rewritten_while_each_copied_byte_frees_one() {
        let plan = |garbage: &[u64]| plan(&files(garbage), thresholds(false), 1 << 40);
        assert_eq!(plan(&[64, 10]), Plan::Leave, "less than is worth a round");
        assert_eq!(plan(&[64, 64, 0, 0]), Plan::Rewrite(2), "what lives is left where it is");
        assert_eq!(plan(&[64, 0, 64, 0]), Plan::Rewrite(3));
        assert_eq!(plan(&[64, 64, 0, 0, 0]), Plan::Leave, "most of all is in use");
        assert_eq!(plan(&[]), Plan::Leave);
    }

    #[test]
    fn where_the_disk_is_nearly_full_less_garbage_is_worth_more_copies() {
        let plan = |garbage: &[u64]| plan(&files(garbage), thresholds(true), 1 << 40);
        assert_eq!(plan(&[16, 8, 8, 0]), Plan::Rewrite(3));
        assert_eq!(plan(&[16, 8, 0, 0]), Plan::Leave, "nine bytes to copy for one");
        assert_eq!(plan(&[3]), Plan::Leave);
    }

    #[test]
    fn no_more_is_rewritten_than_the_copies_have_room_for() {
        let plan = |space_left| plan(&files(&[60, 40, 40, 40]), thresholds(true), space_left * MIB);
        assert_eq!(plan(1_000), Plan::Rewrite(4));
        assert_eq!(plan(110), Plan::Rewrite(3), "52 MiB live in them");
        assert_eq!(plan(8), Plan::Rewrite(1), "a file that is nearly empty always finds room");
        assert_eq!(plan(7), Plan::NoSpace);
    }
}
