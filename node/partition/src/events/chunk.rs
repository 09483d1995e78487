//! Computes the postings of one chunk of the log. It does no I/O; `indexer` reads and stores.

use std::ops::Range;

use bytes::Bytes;
use node_core::event_index::{Posting, RUN_OFFSETS_MAX, Role};
use quipu_batch::{BatchError, BatchHeader};
use quipu_event::Attribute;

use crate::EventRules;
use crate::read::BatchReadError;

/// The postings of consecutive events.
pub(super) struct Chunk {
    /// Sorted, and relative to the start of their run.
    pub(super) postings: Vec<Posting>,
    /// The offset after the last event that was read.
    pub(super) end: u64,
    /// The first error. Malformed records get no postings.
    pub(super) malformed: Option<BatchReadError>,
    /// The event at `end` needs this schema.
    pub(super) missing_schema: Option<u32>,
}

impl Chunk {
    /// Reads the events that follow `run`, the offsets that their run has so far.
    pub(super) fn read(batches: Bytes, rules: &EventRules, run: Range<u64>) -> Chunk {
        let mut chunk =
            Chunk { postings: Vec::new(), end: run.end, malformed: None, missing_schema: None };
        let mut bytes = 0;
        for batch in quipu_batch::split(batches).flatten() {
            let Ok(header) = BatchHeader::parse(&batch) else { break };
            // Stop early, because compressed batches may expand far beyond the bytes read.
            if chunk.end - run.start >= RUN_OFFSETS_MAX
                || bytes > quipu_batch::BATCH_BYTES_MAX
                || chunk.missing_schema.is_some()
            {
                break;
            }
            // A compacted batch may cover more offsets than a run.
            chunk.end = (header.last_offset() + 1).min(run.start + RUN_OFFSETS_MAX);
            match chunk.add_batch(batch, rules, &run) {
                Ok(plain_bytes) => bytes += plain_bytes,
                Err(error) => {
                    let malformed = || BatchReadError::malformed(header.base_offset, &error);
                    chunk.malformed.get_or_insert_with(malformed);
                    // The batch may have been decompressed, to a size that is not known here.
                    break;
                }
            }
        }
        chunk.postings.sort_unstable();
        chunk.postings.dedup();
        chunk
    }

    /// Returns the batch's uncompressed size.
    fn add_batch(
        &mut self,
        batch: Bytes,
        rules: &EventRules,
        run: &Range<u64>,
    ) -> Result<usize, BatchError> {
        let records = quipu_batch::records(batch)?;
        for view in records.views() {
            let event = rules.event(0, view?);
            let offset = event.record.offset;
            if !(run.end..self.end).contains(&offset) {
                continue;
            }
            let links = (!rules.omits_links).then(|| event.links());
            let own_type = rules.has_tags.then(|| event.attribute(Attribute::Type)).flatten();
            self.missing_schema = EventRules::missing_schema(&event);
            if self.missing_schema.is_some() {
                self.end = offset;
                break;
            }
            let posting = |(role, value)| Posting::of(role, value).at(offset - run.start);
            let tags = if rules.has_tags { event.tags() } else { Vec::new() };
            let links = links.iter().flat_map(|links| Role::all_of(&event, links));
            let terms = links
                .chain(own_type.as_deref().map(|name| (Role::Type, name)))
                .chain(tags.iter().map(|tag| (Role::Tag, tag.as_bytes())));
            self.postings.extend(terms.map(posting));
        }
        Ok(records.plain_bytes())
    }
}
