//! What the index of a partition's events consists of, and its bytes (docs/formats/event-index.md).
//!
//! The index is a list of runs. A run covers a range of offsets, and has one posting for each id,
//! cause and story of the events there, sorted and cut into pages. Small runs are merged into large
//! ones, so a search reads one page of a few runs. A row of the store for each posting would cost
//! several times the disk and the work, and retention could not delete those rows by a range.
//!
//! It is not replicated: each replica makes its own (`node/replica/src/partition/events`).

use std::ops::Range;

use bytes::Bytes;
use quipu_batch::Envelope;
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::OFFSET_MAX;

const VERSION: u8 = 1;
const PLACE_BITS: u32 = 24;
const ROLE_BITS: u32 = 2;
const RUNS_MAX: usize = 1 << 20;

/// Offsets that one run covers at most.
pub const RUN_OFFSETS_MAX: u64 = 1 << PLACE_BITS;

/// Postings of a page: 4 KiB.
pub const PAGE_POSTINGS_MAX: usize = 512;

/// What a value is to an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Its id.
    Id,
    /// The id of the event that led to it.
    Cause,
    /// Its correlation id or its trace.
    Story,
}

/// 38 bits of a value's hash, 2 of its role, and 24 of the event's place in its run.
///
/// Other values may have the same hash, so a posting only says which event to look at.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Posting(pub u64);

/// All postings of a run from `first` up to the bound under which the page is stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// One more than the bound of the page before it, so that a lost page is noticed.
    pub first: Posting,
    /// Ascending.
    pub postings: Vec<Posting>,
}

/// One run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// Names its pages.
    pub number: u64,
    /// At most [`RUN_OFFSETS_MAX`].
    pub offsets: Range<u64>,
    /// How many it has.
    pub postings: u64,
}

/// What is stored of a replica's index.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Catalog {
    /// The runs have every event before this offset that is still in the log.
    pub end: u64,
    /// By their offsets.
    pub runs: Vec<Run>,
}

impl Role {
    /// Everything by which an event is found.
    pub fn all_of(envelope: Envelope<'_>) -> impl Iterator<Item = (Role, &[u8])> {
        let all = [
            (Role::Id, envelope.id),
            (Role::Cause, envelope.cause),
            (Role::Story, envelope.correlation),
            (Role::Story, envelope.trace()),
        ];
        all.into_iter().filter_map(|(role, value)| Some((role, value?)))
    }
}

impl Posting {
    /// Greater than any real one: the bound of a run's last page.
    pub const END: Posting = Posting(u64::MAX);

    /// That of the first event of a run.
    #[must_use]
    pub fn of(role: Role, value: &[u8]) -> Posting {
        let role = match role {
            Role::Id => 0,
            Role::Cause => 1,
            Role::Story => 2,
        };
        let hash = xxh3_64(value) >> (PLACE_BITS + ROLE_BITS);
        Posting((hash << ROLE_BITS | role) << PLACE_BITS)
    }

    /// The same at another place, which is less than [`RUN_OFFSETS_MAX`].
    #[must_use]
    #[inline]
    pub fn at(self, place: u64) -> Posting {
        Posting(self.0 - self.place() + place % RUN_OFFSETS_MAX)
    }

    /// The event's offset less the first of its run.
    #[must_use]
    #[inline]
    pub fn place(self) -> u64 {
        self.0 % RUN_OFFSETS_MAX
    }
}

impl Page {
    /// The bytes to keep.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(13 + 8 * self.postings.len());
        writer.u8(VERSION);
        writer.u64(self.first.0);
        writer.bytes(
            Vec::from_iter(self.postings.iter().map(|it| it.0.to_be_bytes())).as_flattened(),
        );
        writer.finish()
    }

    /// Reads what [`Page::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Page, DecodeError> {
        let mut reader = Reader::new("page of an event index", bytes);
        reader.version(VERSION)?;
        let (first, bytes) = (Posting(reader.u64()?), reader.bytes(8 * PAGE_POSTINGS_MAX)?);
        let (postings, []) = bytes.as_chunks() else {
            return Err(reader.invalid("a posting is cut short"));
        };
        let postings = postings.iter().map(|it| Posting(u64::from_be_bytes(*it))).collect();
        reader.finish().map(|()| Page { first, postings })
    }
}

impl Catalog {
    /// Which runs to write again as one: the first if retention has taken most of it, or some whose
    /// first is at most a third of them. So each posting is written about once for each time that
    /// the index triples.
    #[must_use]
    pub fn to_merge(&self, log_start: u64) -> Option<&[Run]> {
        let (first, last) = (self.runs.first()?, self.runs.last()?);
        if log_start > first.offsets.start.midpoint(first.offsets.end) {
            return Some(&self.runs[..1]);
        }
        let (mut later, mut chosen) = (0_u64, None);
        let fits = |(_, run): &(_, &Run)| last.offsets.end - run.offsets.start <= RUN_OFFSETS_MAX;
        for (place, run) in self.runs.iter().enumerate().rev().take_while(fits) {
            if later > 0 && run.postings <= later / 2 {
                chosen = Some(&self.runs[place..]);
            }
            later = later.saturating_add(run.postings);
        }
        chosen
    }

    /// The bytes to keep.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION);
        writer.u64(self.end);
        writer.list(&self.runs, RUNS_MAX, |writer, run| {
            for number in [run.number, run.offsets.start, run.offsets.end, run.postings] {
                writer.u64(number);
            }
        });
        writer.finish()
    }

    /// Reads what [`Catalog::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Catalog, DecodeError> {
        let mut reader = Reader::new("catalog of an event index", bytes);
        reader.version(VERSION)?;
        let end = reader.u64()?;
        let runs = reader.list(RUNS_MAX, 32, |it| {
            Ok(Run { number: it.u64()?, offsets: it.u64()?..it.u64()?, postings: it.u64()? })
        })?;
        let bounds = runs.iter().flat_map(|run| [run.offsets.start, run.offsets.end]);
        if !bounds.chain([end, OFFSET_MAX]).is_sorted() {
            return Err(reader.invalid("runs are not in order"));
        }
        reader.finish().map(|()| Catalog { end, runs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_stay_few_and_postings_are_written_few_times() {
        let (mut catalog, mut written) = (Catalog::default(), 0);
        for number in 0..1_000 {
            let offsets = number * 10_000..(number + 1) * 10_000;
            catalog.runs.push(Run { number, offsets: offsets.clone(), postings: 10_000 });
            while let Some(runs) = catalog.to_merge(0) {
                let postings = runs.iter().map(|run| run.postings).sum();
                let run = Run { number, offsets: runs[0].offsets.start..offsets.end, postings };
                catalog.runs.splice(catalog.runs.len() - runs.len().., [run]);
                written += postings;
            }
            assert!(catalog.runs.len() <= 12, "{catalog:?}");
        }
        assert!(written <= 5 * 10_000_000, "{written}");
        assert_eq!(catalog.to_merge(5_000_000), Some(&catalog.runs[..1]));
    }
}
