//! Decompresses Snappy as Kafka's clients write it. librdkafka and franz-go write one block; the
//! Java client, sarama, kafka-go and kafka-python use the Java library's framing ("xerial").
//!
//! A block starts with its decompressed size. No block can expand by more than [`EXPANSION_MAX`],
//! so a larger claim is rejected before any memory is allocated.

use super::{refused, too_large};
use crate::error::BatchError;
use crate::header::Compression;

/// Magic bytes of the framing. A version and a minimum compatible version follow, four bytes each.
/// The well-known clients ignore them, because only one version has ever existed.
const FRAMING_MAGIC: [u8; 8] = *b"\x82SNAPPY\x00";
const FRAMING_HEADER_BYTES: usize = 16;

/// A 64-byte copy is encoded in at least 3 bytes, so the expansion ratio is below 22.
const EXPANSION_MAX: usize = 22;

pub(super) fn decompress(records: &[u8], bytes_max: usize) -> Result<Vec<u8>, BatchError> {
    let mut plain = Vec::new();
    if !records.starts_with(&FRAMING_MAGIC) {
        append_block(records, &mut plain, bytes_max)?;
        return Ok(plain);
    }
    let mut rest = records;
    while !rest.is_empty() {
        // The Java library allows concatenated streams.
        if rest.starts_with(&FRAMING_MAGIC) {
            rest = rest.get(FRAMING_HEADER_BYTES..).ok_or_else(cut_short)?;
            continue;
        }
        let (length, behind) = rest.split_first_chunk::<4>().ok_or_else(cut_short)?;
        let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let (block, behind) = behind.split_at_checked(length).ok_or_else(cut_short)?;
        append_block(block, &mut plain, bytes_max)?;
        rest = behind;
    }
    Ok(plain)
}

fn append_block(block: &[u8], plain: &mut Vec<u8>, bytes_max: usize) -> Result<(), BatchError> {
    let failed = |error: snap::Error| refused(Compression::Snappy, error);
    let claimed = snap::raw::decompress_len(block).map_err(failed)?;
    if claimed > bytes_max - plain.len() {
        return Err(too_large(bytes_max));
    }
    if claimed > block.len().saturating_mul(EXPANSION_MAX) {
        return Err(refused(Compression::Snappy, "a block claims more bytes than it can hold"));
    }
    let start = plain.len();
    plain.resize(start + claimed, 0);
    let written = snap::raw::Decoder::new().decompress(block, &mut plain[start..]);
    match written.map_err(failed)? {
        written if written == claimed => Ok(()),
        _ => Err(cut_short()),
    }
}

fn cut_short() -> BatchError {
    refused(Compression::Snappy, "cut short")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::DECOMPRESSED_BYTES_MAX;

    fn decompress(records: &[u8]) -> Result<Vec<u8>, BatchError> {
        super::decompress(records, DECOMPRESSED_BYTES_MAX)
    }

    fn block(plain: &[u8]) -> Vec<u8> {
        snap::raw::Encoder::new().compress_vec(plain).unwrap()
    }

    /// As `SnappyOutputStream` writes it.
    fn framed(blocks: &[&[u8]]) -> Vec<u8> {
        let mut out = [&FRAMING_MAGIC[..], &[0, 0, 0, 1, 0, 0, 0, 1]].concat();
        for plain in blocks {
            let block = block(plain);
            out.extend(u32::try_from(block.len()).unwrap().to_be_bytes());
            out.extend(block);
        }
        out
    }

    #[test]
    fn one_block_and_the_java_framing_are_read() {
        assert_eq!(decompress(&block(b"placed")).unwrap(), b"placed");
        assert_eq!(decompress(&framed(&[b"pla", b"", b"ced"])).unwrap(), b"placed");
        let two = [framed(&[b"placed, "]), framed(&[b"shipped"])].concat();
        assert_eq!(decompress(&two).unwrap(), b"placed, shipped");
    }

    #[test]
    fn truncated_input_is_rejected() {
        let whole = framed(&[b"placed", b"shipped"]);
        let first = framed(&[b"placed"]).len();
        for end in (0..whole.len()).filter(|end| ![FRAMING_HEADER_BYTES, first].contains(end)) {
            assert!(decompress(&whole[..end]).is_err(), "{end} bytes");
        }
    }

    #[test]
    fn a_claim_that_no_block_can_hold_is_refused_and_the_greatest_expansion_is_read() {
        // Claims 2^25 bytes, but contains one.
        let lying = [0x80, 0x80, 0x80, 0x10, 0, b'a'];
        let error = decompress(&lying).unwrap_err();
        assert!(error.to_string().contains("more bytes than it can hold"), "{error}");
        let zeros = vec![0; 1 << 20];
        assert_eq!(decompress(&block(&zeros)).unwrap(), zeros);
    }

    #[test]
    fn many_blocks_together_stay_within_the_limit() {
        let quarter = vec![0; DECOMPRESSED_BYTES_MAX / 4];
        let most = framed(&[quarter.as_slice(); 4]);
        assert_eq!(decompress(&most).unwrap().len(), DECOMPRESSED_BYTES_MAX);
        assert_eq!(
            decompress(&framed(&[&quarter, &quarter, &quarter, &quarter, b"a"])),
            Err(too_large(DECOMPRESSED_BYTES_MAX))
        );
    }
}
