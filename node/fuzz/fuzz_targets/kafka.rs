//! Fuzzes what an unauthenticated Kafka connection can reach: frames, headers, length checks and
//! the login requests.
//!
//! Allocations must be bounded by the bytes received, never by a size that the input claims.
#![no_main]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

// The included files take their limits from `node_runtime`.
extern crate self as node_runtime;

mod limits {
    include!(concat!(env!("OUT_DIR"), "/limits.rs"));
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    LARGEST.store(0, Relaxed);
    kafka::connection(input);
    // Also parse the input without its frame, since most mutations invalidate the size.
    kafka::request(input.get(4..).unwrap_or_default());
    let largest = LARGEST.load(Relaxed);
    let bytes_max = limits::KAFKA_REQUEST_PREALLOCATED_BYTES + 16 * input.len();
    assert!(largest <= bytes_max, "{largest} bytes");
});

/// The parsers are visible only to their parent module, so this module stands in for it.
#[path = "../../kafka/src"]
mod kafka {
    mod frame;
    mod lengths;

    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use bytes::Bytes;
    use kafka_protocol::messages::{
        ApiKey, ApiVersionsRequest, RequestHeader, SaslAuthenticateRequest, SaslHandshakeRequest,
    };
    use kafka_protocol::protocol::Decodable;
    use tokio::io::AsyncReadExt as _;

    pub(super) fn connection(mut rest: &[u8]) {
        // Split the input in two, to exercise partial reads.
        let cut = rest.last().map_or(0, |byte| usize::from(*byte) % rest.len());
        let mut reader = rest[..cut].chain(&rest[cut..]);
        while let Some((prefix, after)) = rest.split_first_chunk() {
            let claimed = usize::try_from(u32::from_be_bytes(*prefix)).expect("32 bits");
            let size = now(frame::size(&mut reader)).ok();
            if claimed > crate::limits::KAFKA_REQUEST_BYTES_MAX {
                return assert_eq!(size, None);
            }
            assert_eq!(size, Some(Some(claimed)));
            let message = now(frame::message(&mut reader, claimed)).ok();
            assert_eq!(message.as_deref(), after.get(..claimed));
            let Some(message) = message else { return };
            request(&message);
            rest = &after[claimed..];
        }
        assert_eq!(now(frame::size(&mut reader)).ok(), rest.is_empty().then_some(None));
    }

    pub(super) fn request(message: &[u8]) {
        let Ok(header) = lengths::header(message) else { return };
        let version = header.version;
        let body = &message[header.bytes..];
        let Ok(key) = ApiKey::try_from(header.key) else { return };
        assert!(lengths::CLIENT_START + header.client_bytes <= header.bytes);
        if let Some(bytes) = decoded::<RequestHeader>(message, key.request_header_version(version))
        {
            assert_eq!(header.bytes, bytes);
        }
        if lengths::check(key, version, body).is_err() {
            return;
        }
        let bytes = match key {
            ApiKey::ApiVersions => decoded::<ApiVersionsRequest>(body, version),
            ApiKey::SaslHandshake => decoded::<SaslHandshakeRequest>(body, version),
            ApiKey::SaslAuthenticate => decoded::<SaslAuthenticateRequest>(body, version),
            _ => None,
        };
        // The check and the decoder must agree on where the request ends.
        if let Some(bytes) = bytes {
            assert_eq!(lengths::check(key, version, &body[..bytes]).map(drop), Ok(()));
            assert!(bytes == 0 || lengths::check(key, version, &body[..bytes - 1]).is_err());
        }
    }

    /// Returns how many bytes the decoder consumed, or `None` if it failed, as on invalid UTF-8.
    fn decoded<T: Decodable>(bytes: &[u8], version: i16) -> Option<usize> {
        let mut rest = Bytes::copy_from_slice(bytes);
        T::decode(&mut rest, version).ok().map(|_| bytes.len() - rest.len())
    }

    fn now<T>(future: impl Future<Output = T>) -> T {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => output,
            Poll::Pending => unreachable!("a slice never waits"),
        }
    }
}

/// An allocator that records the largest allocation. libFuzzer's own limit needs a sanitizer.
struct TrackingAllocator;

static LARGEST: AtomicUsize = AtomicUsize::new(0);

#[global_allocator]
static ALLOCATOR: TrackingAllocator = TrackingAllocator;

// SAFETY: each call goes unchanged to the system's allocator.
unsafe impl GlobalAlloc for TrackingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        LARGEST.fetch_max(layout.size(), Relaxed);
        // SAFETY: our caller keeps the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the pointer came from `System`, with this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}
