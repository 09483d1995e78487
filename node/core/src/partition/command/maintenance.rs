//! The commands of a partition that append no records.

use bytes::Bytes;

use super::{KIND_ADVANCE_START, KIND_INDEX_KEYS, KIND_TRIM, VERSION};
use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::{KEYED_RECORDS_MAX, OFFSET_MAX};
use crate::partition::keys::KeyHash;
use crate::time::EntryTime;

/// Moves the log start to a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AdvanceStart {
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
    /// The Raft index of the checkpoint. An index that is not a checkpoint above the log start,
    /// such as 0, moves nothing, but the entry's time may still trigger a new checkpoint.
    pub checkpoint_index: u64,
}

/// Deletes all records before an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trim {
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
    /// The new first readable offset. Ignored if it is not above the log start, or is beyond the
    /// end.
    pub before: u64,
}

/// The keys of the next records that the key index lacks. Known since
/// [`KEYS_ON_DISK`](crate::features::FeatureLevel::KEYS_ON_DISK).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexKeys {
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
    /// The command is ignored unless the index ends here.
    pub keys_end: u64,
    /// The offset of the first record: `keys_end`, or the log start if that is later.
    pub base_offset: u64,
    /// The key of each record; at most [`KEYED_RECORDS_MAX`].
    pub keys: Vec<Option<KeyHash>>,
}

impl AdvanceStart {
    /// The payload of the Raft entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(18);
        writer.u8(VERSION);
        writer.u8(KIND_ADVANCE_START);
        writer.u64(self.time.0);
        writer.u64(self.checkpoint_index);
        writer.finish()
    }

    pub(super) fn read(reader: &mut Reader) -> Result<AdvanceStart, DecodeError> {
        Ok(AdvanceStart { time: EntryTime(reader.u64()?), checkpoint_index: reader.u64()? })
    }
}

impl Trim {
    /// The payload of the Raft entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(18);
        writer.u8(VERSION);
        writer.u8(KIND_TRIM);
        writer.u64(self.time.0);
        writer.u64(self.before);
        writer.finish()
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Trim, DecodeError> {
        Ok(Trim { time: EntryTime(reader.u64()?), before: reader.u64()? })
    }
}

impl IndexKeys {
    /// The payload of the Raft entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(30 + self.keys.len() * KeyHash::BYTES);
        writer.u8(VERSION);
        writer.u8(KIND_INDEX_KEYS);
        writer.u64(self.time.0);
        writer.u64(self.keys_end);
        writer.u64(self.base_offset);
        writer
            .list(&self.keys, KEYED_RECORDS_MAX, |writer, key| KeyHash::write_option(*key, writer));
        writer.finish()
    }

    /// The offset after the last record.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.base_offset + u64::try_from(self.keys.len()).expect("a usize fits 64 bits")
    }

    pub(super) fn read(reader: &mut Reader) -> Result<IndexKeys, DecodeError> {
        let command = IndexKeys {
            time: EntryTime(reader.u64()?),
            keys_end: reader.u64()?,
            base_offset: reader.u64()?,
            keys: reader.list(KEYED_RECORDS_MAX, KeyHash::BYTES, KeyHash::read_option)?,
        };
        if (command.keys_end..=OFFSET_MAX).contains(&command.base_offset) {
            Ok(command)
        } else {
            Err(reader.invalid("an offset is out of range"))
        }
    }
}
