//! The commands by which a partition's leader moves records into blocks, and removes some.

use bytes::Bytes;
use quipu_proof::Frontier;

use super::{KIND_CLEAN, VERSION};
use crate::blocks::{Block, RemoteSegment, read_frontier, write_frontier};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::TopicId;
use crate::limits::{ENTRY_BYTES_MAX, ERASURES_OPEN_MAX};
use crate::partition::{KeyDigest, PassResult};
use crate::time::EntryTime;

const STEP_CHECKPOINT: u8 = 1;
const STEP_ERASE: u8 = 2;
const STEP_REPLACE: u8 = 3;
const STEP_DROP: u8 = 4;
const STEP_FINISH: u8 = 5;
const STEP_STORE: u8 = 6;
const STEP_RESTORE: u8 = 7;
const STEP_RESTORE_WITH_KEYS: u8 = 8;
const STEP_RECALL: u8 = 9;
const STEP_LOCALIZE: u8 = 10;

/// Known since [`BLOCKS`](crate::features::FeatureLevel::BLOCKS); `Store` and `Restore` since
/// [`OBJECT_STORE`](crate::features::FeatureLevel::OBJECT_STORE); `Recall`, `Localize` and
/// `keeps_keys` since [`BACKUP_RECORD`](crate::features::FeatureLevel::BACKUP_RECORD).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clean {
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
    /// Of the blocks that the leader has read. If they have changed since, only `Checkpoint`,
    /// `Erase` and `Restore` take effect.
    pub generation: u64,
    pub step: CleanStep,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CleanStep {
    /// Makes a checkpoint, up to which a pass can purge the log.
    Checkpoint,
    /// Hides the earlier records of keys. The erasures' ids ascend; known ones are ignored.
    Erase { topic: TopicId, keys: Vec<(u64, KeyDigest)> },
    /// Replaces the blocks that have these offsets, and seals those that are in none yet.
    Replace { block: Box<Block>, replaced_bytes: u64, frontier: Option<Frontier> },
    /// Deletes the blocks below `end`, and all records below it.
    Drop { end: u64, dropped_bytes: u64 },
    /// Ends a pass, and purges the log up to a checkpoint.
    Finish { checkpoint_index: u64, result: PassResult },
    /// Like `Replace`, with blocks that the object store has. After a copy, the log's entries may
    /// still be read instead.
    Store {
        segment: Box<RemoteSegment>,
        replaced_bytes: u64,
        frontier: Option<Frontier>,
        is_copy: bool,
    },
    /// Ends the entries that come from a backup of another topic: forgets that one's producers,
    /// and takes over its erasures.
    Restore {
        /// The producers that stand for idempotency keys stay.
        keeps_keys: bool,
    },
    /// Stores a block of a remote segment on the replicas. The segment stays until its last block.
    Recall { block: Box<Block> },
    /// Ends the use of the object store: the blocks below `end` are local and have that size, and
    /// the log has the records of the later ones, which are forgotten. With a size of 0, all blocks
    /// are forgotten, and so are the records below `end`.
    Localize { end: u64, bytes: u64 },
}

impl Clean {
    /// The payload of the Raft entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION);
        writer.u8(KIND_CLEAN);
        writer.u64(self.time.0);
        writer.u64(self.generation);
        match &self.step {
            CleanStep::Checkpoint => writer.u8(STEP_CHECKPOINT),
            CleanStep::Erase { topic, keys } => {
                writer.u8(STEP_ERASE);
                topic.write(&mut writer);
                writer.list(keys, ERASURES_OPEN_MAX, |writer, (id, key)| {
                    writer.u64(*id);
                    writer.raw(&key.0);
                });
            }
            CleanStep::Replace { block, replaced_bytes, frontier } => {
                writer.u8(STEP_REPLACE);
                writer.u64(*replaced_bytes);
                writer.option(frontier.as_ref(), write_frontier);
                block.write(&mut writer);
            }
            CleanStep::Drop { end, dropped_bytes } => {
                writer.u8(STEP_DROP);
                writer.u64(*end);
                writer.u64(*dropped_bytes);
            }
            CleanStep::Finish { checkpoint_index, result } => {
                writer.u8(STEP_FINISH);
                writer.u64(*checkpoint_index);
                result.write(&mut writer);
            }
            CleanStep::Store { segment, replaced_bytes, frontier, is_copy } => {
                writer.u8(STEP_STORE);
                writer.u64(*replaced_bytes);
                writer.option(frontier.as_ref(), write_frontier);
                writer.bool(*is_copy);
                writer.bytes(&segment.encode());
            }
            CleanStep::Restore { keeps_keys: false } => writer.u8(STEP_RESTORE),
            CleanStep::Restore { keeps_keys: true } => writer.u8(STEP_RESTORE_WITH_KEYS),
            CleanStep::Recall { block } => {
                writer.u8(STEP_RECALL);
                block.write(&mut writer);
            }
            CleanStep::Localize { end, bytes } => {
                writer.u8(STEP_LOCALIZE);
                writer.u64(*end);
                writer.u64(*bytes);
            }
        }
        writer.finish()
    }

    /// Whether a payload may add or remove remote segments, without decoding it.
    #[must_use]
    pub fn changes_segments(payload: &[u8]) -> bool {
        // The step follows the version, the kind, the time and the generation.
        payload.starts_with(&[VERSION, KIND_CLEAN])
            && matches!(payload.get(18), Some(&(STEP_STORE | STEP_DROP | STEP_LOCALIZE)))
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Clean, DecodeError> {
        let (time, generation) = (EntryTime(reader.u64()?), reader.u64()?);
        let step = match reader.u8()? {
            STEP_CHECKPOINT => CleanStep::Checkpoint,
            STEP_ERASE => CleanStep::Erase {
                topic: TopicId::read(reader)?,
                keys: reader.list(ERASURES_OPEN_MAX, 24, |reader| {
                    Ok((reader.u64()?, KeyDigest(reader.array()?)))
                })?,
            },
            STEP_REPLACE => CleanStep::Replace {
                replaced_bytes: reader.u64()?,
                frontier: reader.option(read_frontier)?,
                block: Box::new(Block::read(reader)?),
            },
            STEP_DROP => CleanStep::Drop { end: reader.u64()?, dropped_bytes: reader.u64()? },
            STEP_FINISH => CleanStep::Finish {
                checkpoint_index: reader.u64()?,
                result: PassResult::read(reader)?,
            },
            STEP_STORE => CleanStep::Store {
                replaced_bytes: reader.u64()?,
                frontier: reader.option(read_frontier)?,
                is_copy: reader.bool()?,
                segment: Box::new(RemoteSegment::decode(reader.bytes(ENTRY_BYTES_MAX)?)?),
            },
            STEP_RESTORE => CleanStep::Restore { keeps_keys: false },
            STEP_RESTORE_WITH_KEYS => CleanStep::Restore { keeps_keys: true },
            STEP_RECALL => CleanStep::Recall { block: Box::new(Block::read(reader)?) },
            STEP_LOCALIZE => CleanStep::Localize { end: reader.u64()?, bytes: reader.u64()? },
            step => return Err(reader.unknown_kind(step)),
        };
        Ok(Clean { time, generation, step })
    }
}
