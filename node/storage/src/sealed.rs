//! The envelope of every value except log entries: a checksum, a version and a body.
//!
//! RocksDB's block checksums cover bytes only once it has them, and can't detect a value under the
//! wrong key. A vote that goes back one term breaks consensus, so each value is "sealed" with an
//! end-to-end checksum over its key, version and body.
//!
//! The version describes the body; the code that encodes the body defines it.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::StorageError;
use super::error::ADVICE_VALUE;

/// Checksum u32, version u8.
pub const SEAL_BYTES: usize = 4 + 1;

const CHECKSUM_BYTES: usize = 4;

/// The content of an envelope with a valid checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sealed {
    /// Format version of the body, starting at 1.
    pub version: u8,
    /// A slice of the stored value, not a copy.
    pub body: Bytes,
}

/// A stored value failed validation and must not be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("value of key {key:02x?}: {reason}")]
pub struct DamagedValueError {
    pub key: Bytes,
    pub reason: &'static str,
}

impl From<DamagedValueError> for StorageError {
    fn from(damaged: DamagedValueError) -> Self {
        Self::Damaged { what: damaged.to_string(), advice: ADVICE_VALUE }
    }
}

/// Wraps `body` in an envelope for storing under `key`.
pub fn seal(key: &[u8], version: u8, body: &[u8]) -> Bytes {
    let mut value = BytesMut::with_capacity(SEAL_BYTES + body.len());
    value.put_u32(0);
    value.put_u8(version);
    value.put_slice(body);
    let checksum = checksum(key, &value[CHECKSUM_BYTES..]);
    value[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_be_bytes());
    value.freeze()
}

/// Verifies and unwraps `value`, which was read from `key`.
pub fn open(key: &[u8], value: Bytes) -> Result<Sealed, DamagedValueError> {
    let damaged = |reason| DamagedValueError { key: Bytes::copy_from_slice(key), reason };
    if value.len() < SEAL_BYTES {
        return Err(damaged("too few bytes"));
    }
    let mut rest = value;
    let stored = rest.get_u32();
    if stored != checksum(key, &rest) {
        return Err(damaged("its checksum doesn't hold"));
    }
    let version = rest.get_u8();
    Ok(Sealed { version, body: rest })
}

/// Needs no separator: a key's first byte determines its length, so the boundary is unambiguous.
fn checksum(key: &[u8], rest: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), rest)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_value_reads_back_as_it_was_sealed(
            key in prop::collection::vec(any::<u8>(), 0..20), version: u8,
            body in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            let value = seal(&key, version, &body);
            prop_assert_eq!(open(&key, value), Ok(Sealed { version, body: body.into() }));
        }

        #[test]
        fn arbitrary_bytes_never_panic(value in prop::collection::vec(any::<u8>(), 0..32)) {
            let _ = open(b"key", value.into());
        }
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_found() {
        let value = seal(b"key", 1, b"body");
        for bit in 0..value.len() * 8 {
            let mut flipped = value.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(open(b"key", flipped.into()).is_err(), "bit {bit}");
        }
        for len in 0..value.len() {
            assert!(open(b"key", value.slice(..len)).is_err(), "cut to {len}");
        }
    }

    #[test]
    fn a_value_of_another_key_is_found() {
        assert!(open(b"kez", seal(b"key", 1, b"body")).is_err());
    }
}
