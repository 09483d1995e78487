//! The pages in which a new replica receives the keys and event ids of a checkpoint.
//!
//! The layout is in `docs/formats/checkpoints.md`.

use bytes::Bytes;

use super::{IdRow, KeyTable};
use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::{ENTRY_BYTES_MAX, PAGE_ROWS_MAX};

const VERSION: u8 = 1;

/// Some of a checkpoint's keys and ids. A key may be in several pages, with the same head.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotPage {
    pub from: PageCursor,
    pub next: PageCursor,
    pub keys: KeyTable,
    pub ids: Vec<IdRow>,
}

/// How far a transfer is. Every replica that has the checkpoint can continue from here.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PageCursor {
    pub position: PagePosition,
    /// The last entry that a sender had applied while it read heads. The heads that were left out
    /// as too new are in the undo rows up to this entry.
    pub index_last: u64,
    /// The keys and ids of all earlier pages.
    pub count: u64,
}

/// The next row of a transfer. The variants are in the order in which they are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PagePosition {
    Heads { hash: u128 },
    Undo { index: u64 },
    Ids { offset: u64 },
    End,
}

impl Default for PagePosition {
    fn default() -> PagePosition {
        PagePosition::Heads { hash: 0 }
    }
}

impl SnapshotPage {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION);
        self.from.write(&mut writer);
        self.next.write(&mut writer);
        writer.bytes(&self.keys.encode());
        writer.list(&self.ids, PAGE_ROWS_MAX, |writer, row| writer.bytes(&row.encode()));
        writer.finish_with_checksum()
    }

    /// Reads what [`SnapshotPage::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<SnapshotPage, DecodeError> {
        let mut reader = Reader::with_checksum("snapshot page", VERSION, bytes)?;
        let id_row = |reader: &mut Reader| IdRow::decode(reader.bytes(ENTRY_BYTES_MAX)?);
        let page = SnapshotPage {
            from: PageCursor::read(&mut reader)?,
            next: PageCursor::read(&mut reader)?,
            keys: KeyTable::decode(reader.bytes(ENTRY_BYTES_MAX)?)?,
            ids: reader.list(PAGE_ROWS_MAX, 4, id_row)?,
        };
        reader.finish().map(|()| page)
    }
}

impl PageCursor {
    #[must_use]
    pub fn encode(self) -> Bytes {
        let mut writer = Writer::default();
        self.write(&mut writer);
        writer.finish()
    }

    /// Reads what [`PageCursor::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<PageCursor, DecodeError> {
        let mut reader = Reader::new("page cursor", bytes);
        let cursor = PageCursor::read(&mut reader)?;
        reader.finish().map(|()| cursor)
    }

    fn write(self, writer: &mut Writer) {
        writer.u8(VERSION);
        match self.position {
            PagePosition::Heads { hash } => {
                writer.u8(1);
                writer.raw(&hash.to_be_bytes());
            }
            PagePosition::Undo { index } => {
                writer.u8(2);
                writer.u64(index);
            }
            PagePosition::Ids { offset } => {
                writer.u8(3);
                writer.u64(offset);
            }
            PagePosition::End => writer.u8(4),
        }
        writer.u64(self.index_last);
        writer.u64(self.count);
    }

    fn read(reader: &mut Reader) -> Result<PageCursor, DecodeError> {
        reader.version(VERSION)?;
        let position = match reader.u8()? {
            1 => PagePosition::Heads { hash: u128::from_be_bytes(reader.array()?) },
            2 => PagePosition::Undo { index: reader.u64()? },
            3 => PagePosition::Ids { offset: reader.u64()? },
            4 => PagePosition::End,
            kind => return Err(reader.unknown_kind(kind)),
        };
        Ok(PageCursor { position, index_last: reader.u64()?, count: reader.u64()? })
    }
}
