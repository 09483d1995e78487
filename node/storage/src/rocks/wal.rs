//! A parser for RocksDB's write-ahead log (WAL) files (rocksdb: db/log_format.h), used to find
//! gaps.

use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

/// A file consists of blocks of this size, and no fragment crosses a block boundary.
const BLOCK_BYTES: usize = 32 << 10;
/// Checksum u32, length u16, type u8, little-endian.
const HEADER_BYTES: usize = 4 + 2 + 1;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// Sequence number u64 and count u32 begin every record.
const RECORD_HEAD_BYTES: usize = 8 + 4;
/// The previous file's number u64, its size u64, and the sequence number of its last record u64.
const PREDECESSOR_BYTES: usize = 3 * 8;

/// One parsed WAL file.
#[derive(Debug)]
pub(super) struct LogFile {
    pub(super) path: PathBuf,
    pub(super) bytes: Vec<u8>,
    /// The offset at which the last intact record ends.
    pub(super) intact_end: usize,
    /// The sequence number that follows the last intact record, if the file reveals it.
    pub(super) next_sequence: Option<u64>,
    /// The offset of the first byte that can't be parsed.
    parsed_end: usize,
    first_sequence: Option<u64>,
    /// What the next file must record about this one.
    description: Predecessor,
    /// What this file records about the previous one.
    predecessor: Option<Predecessor>,
}

/// The description of a WAL file that its successor starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Predecessor {
    number: u64,
    size: u64,
    /// The sequence number of the last record; 0 if there is none.
    last_record: u64,
}

/// Which part of a record a fragment is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Whole,
    First,
    Middle,
    Last,
    /// RocksDB's own metadata, not part of a write.
    Metadata,
    /// The description of the previous file.
    Predecessor,
}

/// A fragment with a valid checksum.
struct Fragment<'a> {
    part: Part,
    payload: &'a [u8],
    end: usize,
}

/// The files of the log in `directory`, oldest first.
pub(super) fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for file in fs::read_dir(directory)? {
        let path = file?.path();
        files.extend(number(&path).map(|number| (number, path)));
    }
    files.sort();
    Ok(files.into_iter().map(|(_, path)| path).collect())
}

fn number(path: &Path) -> Option<u64> {
    let is_log = path.extension().is_some_and(|extension| extension == "log");
    is_log.then(|| path.file_stem()?.to_str()?.parse().ok()).flatten()
}

/// Whether the file is not empty but lacks the description of its predecessor. RocksDB then can't
/// detect that the previous file has lost its tail.
pub(super) fn lacks_predecessor(path: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    let description_bytes = u64::try_from(HEADER_BYTES + PREDECESSOR_BYTES).expect("small");
    fs::File::open(path)?.take(description_bytes).read_to_end(&mut start)?;
    let has_description = fragment(&start, 0).is_some_and(|found| found.part == Part::Predecessor);
    Ok(!start.is_empty() && !has_description)
}

impl LogFile {
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let bytes = fs::read(path)?;
        let size = u64::try_from(bytes.len()).expect("a usize fits 64 bits");
        let number = number(path).ok_or_else(|| io::Error::other("not a file of the log"))?;
        let mut file = Self {
            path: path.to_owned(),
            intact_end: 0,
            next_sequence: None,
            parsed_end: 0,
            first_sequence: None,
            description: Predecessor { number, size, last_record: 0 },
            predecessor: None,
            bytes: Vec::new(),
        };
        let mut open_record = None;
        while let Some(found) = fragment(&bytes, file.parsed_end) {
            if matches!(found.part, Part::Whole | Part::First) {
                file.intact_end = file.parsed_end;
                open_record = sequences(found.payload);
            }
            file.parsed_end = next_offset(found.end);
            if found.part == Part::Predecessor {
                file.predecessor = Predecessor::decode(found.payload);
            }
            if matches!(found.part, Part::Middle | Part::First) {
                continue;
            }
            file.intact_end = file.parsed_end;
            if let Some((first, next)) = open_record.take() {
                file.first_sequence.get_or_insert(first);
                file.description.last_record = first;
                file.next_sequence = Some(next);
            }
        }
        // If the first fragment of an incomplete record is intact, it has the sequence number.
        file.next_sequence = open_record.map(|(first, _)| first).or(file.next_sequence);
        let after_earlier = file.predecessor.map(|earlier| earlier.last_record + 1);
        file.next_sequence = file.next_sequence.or(after_earlier);
        file.bytes = bytes;
        Ok(file)
    }

    /// Whether nothing is missing between `earlier`, the file before this one, and this one.
    pub(super) fn follows(&self, earlier: &Self) -> bool {
        match (self.predecessor, self.first_sequence, earlier.next_sequence) {
            (Some(predecessor), ..) => predecessor == earlier.description,
            (None, Some(first), Some(next)) => first == next,
            (None, ..) => true,
        }
    }

    /// Whether the only defect is one torn record at the end: only fragments of a single record
    /// follow, and each unreadable part contains a sector of zeros.
    pub(super) fn is_torn(&self) -> bool {
        self.parsed_end < self.bytes.len() && is_torn(&self.bytes, self.parsed_end)
    }

    /// Whether the file is intact, or merely truncated within a fragment, which RocksDB tolerates.
    pub(super) fn reads_to_its_end(&self) -> bool {
        let Some(header) = self.bytes.get(self.parsed_end..self.parsed_end + HEADER_BYTES) else {
            return true;
        };
        let end = self.parsed_end + HEADER_BYTES + length(header);
        end <= block_end(self.parsed_end) && end > self.bytes.len()
    }
}

impl Predecessor {
    fn decode(payload: &[u8]) -> Option<Self> {
        let number = |at: usize| {
            let bytes = payload.get(at..at + 8)?;
            Some(u64::from_le_bytes(bytes.try_into().ok()?))
        };
        Some(Self { number: number(0)?, size: number(8)?, last_record: number(16)? })
    }
}

fn length(header: &[u8]) -> usize {
    usize::from(u16::from_le_bytes([header[4], header[5]]))
}

/// The fragment at `at`, if its checksum holds.
fn fragment(log: &[u8], at: usize) -> Option<Fragment<'_>> {
    let header = log.get(at..at + HEADER_BYTES)?;
    let part = match header[6] {
        1 => Part::Whole,
        2 => Part::First,
        3 => Part::Middle,
        4 => Part::Last,
        9 | 10 => Part::Metadata,
        130 => Part::Predecessor,
        _ => return None,
    };
    let start = at + HEADER_BYTES;
    let end = start + length(header);
    if end > block_end(at) {
        return None;
    }
    let payload = log.get(start..end)?;
    let stored = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    // The checksum covers type and payload, and is masked (rocksdb: util/crc32c.h).
    let crc = crc32c::crc32c(&log[start - 1..end]);
    let masked = crc.rotate_right(15).wrapping_add(0xa282_ead8);
    (stored == masked).then_some(Fragment { part, payload, end })
}

fn block_end(at: usize) -> usize {
    (at / BLOCK_BYTES + 1) * BLOCK_BYTES
}

/// The offset of the fragment after `end`. A block's remainder is padding if no header fits.
fn next_offset(end: usize) -> usize {
    if block_end(end) - end < HEADER_BYTES { block_end(end) } else { end }
}

/// The first sequence number of a record, and the one after its last.
fn sequences(payload: &[u8]) -> Option<(u64, u64)> {
    let head = payload.get(..RECORD_HEAD_BYTES)?;
    let first = u64::from_le_bytes(head[..8].try_into().ok()?);
    let count = u32::from_le_bytes(head[8..].try_into().ok()?);
    Some((first, first.checked_add(u64::from(count))?))
}

fn is_torn(log: &[u8], parsed_end: usize) -> bool {
    let mut at = parsed_end;
    let mut ended = false;
    while at < log.len() {
        if let Some(found) = fragment(log, at) {
            if ended || !matches!(found.part, Part::Middle | Part::Last) {
                return false;
            }
            ended = found.part == Part::Last;
            at = next_offset(found.end);
            continue;
        }
        // The header with the next fragment's offset may be lost, so try every offset.
        let end = block_end(at).min(log.len());
        let resumes = (at + 1..end).find(|&offset| fragment(log, offset).is_some());
        let unread = at..resumes.unwrap_or(end);
        if ended || !has_zero_sector(log, &unread) {
            return false;
        }
        at = unread.end;
    }
    true
}

/// Whether some sector, as far as it lies in `part`, is all zeros.
fn has_zero_sector(log: &[u8], part: &std::ops::Range<usize>) -> bool {
    let mut start = part.start;
    while start < part.end {
        let end = ((start / SECTOR_BYTES + 1) * SECTOR_BYTES).min(part.end);
        if log[start..end].iter().all(|byte| *byte == 0) {
            return true;
        }
        start = end;
    }
    false
}
