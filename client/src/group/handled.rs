//! Which records after a committed offset are handled already, so that the partition's next owner
//! skips them. A handler by key stores this as the commit's metadata (docs/formats/handled.md).
//!
//! The records of a key finish in order, so the offset of its first unfinished record stands for
//! all its later ones. `by_key` computes and uses a [`Handled`], and `commits` sends it.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

const VERSION: &str = "by-key/1";
/// The coordinator takes 4 KiB. A longer list is cut, which only makes the range shorter.
const TEXT_BYTES_MAX: usize = 4_000;

/// Ascending offsets: the first unfinished record of each key, and last the end of the range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Handled(Vec<u64>);

/// Applies a [`Handled`] to a partition's records, which must come in order.
#[derive(Debug, Default)]
pub(super) struct HandledFilter {
    /// The offsets that no record has reached yet. Nothing is skipped once it is empty.
    ahead: VecDeque<u64>,
    unfinished_keys: BTreeSet<Bytes>,
}

impl Handled {
    /// `unfinished` has offsets and keys in order, and `end` follows the last finished record.
    /// `None` if no finished record follows an unfinished one.
    pub(super) fn of<'a>(
        unfinished: impl Iterator<Item = (u64, Option<&'a Bytes>)>,
        end: u64,
    ) -> Option<Handled> {
        let mut keys = BTreeSet::new();
        let firsts = unfinished
            .take_while(|(offset, _)| *offset < end)
            .filter(|(_, key)| key.is_none_or(|key| keys.insert(key)));
        let offsets = Vec::from_iter(firsts.map(|(offset, _)| offset).chain([end]));
        (offsets.len() > 1).then_some(Handled(offsets))
    }

    /// Reads a commit's metadata. `None` unless it is about this topic and this committed offset.
    pub(super) fn parse(text: &str, topic_id: &str, committed: u64) -> Option<Handled> {
        let steps = text.strip_prefix(&format!("{VERSION} {topic_id} {committed},"))?;
        let mut offsets = vec![committed];
        for step in steps.split(',') {
            let step = step.parse::<u64>().ok().filter(|step| *step > 0)?;
            offsets.push(offsets.last()?.checked_add(step)?);
        }
        Some(Handled(offsets))
    }

    /// The metadata for a commit of this offset; `None` if the range starts elsewhere.
    pub(super) fn text(&self, topic_id: &str, committed: u64) -> Option<String> {
        let mut text = format!("{VERSION} {topic_id} {committed}");
        for pair in self.0.windows(2) {
            if text.len() < TEXT_BYTES_MAX {
                text.push(',');
                text.push_str(&(pair[1] - pair[0]).to_string());
            }
        }
        (self.0.first() == Some(&committed)).then_some(text)
    }
}

impl From<Handled> for HandledFilter {
    fn from(handled: Handled) -> HandledFilter {
        HandledFilter { ahead: handled.0.into(), unfinished_keys: BTreeSet::new() }
    }
}

impl HandledFilter {
    /// Whether an earlier owner has finished the partition's next record.
    pub(super) fn skips(&mut self, offset: u64, key: Option<&Bytes>) -> bool {
        let Some(&next) = self.ahead.front() else { return false };
        if offset < next {
            return key.is_none_or(|key| !self.unfinished_keys.contains(key));
        }
        self.ahead.pop_front();
        self.unfinished_keys.extend(key.cloned());
        // A listed record that was compacted or erased no longer tells which key is unfinished.
        if offset > next || self.ahead.is_empty() {
            *self = HandledFilter::default();
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a record's key, `-` stands for none, and a space for a missing record.
    fn repeated(text: &str, committed: u64, keys: &str) -> Vec<u64> {
        let handled = Handled::parse(text, "id", committed);
        let mut filter = handled.map(HandledFilter::from).unwrap_or_default();
        let records = (committed..).zip(keys.bytes()).filter(|(_, key)| *key != b' ');
        let key = |key: u8| (key != b'-').then(|| Bytes::from(vec![key]));
        records.filter(|it| !filter.skips(it.0, key(it.1).as_ref())).map(|it| it.0).collect()
    }

    #[test]
    fn the_next_owner_gets_exactly_the_unfinished_records() {
        let (a, b) = (Bytes::from("a"), Bytes::from("b"));
        let unfinished = [(10, Some(&a)), (12, Some(&a)), (13, None), (15, Some(&b)), (18, None)];
        let handled = Handled::of(unfinished.into_iter(), 17).unwrap();
        let text = handled.text("id", 10).unwrap();
        assert_eq!(text, "by-key/1 id 10,3,2,2");
        assert_eq!(repeated(&text, 10, "aba--bcc-"), [10, 12, 13, 15, 17, 18]);
        assert_eq!(handled.text("id", 11), None);
        assert_eq!(Handled::of(unfinished.into_iter(), 10), None);
    }

    #[test]
    fn nothing_is_skipped_after_a_listed_record_that_is_gone() {
        assert_eq!(repeated("by-key/1 id 0,2,4", 0, "ac bcb"), [0, 3, 4, 5]);
    }

    #[test]
    fn metadata_of_another_topic_offset_or_program_skips_nothing() {
        let overflow = format!("by-key/1 id 1,{}", u64::MAX);
        for text in ["by-key/1 old 1,3", "by-key/1 id 0,4", "by-key/1 id 1,0,3", &overflow, "1,3"] {
            assert_eq!(repeated(text, 1, "abc"), [1, 2, 3], "{text}");
        }
    }

    #[test]
    fn a_list_that_is_cut_skips_no_unfinished_record() {
        let handled = Handled::of((0..5_000).map(|it| (2 * it, None)), 10_000).unwrap();
        let text = handled.text("id", 0).unwrap();
        assert!(text.len() <= 4_096);
        let repeated = BTreeSet::from_iter(repeated(&text, 0, &"-".repeat(10_000)));
        assert!((0..5_000).all(|it| repeated.contains(&(2 * it))) && !repeated.contains(&3_001));
    }

    #[test]
    fn the_example_of_the_format_is_read() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/formats/handled.md");
        let page = std::fs::read_to_string(page).unwrap();
        let example = page.lines().find(|line| line.starts_with("by-key/1 5")).unwrap();
        let handled = Handled::parse(example, "54779013-1e8d-4ff0-b3f5-0926cc4733b7", 10);
        assert_eq!(handled, Some(Handled(vec![10, 13, 15, 17])));
    }
}
