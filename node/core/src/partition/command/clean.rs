//! The commands by which a partition's leader moves records into blocks, and removes some.

use bytes::Bytes;
use quipu_proof::Frontier;

use super::{KIND_CLEAN, VERSION};
use crate::blocks::{Block, read_frontier, write_frontier};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::TopicId;
use crate::limits::ERASURES_OPEN_MAX;
use crate::partition::{KeyDigest, PassResult};
use crate::time::EntryTime;

const STEP_CHECKPOINT: u8 = 1;
const STEP_ERASE: u8 = 2;
const STEP_REPLACE: u8 = 3;
const STEP_DROP: u8 = 4;
const STEP_FINISH: u8 = 5;

/// Known since [`BLOCKS`](crate::features::FeatureLevel::BLOCKS).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clean {
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
    /// Of the blocks that the leader has read. If they have changed since, only `Checkpoint` and
    /// `Erase` take effect.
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
        }
        writer.finish()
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
            step => return Err(reader.unknown_kind(step)),
        };
        Ok(Clean { time, generation, step })
    }
}
