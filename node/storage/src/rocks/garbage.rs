//! Which blob files are worth rewriting: a pure rule, and what it is asked about.
//!
//! RocksDB rewrites the oldest so many of them; what lives in those is copied, and then they go.
//! So the question is how many of the oldest: as many as give back more than they cost, and no
//! more than the copies have room for.

use super::options::ReclaimOptions;

/// What lives may be copied where so much of the disk is left, as a part of it.
const ROOM_PER_COPY: u64 = 2;

/// Where the disk is nearly full, up to so many bytes are copied for each one that comes back.
const COPIES_WHEN_SHORT: u64 = 8;

/// And less garbage than this is left where it is (4 MiB): a round costs more.
const GARBAGE_WHEN_SHORT: u64 = 4 << 20;

/// One blob file, or several together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BlobFile {
    /// Its name is made of it. 0 for several.
    pub(super) number: u64,
    pub(super) bytes: u64,
    /// Bytes of it that no key leads to.
    pub(super) garbage: u64,
}

impl BlobFile {
    fn lives(self) -> u64 {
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

/// What is asked of a rewriting.
#[derive(Debug, Clone, Copy)]
pub(super) struct Terms {
    /// Garbage below which nothing is done.
    garbage_min: u64,
    /// Bytes that may be copied for each byte that comes back.
    copies_max: u64,
}

impl Terms {
    /// `short`: space is what matters.
    pub(super) fn new(options: &ReclaimOptions, short: bool) -> Self {
        let garbage_min = options.garbage_bytes_min;
        match short {
            false => Self { garbage_min, copies_max: 1 },
            true => Self {
                garbage_min: garbage_min.min(GARBAGE_WHEN_SHORT),
                copies_max: COPIES_WHEN_SHORT,
            },
        }
    }

    /// Whether `garbage` may be worth a closer look.
    pub(super) fn may_pay(self, garbage: u64) -> bool {
        garbage >= self.garbage_min.max(1)
    }

    fn pay(self, files: BlobFile) -> bool {
        self.may_pay(files.garbage)
            && files.lives() <= files.garbage.saturating_mul(self.copies_max)
    }
}

/// How many of the oldest files to rewrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plan {
    /// So many.
    Rewrite(usize),
    /// None is worth it.
    Leave,
    /// It would be worth it, and the copies have no room.
    NoRoom,
}

/// `files`: oldest first. Nothing is done unless it would pay for all of them, since the keys of
/// all are copied. Then, of all the numbers of files that pay, the greatest for which there is
/// room; one that ends with a file which does not pay for itself is never better than less.
pub(super) fn plan(files: &[BlobFile], terms: Terms, space_left: u64) -> Plan {
    let mut plan = Plan::Leave;
    if !terms.pay(files.iter().copied().fold(BlobFile::default(), BlobFile::with)) {
        return plan;
    }
    let mut sum = BlobFile::default();
    for (number, file) in (1..).zip(files) {
        sum = sum.with(*file);
        if file.lives() > file.garbage.saturating_mul(terms.copies_max) || !terms.pay(sum) {
            continue;
        }
        if sum.lives() <= space_left / ROOM_PER_COPY {
            plan = Plan::Rewrite(number);
        } else if plan == Plan::Leave {
            plan = Plan::NoRoom;
        }
    }
    plan
}

/// Reads what RocksDB says of its blob files (`rocksdb.sstables`, which ends with one line for
/// each, oldest first). A file that it says too little of counts as full of what lives.
pub(super) fn parse(said: &str) -> Vec<BlobFile> {
    let files = said.lines().filter(|line| line.starts_with("blob_file_number: "));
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

    /// Files of 64 MiB with so much garbage, in MiB.
    fn files(garbage: &[u64]) -> Vec<BlobFile> {
        let file = |garbage: &u64| BlobFile { number: 1, bytes: 64 * MIB, garbage: garbage * MIB };
        garbage.iter().map(file).collect()
    }

    fn terms(short: bool) -> Terms {
        let options = ReclaimOptions { garbage_bytes_min: 100 * MIB, ..ReclaimOptions::default() };
        Terms::new(&options, short)
    }

    #[test]
    fn the_oldest_files_are_rewritten_while_each_copied_byte_frees_one() {
        let plan = |garbage: &[u64]| plan(&files(garbage), terms(false), 1 << 40);
        assert_eq!(plan(&[64, 10]), Plan::Leave, "less than is worth a round");
        assert_eq!(plan(&[64, 64, 0, 0]), Plan::Rewrite(2), "what lives is left where it is");
        assert_eq!(plan(&[64, 0, 64, 0]), Plan::Rewrite(3));
        assert_eq!(plan(&[64, 64, 0, 0, 0]), Plan::Leave, "most of all is in use");
        assert_eq!(plan(&[]), Plan::Leave);
    }

    #[test]
    fn where_the_disk_is_nearly_full_less_garbage_is_worth_more_copies() {
        let plan = |garbage: &[u64]| plan(&files(garbage), terms(true), 1 << 40);
        assert_eq!(plan(&[16, 8, 8, 0]), Plan::Rewrite(3));
        assert_eq!(plan(&[16, 8, 0, 0]), Plan::Leave, "nine bytes to copy for one");
        assert_eq!(plan(&[3]), Plan::Leave);
    }

    #[test]
    fn no_more_is_rewritten_than_the_copies_have_room_for() {
        let plan = |space_left| plan(&files(&[60, 40, 40, 40]), terms(true), space_left * MIB);
        assert_eq!(plan(1_000), Plan::Rewrite(4));
        assert_eq!(plan(110), Plan::Rewrite(3), "52 MiB live in them");
        assert_eq!(plan(8), Plan::Rewrite(1), "a file that is nearly empty always finds room");
        assert_eq!(plan(7), Plan::NoRoom);
    }
}
