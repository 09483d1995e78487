//! Gives a time to a table's command that has none of its own, from level
//! [`BACKUP_RECORD`](crate::features::FeatureLevel::BACKUP_RECORD) on. A restore cuts each log by
//! these times, so they must be the same on every replica and after every restart.

use bytes::Bytes;

use crate::codec::Writer;

/// Takes the place of the command's version, and is far from any.
const STAMPED: u8 = 0x80;

/// The payload of an entry that has the command and its leader's clock.
#[must_use]
pub fn stamped(command: &[u8], time_ms: u64) -> Bytes {
    let mut writer = Writer::with_capacity(command.len() + 9);
    writer.u8(STAMPED);
    writer.raw(&time_ms.to_be_bytes());
    writer.raw(command);
    writer.finish()
}

/// The time of a payload if it has one, and its command.
#[must_use]
pub fn split(payload: Bytes) -> (Option<u64>, Bytes) {
    match payload.split_first().and_then(|(first, rest)| Some((*first, rest.first_chunk()?))) {
        Some((STAMPED, time)) => (Some(u64::from_be_bytes(*time)), payload.slice(9..)),
        _ => (None, payload),
    }
}
