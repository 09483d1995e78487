//! Compresses the records of a batch, and decompresses them within a limit.
//!
//! Compressed input is untrusted: a few kilobytes may claim to be gigabytes. So the output buffer
//! grows only with the actual output, and stops at the caller's limit.
//!
//! LZ4 frames have independent blocks of 64 KiB, because Kafka's Java client reads no other kind.
//! Snappy is written as one block, and read either as one block or in the framing of its Java
//! library (`snappy`), as all clients do.

mod snappy;

use std::io::{BufRead, Read, Write};

use bytes::Bytes;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use zstd::zstd_safe;

use crate::error::BatchError;
use crate::header::Compression;

/// Level 1 is about as fast as LZ4, with a better ratio; higher levels would delay producers.
const ZSTD_LEVEL: i32 = 1;

/// The fastest level, for the same reason as with Zstandard.
const GZIP_LEVEL: flate2::Compression = flate2::Compression::fast();

/// First bytes of an LZ4 frame.
const LZ4_MAGIC: [u8; 4] = 0x184d_2204_u32.to_le_bytes();

/// Initial output buffer for a Zstandard frame: the larger of this and a multiple of the input.
const ZSTD_BUFFER_BYTES: usize = 64 * 1024;
const ZSTD_BUFFER_RATIO: usize = 8;
/// Growth factor of that buffer. All failed attempts together cost a third of the last one.
const ZSTD_BUFFER_GROWTH: usize = 4;

/// Compresses `records`. Returns `None` if the codec fails or saves nothing.
pub(crate) fn compress(compression: Compression, records: &[u8]) -> Option<Vec<u8>> {
    let compressed = match compression {
        Compression::None => None,
        Compression::Gzip => compress_gzip(records),
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(records).ok(),
        Compression::Lz4 => compress_lz4(records),
        Compression::Zstd => zstd::bulk::compress(records, ZSTD_LEVEL).ok(),
    };
    compressed.filter(|compressed| compressed.len() < records.len())
}

/// Returns the decompressed records. Uncompressed input is returned without copying.
pub(crate) fn decompress(
    compression: Compression,
    records: Bytes,
    bytes_max: usize,
) -> Result<Bytes, BatchError> {
    match compression {
        Compression::None => Ok(records),
        Compression::Gzip => decompress_gzip(&records, bytes_max).map(Bytes::from),
        Compression::Snappy => snappy::decompress(&records, bytes_max).map(Bytes::from),
        Compression::Lz4 => decompress_lz4(&records, bytes_max).map(Bytes::from),
        Compression::Zstd => decompress_zstd(&records, bytes_max).map(Bytes::from),
    }
}

fn compress_gzip(records: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), GZIP_LEVEL);
    encoder.write_all(records).ok()?;
    encoder.finish().ok()
}

fn decompress_gzip(member: &[u8], bytes_max: usize) -> Result<Vec<u8>, BatchError> {
    let mut decoder = GzDecoder::new(member);
    let mut plain = Vec::new();
    // Read one byte past the limit, to distinguish reaching it from exceeding it.
    let mut limited = decoder.by_ref().take(u64::try_from(bytes_max + 1).unwrap_or(u64::MAX));
    limited.read_to_end(&mut plain).map_err(|error| refused(Compression::Gzip, error))?;
    if plain.len() > bytes_max {
        return Err(too_large(bytes_max));
    }
    if !decoder.into_inner().is_empty() {
        return Err(refused(Compression::Gzip, "bytes follow the member"));
    }
    Ok(plain)
}

fn compress_lz4(records: &[u8]) -> Option<Vec<u8>> {
    let info = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Independent);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(records).ok()?;
    encoder.finish().ok()
}

fn decompress_lz4(frame: &[u8], bytes_max: usize) -> Result<Vec<u8>, BatchError> {
    // The library would also accept the legacy format and skippable frames.
    if !frame.starts_with(&LZ4_MAGIC) {
        return Err(refused(Compression::Lz4, "not an LZ4 frame"));
    }
    let mut decoder = FrameDecoder::new(frame);
    let mut plain = Vec::new();
    loop {
        let block = decoder.fill_buf().map_err(|error| refused(Compression::Lz4, error))?;
        if block.is_empty() {
            break;
        }
        if block.len() > bytes_max - plain.len() {
            return Err(too_large(bytes_max));
        }
        plain.extend_from_slice(block);
        let taken = block.len();
        decoder.consume(taken);
    }
    if !decoder.get_ref().is_empty() {
        return Err(refused(Compression::Lz4, "bytes follow the frame"));
    }
    Ok(plain)
}

/// Decompresses in one shot for each attempt. Unlike streaming, that needs no window buffer, whose
/// size a six-byte frame header can set to gigabytes.
fn decompress_zstd(frame: &[u8], bytes_max: usize) -> Result<Vec<u8>, BatchError> {
    let claimed = zstd_safe::get_frame_content_size(frame)
        .map_err(|_| refused(Compression::Zstd, "not a Zstandard frame"))?;
    let claimed = match claimed.map(usize::try_from) {
        None => bytes_max,
        Some(Ok(bytes)) if bytes <= bytes_max => bytes,
        Some(_) => return Err(too_large(bytes_max)),
    };
    let mut context = zstd_safe::DCtx::try_create()
        .ok_or_else(|| refused(Compression::Zstd, "no memory for its context"))?;
    let mut capacity =
        ZSTD_BUFFER_BYTES.max(frame.len().saturating_mul(ZSTD_BUFFER_RATIO)).min(claimed);
    loop {
        let mut plain = Vec::with_capacity(capacity);
        match context.decompress(&mut plain, frame) {
            Ok(_) if plain.len() > bytes_max => return Err(too_large(bytes_max)),
            Ok(_) => return Ok(plain),
            Err(code) if !is_buffer_too_small(code) => {
                return Err(refused(Compression::Zstd, zstd_safe::get_error_name(code)));
            }
            Err(_) if capacity >= bytes_max => return Err(too_large(bytes_max)),
            Err(_) => {
                capacity = capacity.saturating_mul(ZSTD_BUFFER_GROWTH).clamp(1, bytes_max);
            }
        }
    }
}

/// The library's error numbers below 100 are stable; they come back as negative sizes.
fn is_buffer_too_small(code: usize) -> bool {
    code == (zstd_safe::zstd_sys::ZSTD_ErrorCode::ZSTD_error_dstSize_tooSmall as usize)
        .wrapping_neg()
}

fn too_large(bytes_max: usize) -> BatchError {
    BatchError::DecompressedTooLarge { bytes_max }
}

fn refused(codec: Compression, reason: impl ToString) -> BatchError {
    BatchError::Decompress { codec, reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::DECOMPRESSED_BYTES_MAX;

    fn decompress_gzip(member: &[u8]) -> Result<Vec<u8>, BatchError> {
        super::decompress_gzip(member, DECOMPRESSED_BYTES_MAX)
    }

    fn decompress_lz4(frame: &[u8]) -> Result<Vec<u8>, BatchError> {
        super::decompress_lz4(frame, DECOMPRESSED_BYTES_MAX)
    }

    fn decompress_zstd(frame: &[u8]) -> Result<Vec<u8>, BatchError> {
        super::decompress_zstd(frame, DECOMPRESSED_BYTES_MAX)
    }

    fn lz4(info: FrameInfo, plain: &[u8]) -> Vec<u8> {
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    }

    /// Text that compresses a little, longer than two blocks.
    fn text() -> Vec<u8> {
        let words = (0..20_000_u32).map(|n| format!("{} ", n.wrapping_mul(2_654_435_761) >> 12));
        words.collect::<String>().into_bytes()
    }

    #[test]
    fn every_kind_of_lz4_frame_that_a_client_may_send_is_read() {
        let plain = text();
        for mode in [BlockMode::Independent, BlockMode::Linked] {
            for size in [BlockSize::Max64KB, BlockSize::Max256KB, BlockSize::Max4MB] {
                let info = FrameInfo::new()
                    .block_mode(mode)
                    .block_size(size)
                    .block_checksums(true)
                    .content_checksum(true)
                    .content_size(Some(plain.len() as u64));
                assert_eq!(decompress_lz4(&lz4(info, &plain)).unwrap(), plain);
            }
        }
    }

    #[test]
    fn a_gzip_member_is_read_whole_or_not_at_all() {
        let plain = text();
        let member = compress_gzip(&plain).unwrap();
        assert_eq!(decompress_gzip(&member).unwrap(), plain);
        let twice = [member.as_slice(), &member].concat();
        let second = Err(refused(Compression::Gzip, "bytes follow the member"));
        assert_eq!(decompress_gzip(&twice), second);
        for damaged in [&member[..member.len() - 1], b"", b"placed"] {
            let error = decompress_gzip(damaged).unwrap_err();
            assert!(matches!(error, BatchError::Decompress { .. }), "{error}");
        }
    }

    #[test]
    fn zstandard_is_read_with_and_without_its_size_in_the_frame() {
        let plain = text();
        let sized = zstd::bulk::compress(&plain, 19).unwrap();
        assert_eq!(decompress_zstd(&sized).unwrap(), plain);
        // A streaming encoder does not know the size when it writes the frame header.
        let stream = zstd::stream::encode_all(plain.as_slice(), 19).unwrap();
        assert!(matches!(zstd_safe::get_frame_content_size(&stream), Ok(None)));
        assert_eq!(decompress_zstd(&stream).unwrap(), plain);
    }

    #[test]
    fn a_window_greater_than_the_limit_costs_no_memory_and_is_read() {
        let mut encoder = zstd::stream::Encoder::new(Vec::new(), 1).unwrap();
        encoder.window_log(27).unwrap();
        encoder.write_all(b"small").unwrap();
        assert_eq!(decompress_zstd(&encoder.finish().unwrap()).unwrap(), b"small");
    }

    #[test]
    fn output_beyond_the_limit_is_rejected() {
        let bomb = vec![0; DECOMPRESSED_BYTES_MAX + 1];
        let info = FrameInfo::new().block_size(BlockSize::Max4MB);
        let sized = zstd::bulk::compress(&bomb, ZSTD_LEVEL).unwrap();
        let stream = zstd::stream::encode_all(bomb.as_slice(), ZSTD_LEVEL).unwrap();
        let refused = Err(too_large(DECOMPRESSED_BYTES_MAX));
        assert_eq!(decompress_gzip(&compress_gzip(&bomb).unwrap()), refused);
        assert_eq!(decompress_lz4(&lz4(info, &bomb)), refused);
        assert_eq!(decompress_zstd(&sized), refused);
        assert_eq!(decompress_zstd(&stream), refused);
    }

    #[test]
    fn output_up_to_the_limit_is_read() {
        let most = vec![0; DECOMPRESSED_BYTES_MAX];
        let stream = zstd::stream::encode_all(most.as_slice(), ZSTD_LEVEL).unwrap();
        assert_eq!(decompress_zstd(&stream).unwrap().len(), DECOMPRESSED_BYTES_MAX);
        let gzip = compress_gzip(&most).unwrap();
        assert_eq!(decompress_gzip(&gzip).unwrap().len(), DECOMPRESSED_BYTES_MAX);
    }

    #[test]
    fn every_codec_stops_at_the_limit_of_its_caller() {
        for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            let packed = Bytes::from(compress(codec, &[0; 1_000]).unwrap());
            assert_eq!(decompress(codec, packed.clone(), 1_000).unwrap().len(), 1_000);
            assert_eq!(decompress(codec, packed, 999), Err(too_large(999)));
        }
    }

    #[test]
    fn frames_of_another_kind_and_second_frames_are_refused() {
        let frame = lz4(FrameInfo::new(), b"placed");
        let legacy = [0x02, 0x21, 0x4c, 0x18, 7, 0, 0, 0, 0x60, b'p', b'l', b'a', b'c', b'e', b'd'];
        let twice = [frame.as_slice(), &frame].concat();
        assert_eq!(decompress_lz4(&legacy), Err(refused(Compression::Lz4, "not an LZ4 frame")));
        assert_eq!(decompress_lz4(b""), Err(refused(Compression::Lz4, "not an LZ4 frame")));
        let second = Err(refused(Compression::Lz4, "bytes follow the frame"));
        assert_eq!(decompress_lz4(&twice), second);
        let none = Err(refused(Compression::Zstd, "not a Zstandard frame"));
        assert_eq!(decompress_zstd(b"placed"), none);
    }

    #[test]
    fn compression_that_saves_nothing_is_not_used() {
        assert_eq!(compress(Compression::Lz4, b"ab"), None);
        assert_eq!(compress(Compression::Zstd, b"ab"), None);
        assert_eq!(compress(Compression::None, &[0; 100]), None);
        assert!(compress(Compression::Lz4, &[0; 100]).is_some());
    }

    proptest::proptest! {
        #[test]
        fn a_damaged_frame_never_makes_a_reader_panic(
            linked: bool,
            at in proptest::collection::vec((7_usize..100_000, 0_u8..=255), 1..4),
        ) {
            let mode = if linked { BlockMode::Linked } else { BlockMode::Independent };
            let info = FrameInfo::new().block_mode(mode).block_size(BlockSize::Max64KB);
            let mut frame = lz4(info, &text());
            let mut zstd = zstd::bulk::compress(&text(), ZSTD_LEVEL).unwrap();
            for (at, byte) in at {
                let lz4_bytes = frame.len();
                let zstd_bytes = zstd.len();
                frame[at % lz4_bytes] = byte;
                zstd[at % zstd_bytes] = byte;
            }
            let _ = decompress_lz4(&frame);
            let _ = decompress_zstd(&zstd);
        }
    }
}
