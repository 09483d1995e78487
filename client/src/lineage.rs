//! Decides which records a restored or recovered topic shares with earlier topics
//! (docs/adr/0022-identity-of-topics.md). It does no I/O.

use quipu_proto::v1;

/// A topic's id, and the earlier topics whose first records it has.
///
/// Offsets may be used again after a restore. So store a position together with
/// [`Lineage::topic_id`], and go on from it only if it is at most [`Lineage::shared_end`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lineage {
    /// Within this id, an offset names one record for ever.
    pub topic_id: String,
    /// The nearest first. Empty unless the topic was restored or recovered.
    pub ancestors: Vec<Ancestor>,
}

/// An earlier topic that a later one was restored or recovered from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ancestor {
    /// The id that it had.
    pub topic_id: String,
    /// The moment as of which it was restored, in ms since 1970; `None` if it was recovered.
    pub as_of_ms: Option<u64>,
    /// For each partition, both topics have the same records below this offset.
    pub end_offsets: Vec<u64>,
}

impl Lineage {
    /// Creates a lineage, with the nearest ancestor first.
    pub fn new(topic_id: impl Into<String>, ancestors: Vec<Ancestor>) -> Lineage {
        Lineage { topic_id: topic_id.into(), ancestors }
    }

    /// Returns the offset below which a partition has the records of the topic with this id:
    /// `u64::MAX` for its own id, and `None` for that of an unrelated topic.
    #[must_use]
    pub fn shared_end(&self, topic_id: &str, partition: u32) -> Option<u64> {
        self.ends(partition).find(|(id, _)| *id == topic_id).map(|(_, end)| end)
    }

    /// Returns the id of the topic to which the record at this offset was first appended. With the
    /// partition and the offset, that names the record across restores.
    #[must_use]
    pub fn first_topic_id(&self, partition: u32, offset: u64) -> &str {
        let oldest = self.ends(partition).rfind(|(_, end)| offset < *end);
        oldest.map_or(&self.topic_id, |(id, _)| id)
    }

    /// Returns its own id and then its ancestors', each with its [`Lineage::shared_end`].
    pub fn ends(&self, partition: u32) -> impl DoubleEndedIterator<Item = (&str, u64)> {
        let ancestors = self.ancestors.iter().map(move |ancestor| {
            let end = ancestor.end_offsets.get(partition as usize).copied();
            (ancestor.topic_id.as_str(), end.unwrap_or(0))
        });
        std::iter::once((self.topic_id.as_str(), u64::MAX)).chain(ancestors)
    }

    /// Like [`Lineage::shared_end`], but also for two restores of one topic.
    pub(crate) fn shared_end_with(&self, other: &Lineage, partition: u32) -> Option<u64> {
        other.ends(partition).find_map(|(id, end)| Some(self.shared_end(id, partition)?.min(end)))
    }

    pub(crate) fn of(topic: &v1::TopicInfo, ancestors: &[v1::TopicAncestor]) -> Lineage {
        let ancestor = |it: &v1::TopicAncestor| {
            Ancestor::new(&it.topic_id, it.as_of_ms, it.end_offsets.clone())
        };
        Lineage::new(&topic.topic_id, ancestors.iter().map(ancestor).collect())
    }
}

impl Ancestor {
    /// Creates an ancestor from its fields.
    pub fn new(topic_id: impl Into<String>, as_of_ms: Option<u64>, end_offsets: Vec<u64>) -> Self {
        Ancestor { topic_id: topic_id.into(), as_of_ms, end_offsets }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn twice_restored() -> Lineage {
        let [parent, root] = [("b", vec![8, 2]), ("a", vec![5])];
        Lineage::new("c", [parent, root].map(|(id, ends)| Ancestor::new(id, Some(1), ends)).into())
    }

    #[test]
    fn a_record_belongs_to_the_oldest_topic_that_has_it() {
        let lineage = twice_restored();
        let ids = [(0, 4), (0, 5), (0, 7), (0, 8), (1, 0), (1, 2), (2, 0)]
            .map(|(partition, offset)| lineage.first_topic_id(partition, offset));
        assert_eq!(ids, ["a", "b", "b", "c", "b", "c", "c"]);
    }

    #[test]
    fn only_relatives_share_records() {
        let lineage = twice_restored();
        let ends = ["c", "b", "a", "x"].map(|id| lineage.shared_end(id, 0));
        assert_eq!(ends, [Some(u64::MAX), Some(8), Some(5), None]);
        assert_eq!(lineage.shared_end("a", 1), Some(0));
        let sibling = Lineage::new("d", vec![Ancestor::new("a", Some(1), vec![3])]);
        assert_eq!(lineage.shared_end_with(&sibling, 0), Some(3));
        assert_eq!(lineage.shared_end_with(&Lineage::new("x", Vec::new()), 0), None);
    }
}
