//! Parses arbitrary bytes as a segment file, and stores them as an entry in a frame.
//!
//! Checks that parsed frames never overlap, and that no entry's content can hide its own frame.
#![no_main]

// The included files import these from the crate root.
use storage::{Engine, KeyRange, Space, StorageError, Write, WriteBatch, error, keys, sealed};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    storage::segments::file(input.to_vec());
    storage::segments::file(with_checksum(input));
    storage::segments::entry(input);
});

/// Fixes the checksum of the first label, so that mutations reach the code behind that check.
fn with_checksum(input: &[u8]) -> Vec<u8> {
    let mut file = input.to_vec();
    let Some(changes_bytes) = input.get(44..).and_then(<[u8]>::first_chunk) else { return file };
    let checked = 52 + u32::from_be_bytes(*changes_bytes) as usize;
    if let Some(checksum) = file.get_mut(checked..checked + 4) {
        checksum.copy_from_slice(&crc32c::crc32c(&input[..checked]).to_be_bytes());
    }
    file
}

/// Stubs for the parser's parent modules, which would need RocksDB.
#[expect(dead_code, unused_imports, reason = "only frames are parsed")]
#[path = "../../storage/src"]
mod storage {
    mod batch;
    pub(crate) mod error;
    pub(crate) mod keys;
    pub(crate) mod sealed;

    pub(crate) use batch::{Write, WriteBatch};
    pub(crate) use error::StorageError;
    pub(crate) use keys::KeyRange;

    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Space {
        Log,
        State,
    }

    pub(crate) trait Engine {
        fn get(&self, space: Space, key: &[u8]) -> Result<Option<bytes::Bytes>, StorageError>;
    }

    pub(super) mod segments {
        mod files;
        mod frame;
        mod rows;

        use files::Segment;
        use frame::{Frame, Header, SegmentSlice};
        use node_core::ids::GroupId;

        use super::{Space, WriteBatch, keys};

        pub(crate) fn file(bytes: Vec<u8>) {
            let slice = SegmentSlice { start: 0, bytes: bytes.into() };
            let mut before = None;
            for frame in slice.frames(|_| true) {
                assert!(before < Some(frame.end().position), "{before:?}, {frame:?}");
                before = Some(frame.end().position);
                let is_at = |at| slice.slice(at, frame.label.len()) == Some(frame.label.clone());
                assert!(is_at(frame.header.position) || is_at(frame.second_label()), "{frame:?}");
                for (key, pointer) in frame.pointers() {
                    let value = slice.value(key, pointer);
                    assert!(value.is_none_or(|value| value.len() == usize_of(pointer.bytes)));
                }
            }
        }

        /// Checks that the entry is found although one byte of either label is damaged.
        pub(crate) fn entry(value: &[u8]) {
            // On a real node the store id is random and unknown to clients.
            let store = 0x9e37_79b9_7f4a_7c15;
            let header = Header { store, segment: Segment(1), position: 0, number: 1, synced: 0 };
            let mut batch = WriteBatch::new();
            batch.put(Space::Log, keys::log_entry(GroupId(1), 0), value.to_vec().into());
            let (frame, values) = Frame::of(header, &batch, 0);
            let mut damaged = frame.label.to_vec();
            damaged[value.len() % frame.label.len()] ^= 1;
            for [first, second] in [[&damaged[..], &frame.label], [&frame.label, &damaged]] {
                let bytes = [first, &values.concat(), second].concat().into();
                let slice = SegmentSlice { start: 0, bytes };
                let found = slice.frames(|header| header.store == store);
                assert_eq!(found, std::slice::from_ref(&frame));
                let (key, pointer) = found[0].pointers().next().expect("it is placed");
                assert_eq!(slice.value(key, pointer).as_deref(), Some(value));
            }
        }

        fn u64_of(bytes: usize) -> u64 {
            bytes as u64
        }

        fn usize_of(bytes: impl TryInto<usize>) -> usize {
            bytes.try_into().unwrap_or(usize::MAX)
        }
    }
}
