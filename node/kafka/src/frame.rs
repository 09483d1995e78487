//! Reads frames: a four-byte size, then the message. TLS and HTTP clients are recognized by those
//! four bytes, so that the log can name the cause.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use node_runtime::limits;

/// The error of reading a frame, which closes the connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error("a TLS client; this port has no TLS, so set security.protocol to PLAINTEXT")]
    Tls,
    #[error("an HTTP or gRPC client; this port is for Kafka clients")]
    Http,
    #[error("a request of {bytes} bytes; the most is {}", limits::KAFKA_REQUEST_BYTES_MAX)]
    TooLarge { bytes: u32 },
    #[error("a request that is cut short")]
    CutShort,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads the size of the next frame. Returns `None` if the client disconnected between frames.
pub(super) async fn size(
    reader: &mut (impl AsyncRead + Unpin),
) -> Result<Option<usize>, FrameError> {
    let mut prefix = [0; 4];
    let begun = reader.read(&mut prefix).await?;
    if begun == 0 {
        return Ok(None);
    }
    reader.read_exact(&mut prefix[begun..]).await.map_err(cut_short)?;
    check(prefix).map(Some)
}

fn check(prefix: [u8; 4]) -> Result<usize, FrameError> {
    let bytes = u32::from_be_bytes(prefix);
    match usize::try_from(bytes) {
        Ok(size) if size <= limits::KAFKA_REQUEST_BYTES_MAX => Ok(size),
        // A TLS handshake record of version 3.x. As a size, it would be 369 MB.
        _ if prefix.starts_with(&[0x16, 0x03]) => Err(FrameError::Tls),
        _ if HTTP_METHODS.contains(&&prefix) => Err(FrameError::Http),
        _ => Err(FrameError::TooLarge { bytes }),
    }
}

/// How HTTP requests begin; "PRI " is HTTP/2, as in gRPC.
const HTTP_METHODS: [&[u8; 4]; 8] =
    [b"GET ", b"POST", b"PUT ", b"HEAD", b"OPTI", b"DELE", b"PATC", b"PRI "];

/// Reads the message of a frame. The buffer grows with the bytes received, not the claimed size.
pub(super) async fn message(
    reader: &mut (impl AsyncRead + Unpin),
    size: usize,
) -> Result<Bytes, FrameError> {
    let mut message = BytesMut::with_capacity(size.min(limits::KAFKA_REQUEST_PREALLOCATED_BYTES));
    while message.len() < size {
        if message.len() == message.capacity() {
            // Grow in large steps, since each one copies the buffer.
            message.reserve((message.len() * 7).min(size - message.len()));
        }
        let left = u64::try_from(size - message.len()).unwrap_or(u64::MAX);
        if (&mut *reader).take(left).read_buf(&mut message).await? == 0 {
            return Err(FrameError::CutShort);
        }
    }
    Ok(message.freeze())
}

fn cut_short(error: io::Error) -> FrameError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => FrameError::CutShort,
        _ => FrameError::Io(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_protocols_are_recognized_by_the_first_four_bytes() {
        assert!(matches!(check([0x16, 0x03, 0x01, 0x05]), Err(FrameError::Tls)));
        for method in HTTP_METHODS {
            assert!(matches!(check(*method), Err(FrameError::Http)));
        }
        for bytes in [u32::MAX, 1 << 31, 1 << 30] {
            let refused = check(bytes.to_be_bytes());
            assert!(matches!(refused, Err(FrameError::TooLarge { bytes: b }) if b == bytes));
        }
        let max = u32::try_from(limits::KAFKA_REQUEST_BYTES_MAX).unwrap();
        assert_eq!(check(max.to_be_bytes()).unwrap(), limits::KAFKA_REQUEST_BYTES_MAX);
    }

    #[tokio::test]
    async fn a_frame_is_read_whole_or_not_at_all() {
        let plain: Vec<u8> =
            (0..=255).cycle().take(3 * limits::KAFKA_REQUEST_PREALLOCATED_BYTES).collect();
        let length = u32::try_from(plain.len()).unwrap();
        let sent = [&length.to_be_bytes()[..], &plain, &[0, 0]].concat();
        let mut reader = &sent[..];
        let size = size(&mut reader).await.unwrap().unwrap();
        assert_eq!(message(&mut reader, size).await.unwrap(), plain);
        assert!(matches!(super::size(&mut reader).await, Err(FrameError::CutShort)));
        assert!(matches!(super::size(&mut &b""[..]).await, Ok(None)));
        let half = message(&mut &plain[..9], 10).await;
        assert!(matches!(half, Err(FrameError::CutShort)));
    }
}
