//! Writes chunks of entries and pages of snapshots into objects of a bounded size.

use bytes::Bytes;
use node_core::codec::Writer;
use node_core::ids::GroupId;
use node_core::partition::{Clean, LogCommand};
use node_objects::PutMode;
use quipu_proto::peer::v1::Chunk;

use crate::{Backup, BackupResult, Entry, VERSION};

/// An object is uploaded once it has this size.
const OBJECT_BYTES: u64 = 16 << 20;

/// Packs chunks or pages into objects. They are surely stored only after [`flush`](Self::flush).
pub struct ObjectWriter {
    backup: Backup,
    /// Its objects have this name, followed by their numbers.
    stem: String,
    shared_since_ms: Option<u64>,
    count: u32,
    parts: Vec<Bytes>,
    bytes: u64,
}

/// Encodes consecutive entries, at least one. The description lacks its place in an object.
#[must_use]
pub fn encode_chunk(entries: &[Entry]) -> (Chunk, Bytes) {
    let start = entries.first().expect("a chunk has entries").position.index;
    let bytes = entries.iter().map(|entry| entry.command.len() + 16).sum::<usize>();
    let mut writer = Writer::with_capacity(bytes + 32);
    writer.u8(VERSION);
    writer.u64(start);
    for (entry, index) in entries.iter().zip(start..) {
        assert_eq!(entry.position.index, index);
        writer.varint(entry.position.term);
        writer.varint(entry.time_ms);
        writer.bytes(&entry.command);
    }
    let chunk = Chunk {
        start,
        end: start + entries.len() as u64,
        time_max_ms: entries.iter().map(|entry| entry.time_ms).max().unwrap_or(0),
        has_transactions: entries.iter().any(|entry| LogCommand::has_transactions(&entry.command)),
        changes_segments: Some(entries.iter().any(|entry| Clean::changes_segments(&entry.command))),
        ..Chunk::default()
    };
    (chunk, writer.finish_with_checksum())
}

impl ObjectWriter {
    /// For one node's entries of all groups in a round.
    #[must_use]
    pub fn of_round(backup: Backup, sequence: u64, started_ms: u64, random: u64) -> Self {
        Self::new(backup, format!("entries/{sequence}-{random:016x}"), Some(started_ms))
    }

    /// For the base with that [number](quipu_proto::peer::v1::Chain::number).
    #[must_use]
    pub fn of_base(backup: Backup, group: GroupId, number: u64, random: u64) -> Self {
        Self::new(backup, format!("bases/{}/{number}-{random:016x}", group.0), None)
    }

    pub async fn add_chunk(&mut self, (chunk, bytes): (Chunk, Bytes)) -> BackupResult<Chunk> {
        let chunk = Chunk {
            object: self.object(),
            position: self.bytes,
            bytes: bytes.len() as u64,
            shared_since_ms: self.shared_since_ms,
            ..chunk
        };
        self.add([bytes]).await.map(|()| chunk)
    }

    /// Returns the page's object. Flush BEFORE the first chunk: an object has only one of the two.
    pub async fn add_page(&mut self, page: Bytes) -> BackupResult<String> {
        let object = self.object();
        let mut length = Writer::default();
        length.count(page.len());
        self.add([length.finish(), page]).await.map(|()| object)
    }

    pub async fn flush(&mut self) -> BackupResult<()> {
        if self.bytes > 0 {
            let name = self.backup.name(&self.object());
            let parts = std::mem::take(&mut self.parts);
            (self.count, self.bytes) = (self.count + 1, 0);
            self.backup.store.put(&name, parts, PutMode::Overwrite).await?;
        }
        Ok(())
    }

    /// Fails unless the store has all objects so far.
    pub async fn confirm(&self) -> BackupResult<()> {
        for number in 0..self.count {
            let name = self.backup.name(&format!("{}-{number}", self.stem));
            self.backup.store.get_range(&name, 0..1).await?;
        }
        Ok(())
    }

    /// Whether it has uploaded nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn new(backup: Backup, stem: String, shared_since_ms: Option<u64>) -> Self {
        Self { backup, stem, shared_since_ms, count: 0, parts: Vec::new(), bytes: 0 }
    }

    fn object(&self) -> String {
        format!("{}-{}", self.stem, self.count)
    }

    async fn add<const N: usize>(&mut self, parts: [Bytes; N]) -> BackupResult<()> {
        self.bytes += parts.iter().map(|part| part.len() as u64).sum::<u64>();
        self.parts.extend(parts);
        if self.bytes >= OBJECT_BYTES { self.flush().await } else { Ok(()) }
    }
}
