//! Verifies the checksums of a blob file without RocksDB, because a compaction that meets a damaged
//! value makes RocksDB reject every later write.
//!
//! The format is in RocksDB's `db/blob/blob_log_format.h`: a 30-byte header, records, and a 32-byte
//! footer. Each record has a 32-byte header (key length, value length, expiration, a checksum of
//! these three, and a checksum of key and value), followed by the key and the value.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read};
use std::path::Path;

const HEADER_BYTES: usize = 30;
const FOOTER_BYTES: usize = 32;
const RECORD_BYTES: usize = 32;
const MAGIC: [u8; 4] = 2_395_959_u32.to_le_bytes();

const BUFFER_BYTES: usize = 1 << 20;

/// Whether every record is intact. Also `false` if the file can't be parsed, or if
/// `should_continue` returns `false`.
pub(super) fn is_intact(path: &Path, should_continue: impl Fn() -> bool) -> io::Result<bool> {
    let file = File::open(path)?;
    let bytes = usize::try_from(file.metadata()?.len()).ok();
    let Some(end) = bytes.and_then(|bytes| bytes.checked_sub(FOOTER_BYTES)) else {
        return Ok(false);
    };
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
    match verify(&mut file, end, should_continue) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
        verified => verified,
    }
}

fn verify(
    file: &mut impl Read,
    end: usize,
    should_continue: impl Fn() -> bool,
) -> io::Result<bool> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact(&mut header)?;
    if !header.starts_with(&MAGIC) {
        return Ok(false);
    }
    let mut at = HEADER_BYTES;
    let mut body = Vec::new();
    while at < end {
        let mut record = [0; RECORD_BYTES];
        file.read_exact(&mut record)?;
        let (lengths, sums) = record.split_at(24);
        let (of_lengths, of_body) = sums.split_at(4);
        let bytes = body_bytes(lengths).filter(|bytes| *bytes <= end - at);
        let Some(bytes) = bytes.filter(|_| should_continue() && checksum(lengths) == of_lengths)
        else {
            return Ok(false);
        };
        body.resize(bytes, 0);
        file.read_exact(&mut body)?;
        if checksum(&body) != of_body {
            return Ok(false);
        }
        at += RECORD_BYTES + bytes;
    }
    // The footer starts with the same magic number as the header.
    let mut footer = [0; MAGIC.len()];
    file.read_exact(&mut footer)?;
    Ok(at == end && footer == MAGIC)
}

/// Bytes of a record's key and value together.
fn body_bytes(lengths: &[u8]) -> Option<usize> {
    let (key, rest) = lengths.split_first_chunk()?;
    let value = rest.first_chunk()?;
    let bytes = u64::from_le_bytes(*key).checked_add(u64::from_le_bytes(*value))?;
    usize::try_from(bytes).ok()
}

/// CRC-32C, masked as in RocksDB's `util/crc32c.h`.
fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c(bytes).rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::tests::{GROUP, append, directory, files, flip_bit, opened};
    use super::*;
    use crate::{Durability, Space};

    #[test]
    fn each_damaged_byte_of_a_value_and_each_missing_one_is_noticed() {
        let directory = directory();
        let engine = opened(directory.path());
        (1..=20).for_each(|index| append(&engine, GROUP, index, 1000, Durability::Synced));
        engine.store.db.flush_cf(engine.store.family(Space::Log)).expect("the disk is sound");
        drop(engine);
        let file = files(directory.path(), "blob").pop().expect("the values are in it");
        let is_intact = || is_intact(&file, || true).expect("readable");
        assert!(is_intact());
        for part in 1..=19 {
            flip_bit(&file, part, 20);
            assert!(!is_intact(), "{part}/20");
            flip_bit(&file, part, 20);
        }
        assert!(is_intact());
        let whole = fs::read(&file).expect("readable");
        for len in [0, 31, 62, 63, 500, whole.len() - 1] {
            fs::write(&file, &whole[..len]).expect("writable");
            assert!(!is_intact(), "{len} bytes of {}", whole.len());
        }
    }
}
