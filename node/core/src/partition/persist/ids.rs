//! Event ids in a partition's rows and checkpoints.
//!
//! A stored checkpoint only records which id rows belong to it. The rows are added when a new
//! replica needs them, so that hundreds of checkpoints don't hold each id hundreds of times.

use std::ops::Range;

use bytes::Bytes;

use super::{CHECKPOINT_BYTES_MAX, invalid};
use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::IDS_MAX;
use crate::partition::PartitionState;
use crate::partition::ids::{ID_ROWS_BYTES_MAX, IdRow, IdWindow};

/// Wraps a checkpoint of an earlier version together with the id rows.
const CHECKPOINT_VERSION: u8 = 3;

impl PartitionState {
    /// The offsets whose ids belong to this state and are still to be restored.
    #[must_use]
    pub fn ids_missing(&self) -> Range<u64> {
        self.ids.as_ref().map_or(0..0, |ids| ids.end()..self.next_offset)
    }

    /// Restores the rows of all [missing](Self::ids_missing) ids, which must be in order.
    pub fn restore_ids(&mut self, rows: &[Bytes]) -> Result<(), DecodeError> {
        for row in rows {
            let row = IdRow::decode(row.clone())?;
            if !self.ids.as_mut().is_some_and(|ids| ids.restore(row)) {
                return Err(invalid("rows of event ids don't follow each other"));
            }
        }
        let Range { start, end } = self.ids_missing();
        if start == end { Ok(()) } else { Err(invalid("the event ids don't end with the log")) }
    }

    /// The rows of all remembered ids, in order.
    pub fn id_rows(&self) -> impl Iterator<Item = &IdRow> {
        self.ids.iter().flat_map(IdWindow::rows)
    }
}

/// Combines a checkpoint with the id rows at its position. Returns it unchanged if there are none.
#[must_use]
pub fn checkpoint_with_ids(checkpoint: Bytes, rows: &[Bytes]) -> Bytes {
    if rows.is_empty() {
        return checkpoint;
    }
    let mut writer = Writer::default();
    writer.u8(CHECKPOINT_VERSION);
    writer.bytes(&checkpoint);
    writer.list(rows, IDS_MAX, |writer, row| writer.bytes(row));
    writer.finish_with_checksum()
}

/// Takes apart what [`checkpoint_with_ids`] made.
pub(super) fn split(bytes: Bytes) -> Result<(Bytes, Option<Vec<Bytes>>), DecodeError> {
    if bytes.first() != Some(&CHECKPOINT_VERSION) {
        return Ok((bytes, None));
    }
    let mut reader = Reader::with_checksum("checkpoint", CHECKPOINT_VERSION, bytes)?;
    let checkpoint = reader.bytes(CHECKPOINT_BYTES_MAX)?;
    let rows = reader.list(IDS_MAX, 4, |reader| reader.bytes(ID_ROWS_BYTES_MAX))?;
    reader.finish().map(|()| (checkpoint, Some(rows)))
}
