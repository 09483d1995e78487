//! The structures of a partition's event index, and their encoding (docs/formats/event-index.md).
//!
//! The index is a list of sorted runs, as in an LSM tree. A run covers a range of offsets. It has
//! one posting for each id, cause and correlation or trace id of those events, or for their types
//! and tags, split into pages.
//! Small runs are merged into large ones, so a search reads one page from each of a few runs. One
//! RocksDB row per posting would cost several times the disk space and work, and retention could
//! not delete such rows by range.
//!
//! The index is not replicated: each replica builds its own (`node/partition/src/events`).

use std::ops::Range;

use bytes::Bytes;
use quipu_event::{Attribute, Event, Links, Mapping, Path};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::limits::OFFSET_MAX;

const VERSION: u8 = 1;
/// A catalog that has its [`Catalog::rules`].
const VERSION_WITH_RULES: u8 = 2;
const OFFSET_BITS: u32 = 24;
const ROLE_BITS: u32 = 2;
const RUNS_MAX: usize = 1 << 20;

/// The most offsets that one run covers.
pub const RUN_OFFSETS_MAX: u64 = 1 << OFFSET_BITS;

/// The most postings in a page: 4 KiB.
pub const PAGE_POSTINGS_MAX: usize = 512;

/// The event attribute that an indexed value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The event's own id.
    Id,
    /// The id of the event that caused it.
    Cause,
    /// The event's correlation id or trace id.
    Correlation,
    /// One of the event's tags.
    Tag,
    /// The event's type, in a topic with tags.
    Type,
}

/// An index entry: 38 bits of a value's hash, 2 of its role, and 24 of the event's offset relative
/// to its run.
///
/// Hashes can collide, so a posting only names a candidate event, which the search must check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Posting(pub u64);

/// A run's postings from `first` up to the upper bound that is the page's storage key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// One more than the previous page's bound, so that a missing page is detected.
    pub first: Posting,
    /// Ascending.
    pub postings: Vec<Posting>,
}

/// The sorted postings of one range of offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// Identifies the run in the keys of its pages.
    pub number: u64,
    /// At most [`RUN_OFFSETS_MAX`].
    pub offsets: Range<u64>,
    /// The number of postings.
    pub postings: u64,
}

/// The stored list of a replica's runs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Catalog {
    /// The runs cover every event before this offset that is still in the log.
    pub end: u64,
    /// Ordered by offset.
    pub runs: Vec<Run>,
    /// Identifies how the events were read ([`rules_hash`]); 0 below feature level 6.
    pub rules: u64,
}

/// Identifies all that decides an event's postings. An index of other rules must be built again.
#[must_use]
pub fn rules_hash(level: FeatureLevel, mapping: &Mapping, registry: Option<&str>) -> u64 {
    if level < FeatureLevel::EVENT_FORMATS {
        return 0;
    }
    let links = [Attribute::Id, Attribute::Cause, Attribute::Correlation];
    let paths = links.map(|link| mapping.path(link).map(Path::to_string).unwrap_or_default());
    // Only paths lead into data that may need a schema.
    let has_paths = paths.iter().any(|path| !path.is_empty());
    let registry = registry.filter(|_| has_paths).unwrap_or_default();
    xxh3_64(format!("{}\n{registry}", paths.join("\n")).as_bytes()).max(1)
}

/// Like [`rules_hash`], for a topic with tags. `links` is that hash, with `events=indexed`.
#[must_use]
pub fn tag_rules_hash(links: Option<u64>, mapping: &Mapping, registry: Option<&str>) -> u64 {
    let path = mapping.path(Attribute::Type).map(Path::to_string).unwrap_or_default();
    let registry = registry.filter(|_| !path.is_empty()).unwrap_or_default();
    xxh3_64(format!("tags\n{}\n{path}\n{registry}", links.unwrap_or(0)).as_bytes()).max(1)
}

impl Role {
    /// The id and the links of an event, with their roles. An event whose id can't be read has the
    /// empty id, so that a search can report it.
    pub fn all_of<'a>(
        event: &Event<'_>,
        links: &'a Links<'_>,
    ) -> impl Iterator<Item = (Role, &'a [u8])> + use<'a> {
        let envelope = links.envelope();
        let all = [
            (Role::Id, envelope.id.or(event.error().map(|_| &[][..]))),
            (Role::Cause, envelope.cause),
            (Role::Correlation, envelope.correlation),
            (Role::Correlation, envelope.trace()),
        ];
        all.into_iter().filter_map(|(role, value)| Some((role, value?)))
    }
}

impl Posting {
    /// Greater than any real one: the bound of a run's last page.
    pub const END: Posting = Posting(u64::MAX);

    /// The posting for a value at relative offset 0.
    #[must_use]
    pub fn of(role: Role, value: &[u8]) -> Posting {
        let (role, seed) = match role {
            Role::Id => (0, 0),
            Role::Cause => (1, 0),
            Role::Correlation => (2, 0),
            Role::Tag => (3, 0),
            Role::Type => (3, 1),
        };
        let hash = xxh3_64_with_seed(value, seed) >> (OFFSET_BITS + ROLE_BITS);
        // Only the last role can reach `END`.
        let term = (hash << ROLE_BITS | role) % (u64::MAX >> OFFSET_BITS);
        Posting(term << OFFSET_BITS)
    }

    /// This posting at another relative offset, which must be less than [`RUN_OFFSETS_MAX`].
    #[must_use]
    #[inline]
    pub fn at(self, relative_offset: u64) -> Posting {
        Posting(self.0 - self.relative_offset() + relative_offset % RUN_OFFSETS_MAX)
    }

    /// The event's offset relative to the start of its run.
    #[must_use]
    #[inline]
    pub fn relative_offset(self) -> u64 {
        self.0 % RUN_OFFSETS_MAX
    }
}

impl Page {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(13 + 8 * self.postings.len());
        writer.u8(VERSION);
        writer.u64(self.first.0);
        writer.bytes(
            Vec::from_iter(self.postings.iter().map(|posting| posting.0.to_be_bytes()))
                .as_flattened(),
        );
        writer.finish()
    }

    /// Reads what [`Page::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Page, DecodeError> {
        let mut reader = Reader::new("page of an event index", bytes);
        reader.version(VERSION)?;
        let first = Posting(reader.u64()?);
        let bytes = reader.bytes(8 * PAGE_POSTINGS_MAX)?;
        let (postings, []) = bytes.as_chunks() else {
            return Err(reader.invalid("a posting is cut short"));
        };
        let postings = postings.iter().map(|chunk| Posting(u64::from_be_bytes(*chunk))).collect();
        reader.finish().map(|()| Page { first, postings })
    }
}

impl Catalog {
    /// Chooses the runs to rewrite as one: the first run if retention has deleted most of it, or
    /// else the newest runs if the oldest of them holds at most a third of their postings. Each
    /// posting is thus rewritten about once each time the index triples.
    #[must_use]
    pub fn to_merge(&self, log_start: u64) -> Option<&[Run]> {
        let first = self.runs.first()?;
        let last = self.runs.last()?;
        if log_start > first.offsets.start.midpoint(first.offsets.end) {
            return Some(&self.runs[..1]);
        }
        let mut later = 0_u64;
        let mut chosen = None;
        let fits = |(_, run): &(_, &Run)| last.offsets.end - run.offsets.start <= RUN_OFFSETS_MAX;
        for (relative_offset, run) in self.runs.iter().enumerate().rev().take_while(fits) {
            if later > 0 && run.postings <= later / 2 {
                chosen = Some(&self.runs[relative_offset..]);
            }
            later = later.saturating_add(run.postings);
        }
        chosen
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        if self.rules == 0 {
            writer.u8(VERSION);
        } else {
            writer.u8(VERSION_WITH_RULES);
            writer.u64(self.rules);
        }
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
        let has_rules = reader.version_up_to(VERSION_WITH_RULES)? == VERSION_WITH_RULES;
        let rules = if has_rules { reader.u64()? } else { 0 };
        let end = reader.u64()?;
        let runs = reader.list(RUNS_MAX, 32, |reader| {
            Ok(Run {
                number: reader.u64()?,
                offsets: reader.u64()?..reader.u64()?,
                postings: reader.u64()?,
            })
        })?;
        let bounds = runs.iter().flat_map(|run| [run.offsets.start, run.offsets.end]);
        if !bounds.chain([end, OFFSET_MAX]).is_sorted() {
            return Err(reader.invalid("runs are not in order"));
        }
        reader.finish().map(|()| Catalog { end, runs, rules })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_stay_few_and_postings_are_written_few_times() {
        let mut catalog = Catalog::default();
        let mut written = 0;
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
