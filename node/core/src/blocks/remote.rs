//! Remote segments: consecutive blocks in one object of the object store
//! (docs/adr/0020-object-store.md). The layouts are in docs/formats/backup.md.
//!
//! An object has the data of its blocks, and then their indexes. So one request gets all indexes,
//! and a checksum leads from the replicated description to each block's data.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use super::{Block, BlockIndex, Stamp, hash};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{ClusterId, GroupId};
use crate::limits::{ENTRY_BYTES_MAX, OFFSET_MAX};

/// Follows the version of a block's index, whose place a remote segment takes.
const VERSION: u8 = 2;

/// Names a remote segment's object. No name is written twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    pub cluster: ClusterId,
    pub group: GroupId,
    /// Of the blocks that it was built from. No command can add it to a later generation.
    pub generation: u64,
    pub random: u64,
}

/// What each replica knows of a remote segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteSegment {
    pub name: SegmentName,
    /// Never empty.
    pub offsets: Range<u64>,
    /// The size of the blocks' data, after which their indexes begin.
    pub data_bytes: u64,
    pub index_bytes: u64,
    /// XXH3-128 of the indexes.
    pub index_hash: [u8; 16],
    pub has_pointers: bool,
    /// Of the first and the last record; `None` if it has none.
    pub stamps: Option<(Stamp, Stamp)>,
}

/// The encoded indexes of a remote segment's blocks.
#[derive(Debug)]
pub struct SegmentIndex {
    /// For each block: the end of its offsets, the end of its data, and its index.
    blocks: Vec<(u64, u64, Bytes)>,
}

/// What covers a range of a partition's sealed offsets. `T` is a block, or only its index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placed<T> {
    Local(T),
    Remote(RemoteSegment),
}

impl RemoteSegment {
    /// Also returns the parts of the object; `None` without blocks. The blocks must be consecutive.
    #[must_use]
    pub fn build(name: SegmentName, blocks: &[Block]) -> Option<(RemoteSegment, Vec<Bytes>)> {
        let offsets = blocks.first()?.index.offsets.start..blocks.last()?.index.offsets.end;
        let (mut writer, mut end) = (Writer::default(), offsets.start);
        for Block { index, .. } in blocks {
            assert_eq!(std::mem::replace(&mut end, index.offsets.end), index.offsets.start);
            writer.varint(index.offsets.end);
            writer.varint(index.bytes());
            writer.bytes(&index.encode());
        }
        let indexes = writer.finish();
        let stamps = || blocks.iter().flat_map(|it| &it.index.records).map(|it| it.stamp);
        let segment = RemoteSegment {
            name,
            offsets,
            data_bytes: blocks.iter().map(|block| block.index.bytes()).sum(),
            index_bytes: u64::try_from(indexes.len()).expect("a usize fits 64 bits"),
            index_hash: hash(&indexes),
            has_pointers: blocks.iter().all(|block| block.index.has_pointers),
            stamps: stamps().next().zip(stamps().next_back()),
        };
        Some((segment, blocks.iter().map(|block| block.data.clone()).chain([indexes]).collect()))
    }

    /// Where the object has the indexes.
    #[must_use]
    pub fn index_range(&self) -> Range<u64> {
        self.data_bytes..self.data_bytes.saturating_add(self.index_bytes)
    }

    /// Checks and splits the bytes at [`index_range`](Self::index_range).
    pub fn read_index(&self, bytes: Bytes) -> Result<SegmentIndex, DecodeError> {
        let is_intact = hash(&bytes) == self.index_hash;
        let mut reader = Reader::new("index of a remote segment", bytes);
        let (mut blocks, mut data_end) = (Vec::new(), 0_u64);
        while is_intact && reader.remaining() > 0 {
            let end = reader.varint()?;
            data_end = data_end.saturating_add(reader.varint()?);
            blocks.push((end, data_end, reader.bytes(ENTRY_BYTES_MAX)?));
        }
        if blocks.last().map(|last| (last.0, last.1)) != Some((self.offsets.end, self.data_bytes)) {
            return Err(reader.invalid("it is not what was uploaded"));
        }
        Ok(SegmentIndex { blocks })
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(160);
        writer.u8(VERSION);
        let SegmentName { cluster, group, generation, random } = self.name;
        cluster.write(&mut writer);
        group.write(&mut writer);
        let Range { start, end } = self.offsets;
        for number in [generation, random, start, end, self.data_bytes, self.index_bytes] {
            writer.u64(number);
        }
        writer.raw(&self.index_hash);
        writer.bool(self.has_pointers);
        writer.option(self.stamps, |writer, (first, last)| {
            for stamp in [first, last] {
                writer.u64(stamp.term);
                writer.u64(stamp.time_ms);
                writer.i64(stamp.timestamp_max);
            }
        });
        writer.finish()
    }

    /// Reads what [`RemoteSegment::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<RemoteSegment, DecodeError> {
        let mut reader = Reader::new("remote segment", bytes);
        reader.version(VERSION)?;
        let stamp = |reader: &mut Reader| -> Result<Stamp, DecodeError> {
            Ok(Stamp { term: reader.u64()?, time_ms: reader.u64()?, timestamp_max: reader.i64()? })
        };
        let segment = RemoteSegment {
            name: SegmentName {
                cluster: ClusterId::read(&mut reader)?,
                group: GroupId::read(&mut reader)?,
                generation: reader.u64()?,
                random: reader.u64()?,
            },
            offsets: reader.u64()?..reader.u64()?,
            data_bytes: reader.u64()?,
            index_bytes: reader.u64()?,
            index_hash: reader.array()?,
            has_pointers: reader.bool()?,
            stamps: reader.option(|reader| Ok((stamp(reader)?, stamp(reader)?)))?,
        };
        if segment.offsets.is_empty() || segment.offsets.end.max(segment.data_bytes) > OFFSET_MAX {
            return Err(reader.invalid("an offset or a size is out of range"));
        }
        reader.finish().map(|()| segment)
    }
}

impl SegmentIndex {
    /// At least 1.
    #[must_use]
    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// The number of the block that covers `offset`, or of the last one.
    #[must_use]
    pub fn number_at(&self, offset: u64) -> usize {
        self.blocks.partition_point(|block| block.0 <= offset).min(self.blocks.len() - 1)
    }

    /// Where the object has a block's data.
    #[must_use]
    pub fn data_range(&self, number: usize) -> Range<u64> {
        number.checked_sub(1).map_or(0, |before| self.blocks[before].1)..self.blocks[number].1
    }

    pub fn block_index(&self, number: usize) -> Result<BlockIndex, DecodeError> {
        BlockIndex::decode(self.blocks[number].2.clone())
    }
}

impl Placed<BlockIndex> {
    /// Reads the encoding of either.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        match bytes.first() {
            Some(&VERSION) => RemoteSegment::decode(bytes).map(Self::Remote),
            _ => BlockIndex::decode(bytes).map(Self::Local),
        }
    }

    #[must_use]
    pub fn offsets(&self) -> Range<u64> {
        match self {
            Self::Local(BlockIndex { offsets, .. })
            | Self::Remote(RemoteSegment { offsets, .. }) => offsets.clone(),
        }
    }

    /// The size by which it counts in its partition.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Local(index) => index.bytes(),
            Self::Remote(segment) => segment.data_bytes,
        }
    }

    /// `None` if it has no record.
    #[must_use]
    pub fn stamp_last(&self) -> Option<Stamp> {
        match self {
            Self::Local(index) => index.records.last().map(|record| record.stamp),
            Self::Remote(segment) => segment.stamps.map(|(_, last)| last),
        }
    }
}

impl Placed<Block> {
    /// As a snapshot has it.
    pub fn write(&self, writer: &mut Writer) {
        match self {
            Self::Local(block) => block.write(writer),
            Self::Remote(segment) => writer.bytes(&segment.encode()),
        }
    }

    /// Reads what [`Placed::write`] wrote.
    pub fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        match Placed::decode(reader.bytes(ENTRY_BYTES_MAX)?)? {
            Placed::Local(index) => Block::read_data(index, reader).map(Self::Local),
            Placed::Remote(segment) => Ok(Self::Remote(segment)),
        }
    }

    /// The end of its offsets, and the size by which it counts in its partition.
    #[must_use]
    pub fn extent(&self) -> (u64, u64) {
        match self {
            Self::Local(block) => (block.index.offsets.end, block.index.bytes()),
            Self::Remote(segment) => (segment.offsets.end, segment.data_bytes),
        }
    }
}

/// The object's name in the store.
impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, group, generation, random } = self;
        write!(f, "{}/segments/{}/{generation}-{random:016x}", cluster.0, group.0)
    }
}
