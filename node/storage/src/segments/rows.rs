//! The segment log's own rows: value pointers, the replay position, and which buckets of entries
//! each segment holds. docs/formats/segment.md has the bytes.
//!
//! That page calls a pointer a "place", a [`LogPosition`] a "mark" and the sync marker the "note".
//!
//! None of these rows is in a frame. Each is derived from frames or from other rows, and the row
//! store flushes atomically, so they are always consistent.

use bytes::{Buf as _, Bytes};

use super::Segment;
use crate::error::ADVICE_STORE;
use crate::{Engine, KeyRange, Space, StorageError, WriteBatch, keys, sealed};

const VERSION: u8 = 1;

const REPLAY_POSITION: u8 = 1;
const REF_BY_SEGMENT: u8 = 2;
const REF_BY_BUCKET: u8 = 3;
const DELETION: u8 = 4;

/// Starts every pointer. No stored entry matches it: its fifth byte is its version, 1.
const POINTER_TAG: &[u8] = b"place";
pub(super) const POINTER_BYTES: usize = POINTER_TAG.len() + 8 + 8 + 4 + 4;

/// The key under which the sync marker is sealed.
const MARKER_KEY: &[u8] = b"synced";

/// The length of a log entry's key.
const KEY_BYTES: usize = 12;
/// The bits of an index that differ within a bucket.
const WITHIN_BUCKET: u8 = 0x3f;

/// The location of an entry in a segment. It is stored in the entry's row instead of the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ValuePointer {
    pub(super) segment: Segment,
    pub(super) position: u64,
    pub(super) bytes: u32,
    pub(super) checksum: u32,
}

/// A position in the log: the end of frame number `frame`, or the start of the next segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LogPosition {
    pub(super) store: u64,
    pub(super) segment: Segment,
    pub(super) position: u64,
    pub(super) frame: u64,
}

/// 64 consecutive entries of one group, identified by the key of the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bucket([u8; KEY_BYTES]);

/// Records that a segment holds entries of a bucket. It is stored as two rows: one keyed by
/// segment, with the count of live bytes, and one keyed by bucket, for deletions to look up.
///
/// Invariant: every [`ValuePointer`] has a `BucketRef` for its bucket and segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BucketRef {
    pub(super) segment: Segment,
    pub(super) bucket: Bucket,
}

impl ValuePointer {
    /// Parses a row of [`Space::Log`] as a pointer; `None` if the row is the entry itself.
    pub(super) fn in_row(key: &[u8], row: &[u8]) -> Option<Self> {
        let fits = key.len() == KEY_BYTES && row.len() == POINTER_BYTES;
        let mut rest = row.strip_prefix(POINTER_TAG).filter(|_| fits)?;
        let segment = Segment(rest.get_u64());
        let position = rest.get_u64();
        Some(Self { segment, position, bytes: rest.get_u32(), checksum: rest.get_u32() })
    }

    pub(super) fn to_row(self) -> Bytes {
        let segment = self.segment.0.to_be_bytes();
        let position = self.position.to_be_bytes();
        let bytes = self.bytes.to_be_bytes();
        let checksum = self.checksum.to_be_bytes();
        [POINTER_TAG, &segment, &position, &bytes, &checksum].concat().into()
    }

    pub(super) fn end(self) -> u64 {
        self.position.saturating_add(u64::from(self.bytes))
    }

    pub(super) fn checksum_of(key: &[u8], value: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(key), value)
    }
}

impl LogPosition {
    /// Reads the position up to which `rows` reflects the log; `None` in a store without segments.
    pub(super) fn of_rows(rows: &dyn Engine) -> Result<Option<Self>, StorageError> {
        let key = key(REPLAY_POSITION, &[]);
        let Some(row) = rows.get(Space::State, &key)? else { return Ok(None) };
        let what = "the row that says where to replay the segments can't be read".to_owned();
        Self::open(&key, row).map(Some).ok_or(StorageError::Damaged { what, advice: ADVICE_STORE })
    }

    pub(super) fn put(self, batch: &mut WriteBatch) {
        let key = key(REPLAY_POSITION, &[]);
        batch.put(Space::State, key.clone(), self.seal(&key));
    }

    pub(super) fn of_marker(marker: Bytes) -> Option<Self> {
        Self::open(MARKER_KEY, marker)
    }

    pub(super) fn to_marker(self) -> Bytes {
        self.seal(MARKER_KEY)
    }

    fn seal(self, key: &[u8]) -> Bytes {
        let fields = [self.store, self.segment.0, self.position, self.frame];
        sealed::seal(key, VERSION, fields.map(u64::to_be_bytes).as_flattened())
    }

    fn open(key: &[u8], row: Bytes) -> Option<Self> {
        let mut body = sealed::open(key, row).ok().filter(|opened| opened.version == VERSION)?.body;
        let mut next = || body.try_get_u64().ok();
        Some(Self { store: next()?, segment: Segment(next()?), position: next()?, frame: next()? })
    }
}

impl Bucket {
    /// The bucket of an entry's key. Any other key maps to the bucket where it would be sorted.
    pub(super) fn of(key: &[u8]) -> Self {
        let mut first: [u8; KEY_BYTES] =
            std::array::from_fn(|at| key.get(at).copied().unwrap_or(0));
        first[KEY_BYTES - 1] &= !WITHIN_BUCKET;
        Self(first)
    }

    pub(super) fn entries(self) -> KeyRange {
        let mut last = self.0;
        last[KEY_BYTES - 1] |= WITHIN_BUCKET;
        KeyRange { start: Bytes::copy_from_slice(&self.0), end: keys::after(&last) }
    }
}

impl BucketRef {
    /// The key range of the references from `segment`.
    pub(super) fn all_in(segment: Segment) -> KeyRange {
        let first = |segment: Segment| key(REF_BY_SEGMENT, &[&segment.0.to_be_bytes()]);
        KeyRange { start: first(segment), end: first(segment.next()) }
    }

    /// The key range of the references whose buckets may overlap `range`.
    pub(super) fn all_of(range: &KeyRange) -> KeyRange {
        let start = Self { segment: Segment(0), bucket: Bucket::of(&range.start) };
        let end = Self { segment: Segment(u64::MAX), bucket: Bucket::of(&range.end) };
        KeyRange { start: start.by_bucket(), end: end.by_bucket() }
    }

    /// Parses the key of either of the two rows.
    pub(super) fn of_key(key: &[u8]) -> Option<Self> {
        let (segment, bucket) = match key {
            [_, REF_BY_SEGMENT, rest @ ..] => rest.split_first_chunk()?,
            [_, REF_BY_BUCKET, rest @ ..] => {
                rest.split_last_chunk().map(|(first, last)| (last, first))?
            }
            _ => return None,
        };
        let bucket = Bucket(bucket.try_into().ok()?);
        Some(Self { segment: Segment(u64::from_be_bytes(*segment)), bucket })
    }

    /// Parses the live bytes in the row by segment; `None` if they must be recounted.
    pub(super) fn counted(row: &[u8]) -> Option<u64> {
        row.try_into().ok().map(u64::from_be_bytes)
    }

    pub(super) fn add(self, batch: &mut WriteBatch) {
        batch.put(Space::State, self.by_bucket(), Bytes::new());
        self.invalidate_count(batch);
    }

    pub(super) fn invalidate_count(self, batch: &mut WriteBatch) {
        batch.put(Space::State, self.by_segment(), Bytes::new());
    }

    /// Stores the live bytes, or deletes the reference if there are none.
    pub(super) fn set_count(self, batch: &mut WriteBatch, bytes: u64) {
        if bytes == 0 {
            batch.delete(Space::State, self.by_segment());
            batch.delete(Space::State, self.by_bucket());
        } else {
            batch.put(Space::State, self.by_segment(), bytes.to_be_bytes().to_vec().into());
        }
    }

    fn by_segment(self) -> Bytes {
        key(REF_BY_SEGMENT, &[&self.segment.0.to_be_bytes(), &self.bucket.0])
    }

    fn by_bucket(self) -> Bytes {
        key(REF_BY_BUCKET, &[&self.bucket.0, &self.segment.0.to_be_bytes()])
    }
}

/// A deletion of entries whose [`BucketRef`] counts have not been invalidated yet.
pub(super) struct PendingDeletion {
    pub(super) key: Bytes,
    /// The affected references. Invariant: the start and the end have the same length.
    pub(super) bucket_refs: KeyRange,
}

impl PendingDeletion {
    /// The deletion of `entries` by change number `change` of frame number `frame`.
    pub(super) fn new(frame: u64, change: u32, entries: &KeyRange) -> Self {
        let key = key(DELETION, &[&frame.to_be_bytes(), &change.to_be_bytes()]);
        Self { key, bucket_refs: BucketRef::all_of(entries) }
    }

    pub(super) fn all() -> KeyRange {
        KeyRange { start: key(DELETION, &[]), end: key(DELETION + 1, &[]) }
    }

    pub(super) fn of_row(key: Bytes, mut row: Bytes) -> Self {
        Self { key, bucket_refs: KeyRange { start: row.split_to(row.len() / 2), end: row } }
    }

    pub(super) fn put(self, batch: &mut WriteBatch) {
        batch.put(
            Space::State,
            self.key,
            [self.bucket_refs.start, self.bucket_refs.end].concat().into(),
        );
    }
}

fn key(kind: u8, parts: &[&[u8]]) -> Bytes {
    [&[keys::SEGMENT_ROWS, kind][..], &parts.concat()].concat().into()
}
