//! Reads a group's chain: the pages of its base, and its entries.

use std::ops::Range;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use node_core::codec::{DecodeError, Reader};
use node_core::limits::ENTRY_BYTES_MAX;
use node_core::position::RaftPosition;
use quipu_proto::peer::v1::{Chain, Chunk};

use crate::{Backup, BackupError, BackupResult, VERSION};

/// Chunks that are fetched ahead.
const CHUNKS_AT_ONCE: usize = 4;

/// A committed Raft entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub position: RaftPosition,
    /// When it was proposed. Below level 10, some commands only have the time of their apply.
    pub time_ms: u64,
    /// Empty for a new leader's first entry, and for a change of members.
    pub command: Bytes,
}

/// Adds the chunks that continue `chain`, and ignores the others.
pub fn extend(chain: &mut Chain, chunks: &[Chunk]) {
    for chunk in chunks {
        if (chunk.start..chunk.end).contains(&chain.end) {
            chain.end = chunk.end;
            chain.chunks.push(chunk.clone());
        }
    }
}

impl Backup {
    /// The base's snapshot, and then its pages. Empty if the chain begins with the first entry.
    pub fn pages<'a>(&'a self, chain: &'a Chain) -> BoxStream<'a, BackupResult<Bytes>> {
        let read = move |object: &'a String| async move {
            let bytes = self.store.get(&self.name(object)).await?;
            let pages = split_pages(bytes).map_err(self.damaged(object))?;
            Ok::<_, BackupError>(stream::iter(pages).map(Ok))
        };
        stream::iter(&chain.pages).then(read).try_flatten().boxed()
    }

    /// The entries at `indexes`, chunk by chunk. Fails if the chain lacks one.
    pub fn entries<'a>(
        &'a self,
        chain: &'a Chain,
        indexes: Range<u64>,
    ) -> BoxStream<'a, BackupResult<Vec<Entry>>> {
        let mut reads = Vec::new();
        let mut next = indexes.start;
        for chunk in &chain.chunks {
            if next < indexes.end && (chunk.start..chunk.end).contains(&next) {
                reads.push(self.read_chunk(chunk, next..indexes.end));
                next = chunk.end;
            }
        }
        if next < indexes.end {
            let missing = BackupError::Missing(format!("a chain lacks entry {next}"));
            return stream::iter([Err(missing)]).boxed();
        }
        stream::iter(reads).buffered(CHUNKS_AT_ONCE).boxed()
    }

    /// Those of a chunk's entries that are at `indexes`.
    pub(crate) async fn read_chunk(
        &self,
        chunk: &Chunk,
        indexes: Range<u64>,
    ) -> BackupResult<Vec<Entry>> {
        let range = chunk.position..chunk.position.saturating_add(chunk.bytes);
        let bytes = self.store.get_range(&self.name(&chunk.object), range).await?;
        let mut entries = decode_chunk(chunk, bytes).map_err(self.damaged(&chunk.object))?;
        entries.retain(|entry| indexes.contains(&entry.position.index));
        Ok(entries)
    }
}

fn split_pages(bytes: Bytes) -> Result<Vec<Bytes>, DecodeError> {
    let mut reader = Reader::new("base", bytes);
    let mut pages = Vec::new();
    while reader.remaining() > 0 {
        pages.push(reader.bytes(usize::MAX)?);
    }
    if pages.is_empty() { Err(reader.invalid("it is empty")) } else { Ok(pages) }
}

fn decode_chunk(chunk: &Chunk, bytes: Bytes) -> Result<Vec<Entry>, DecodeError> {
    let mut reader = Reader::with_checksum("chunk of entries", VERSION, bytes)?;
    if reader.u64()? != chunk.start {
        return Err(reader.invalid("it has other entries than its manifest says"));
    }
    let entries = (chunk.start..chunk.end).map(|index| {
        Ok(Entry {
            position: RaftPosition { term: reader.varint()?, index },
            time_ms: reader.varint()?,
            command: reader.bytes(ENTRY_BYTES_MAX)?,
        })
    });
    let entries = entries.collect::<Result<_, DecodeError>>()?;
    reader.finish().map(|()| entries)
}
