//! Detects topics that were deleted and recreated under the same name, so that consumers of the new
//! topic do not resume from the old one's offsets. Pure.
//!
//! Offsets that were committed before feature level 10 refer to a topic by name alone, so the table
//! cannot show a quick recreation. Each node therefore remembers the topic ids that it has seen.
//! When an id changes, the offsets committed until then are stale until they are deleted from the
//! table. Every replica tracks this, since any of them may become the leader. A node that was down
//! learns of the change from the table, which has the old id until the leader has deleted them.

use std::collections::BTreeMap;

use node_core::groups::GroupTable;
use node_core::ids::{GroupId, TopicId, TopicName};
use node_core::metadata::MetadataState;
use node_core::position::RaftPosition;
use node_core::time::EntryTime;

/// A deleted topic is remembered for so many entries of the metadata, since a commit may be late.
const DELETED_KEPT_ENTRIES: u64 = 1_000;

/// The topic ids that this node has seen, and the offsets that are stale.
#[derive(Debug, Default)]
pub(crate) struct Recreated {
    ids: BTreeMap<TopicName, Seen>,
    /// The metadata position that `ids` reflects.
    noted: Option<RaftPosition>,
    /// What each table was last compared at: the index of the metadata, that of the table's topics,
    /// and their count.
    compared: BTreeMap<GroupId, (u64, u64, usize)>,
    /// The time of the newest commit to the deleted topic, by coordinator and topic name.
    stale: BTreeMap<(GroupId, TopicName), EntryTime>,
}

#[derive(Debug)]
struct Seen {
    id: TopicId,
    /// The last index of the metadata at which the topic existed.
    index: u64,
    /// It has had no offsets at some time since, so only a late commit can be stale.
    is_cleared: bool,
}

/// The offsets that a coordinator has of a topic.
pub(super) struct Commits {
    coordinator: GroupId,
    newest: EntryTime,
    /// The id under which the table knows the topic.
    topic_id: Option<TopicId>,
}

impl Commits {
    pub(super) fn of(coordinator: GroupId, table: &GroupTable, topic: &TopicName) -> Option<Self> {
        let newest = commits_of(table, topic).max()?;
        let topic_id = table.topics().get(topic).map(|fact| fact.id);
        Some(Commits { coordinator, newest, topic_id })
    }
}

impl Recreated {
    /// Records the current topic ids. `commits` returns the offsets that coordinators have of a
    /// topic.
    pub(super) fn note(
        &mut self,
        metadata: &MetadataState,
        commits: impl Fn(&TopicName) -> Vec<Commits>,
    ) {
        let index = metadata.applied().map_or(0, |applied| applied.index);
        // A caller may have kept its copy across an await. The earlier ids would look new.
        if self.noted.is_some_and(|noted| noted.index > index) {
            return;
        }
        self.noted = metadata.applied();
        for (name, topic) in metadata.all_topics() {
            let seen = Seen { id: topic.id, index, is_cleared: false };
            let before = self.ids.insert(name.clone(), seen);
            // A restore replaces the offsets itself, and those of a recovery still hold.
            if !topic.lineage.ancestors.is_empty() {
                self.stale.retain(|(_, stale), _| stale != name);
                continue;
            }
            let Some(before) = before.filter(|before| before.id != topic.id) else { continue };
            for Commits { coordinator, newest, topic_id } in commits(name) {
                // This node may be so late that the new topic has commits already.
                let is_cleared = before.is_cleared || topic_id == Some(topic.id);
                let until = if is_cleared { newest.min(topic.created_at) } else { newest };
                self.stale.insert((coordinator, name.clone()), until);
            }
        }
        // Remember a deleted topic while it has offsets that its successor could inherit.
        self.ids.retain(|name, seen| {
            let is_unused = metadata.any_topic(name).is_none() && commits(name).is_empty();
            seen.is_cleared |= is_unused;
            !is_unused || index <= seen.index + DELETED_KEPT_ENTRIES
        });
    }

    /// Records the topics that a coordinator's table still knows under an earlier id.
    pub(super) fn note_table(
        &mut self,
        metadata: &MetadataState,
        coordinator: GroupId,
        table: &GroupTable,
    ) {
        let index = metadata.applied().map_or(0, |applied| applied.index);
        let compared = (index, table.metadata_index(), table.topics().len());
        let is_unchanged = self.compared.insert(coordinator, compared) == Some(compared);
        // Older metadata would have the earlier id, and the table the later one.
        if is_unchanged || index < table.metadata_index() {
            return;
        }
        for (name, fact) in table.topics() {
            let Some(topic) = metadata.topics().get(name) else { continue };
            if topic.id == fact.id || !topic.lineage.ancestors.is_empty() {
                continue;
            }
            // The clock of the creating node may be ahead of the new topic's first commits.
            if let Some(newest) = commits_of(table, name).max() {
                let until = newest.min(topic.created_at);
                self.stale.entry((coordinator, name.clone())).or_insert(until);
            }
        }
    }

    pub(super) fn is_up_to_date(&self, metadata: &MetadataState) -> bool {
        self.noted == metadata.applied()
    }

    /// The topics of which a coordinator's table still has stale offsets.
    pub(super) fn stale_in(&mut self, coordinator: GroupId, table: &GroupTable) -> Vec<TopicName> {
        let mut stale = Vec::new();
        self.stale.retain(|(group, name), until| {
            if *group != coordinator {
                return true;
            }
            let is_stale = commits_of(table, name).any(|committed| committed <= *until);
            if is_stale {
                stale.push(name.clone());
            }
            is_stale
        });
        stale
    }
}

/// When each unbound offset of a topic was committed, or added to a transaction that is still open.
fn commits_of<'a>(
    table: &'a GroupTable,
    topic: &'a TopicName,
) -> impl Iterator<Item = EntryTime> + 'a {
    let groups = table.group_names().filter_map(|group| table.offsets(group));
    let all = groups.chain(table.pending_commits().iter().map(|pending| &pending.offsets));
    let is_unbound = !table.incarnations().contains_key(topic);
    let of_topic =
        all.take_while(move |_| is_unbound).flatten().filter(move |((name, _), _)| name == topic);
    of_topic.map(|(_, offset)| offset.committed_at)
}

#[cfg(test)]
mod tests {
    use node_core::groups::{CommitOffsets, GroupCommand, OffsetCommit, StageOffsets};
    use node_core::ids::{ClusterId, NodeLabel, NodeUuid, ProducerEpoch, ProducerId};
    use node_core::metadata::{Bootstrap, CreateTopic, MetadataCommand, NodeSpec};
    use node_core::topic_config::TopicConfig;
    use node_core::transactions::{Session, Transaction};
    use uuid::Uuid;

    use super::super::sessions::topic_update;
    use super::*;

    const COORDINATOR: GroupId = GroupId(2);
    const CREATED_MS: u64 = 50;

    fn apply(metadata: &mut MetadataState, command: &MetadataCommand) {
        let index = metadata.applied().map_or(0, |applied| applied.index + 1);
        metadata.apply(RaftPosition { term: 1, index }, command);
    }

    fn cluster() -> MetadataState {
        let mut metadata = MetadataState::default();
        let node = NodeSpec {
            uuid: NodeUuid(Uuid::from_u128(1)),
            label: NodeLabel(1),
            address: "127.0.0.1:1".parse().expect("an address"),
            version: "0.1.0".parse().expect("a version"),
        };
        let cluster_id = ClusterId(Uuid::from_u128(7));
        let members = vec![node];
        let bootstrap = Bootstrap { cluster_id, members, coordinators: 1 };
        apply(&mut metadata, &MetadataCommand::Bootstrap(bootstrap));
        metadata
    }

    fn name() -> TopicName {
        "orders".parse().expect("a name")
    }

    fn make(metadata: &mut MetadataState, id: u128) {
        let create = CreateTopic {
            name: name(),
            id: TopicId(Uuid::from_u128(id)),
            partitions: 1,
            replication_factor: 1,
            config: TopicConfig::default(),
            time: EntryTime::from_ms(CREATED_MS),
        };
        apply(metadata, &MetadataCommand::CreateTopic(create));
    }

    fn delete(metadata: &mut MetadataState, id: u128) {
        let id = TopicId(Uuid::from_u128(id));
        apply(metadata, &MetadataCommand::DeleteTopic { name: name(), id });
    }

    fn change(table: &mut GroupTable, command: &GroupCommand) {
        let index = table.applied().map_or(0, |applied| applied.index + 1);
        table.apply(RaftPosition { term: 1, index }, command);
    }

    fn commit(table: &mut GroupTable, ms: u64) {
        change(table, &GroupCommand::Commit(offsets_at(ms)));
    }

    fn offsets_at(ms: u64) -> CommitOffsets {
        let offset = OffsetCommit {
            topic: name(),
            partition: 0,
            offset: ms,
            metadata: None,
            kafka: Default::default(),
        };
        CommitOffsets {
            group: "billing".parse().expect("a name"),
            offsets: vec![offset],
            committer: None,
            reset: true,
            time: EntryTime::from_ms(ms),
        }
    }

    fn note(recreated: &mut Recreated, metadata: &MetadataState, table: &GroupTable) {
        recreated.note(metadata, |topic| Vec::from_iter(Commits::of(COORDINATOR, table, topic)));
        recreated.note_table(metadata, COORDINATOR, table);
    }

    fn read_topics(table: &mut GroupTable, metadata: &MetadataState) {
        let topic_update = topic_update(metadata, [&name()]);
        change(table, &GroupCommand::TopicsRead { topic_update, time: EntryTime::default() });
    }

    #[test]
    fn a_node_that_was_down_learns_from_the_table_that_offsets_are_stale() {
        let (mut metadata, mut table) = (cluster(), GroupTable::default());
        make(&mut metadata, 1);
        commit(&mut table, CREATED_MS - 2);
        read_topics(&mut table, &metadata);
        delete(&mut metadata, 1);
        make(&mut metadata, 2);

        let mut started = Recreated::default();
        note(&mut started, &metadata, &table);
        assert_eq!(started.stale_in(COORDINATOR, &table), [name()]);
        read_topics(&mut table, &metadata);
        assert_eq!(started.stale_in(COORDINATOR, &table), [name()], "until they are deleted");

        change(&mut table, &GroupCommand::ForgetTopic { topic: name() });
        commit(&mut table, CREATED_MS - 1);
        assert_eq!(started.stale_in(COORDINATOR, &table), [], "the coordinator's clock is behind");
    }

    #[test]
    fn a_node_that_lags_keeps_the_offsets_of_the_new_topic() {
        let (mut metadata, mut table) = (cluster(), GroupTable::default());
        let mut recreated = Recreated::default();
        make(&mut metadata, 1);
        let earlier = metadata.clone();
        delete(&mut metadata, 1);
        make(&mut metadata, 2);
        commit(&mut table, CREATED_MS + 1);
        read_topics(&mut table, &metadata);

        for known in [&earlier, &metadata, &earlier, &metadata] {
            note(&mut recreated, known, &table);
            assert_eq!(recreated.stale_in(COORDINATOR, &table), []);
        }
    }

    #[test]
    fn offsets_of_a_topic_recreated_between_two_checks_are_stale_until_deleted() {
        let mut metadata = cluster();
        let mut table = GroupTable::default();
        let mut recreated = Recreated::default();
        make(&mut metadata, 1);
        commit(&mut table, 100);
        note(&mut recreated, &metadata, &table);
        assert!(recreated.stale_in(COORDINATOR, &table).is_empty());

        delete(&mut metadata, 1);
        make(&mut metadata, 2);
        note(&mut recreated, &metadata, &table);
        assert_eq!(recreated.stale_in(COORDINATOR, &table), [name()]);
        assert_eq!(recreated.stale_in(COORDINATOR, &table), [name()], "whoever leads by then");
        assert!(recreated.stale_in(GroupId(3), &table).is_empty());

        change(&mut table, &GroupCommand::ForgetTopic { topic: name() });
        commit(&mut table, 101);
        assert!(recreated.stale_in(COORDINATOR, &table).is_empty());
        note(&mut recreated, &metadata, &table);
        assert!(recreated.stale_in(COORDINATOR, &table).is_empty());
    }

    #[test]
    fn a_name_that_was_gone_in_between_is_not_taken_for_the_same_topic() {
        let mut metadata = cluster();
        let mut table = GroupTable::default();
        let mut recreated = Recreated::default();
        make(&mut metadata, 1);
        commit(&mut table, 100);
        note(&mut recreated, &metadata, &table);
        delete(&mut metadata, 1);
        note(&mut recreated, &metadata, &table);
        make(&mut metadata, 2);
        note(&mut recreated, &metadata, &table);
        assert_eq!(recreated.stale_in(COORDINATOR, &table), [name()]);

        // The topic id is dropped once no offsets are left, and the deletion is long ago.
        change(&mut table, &GroupCommand::ForgetTopic { topic: name() });
        delete(&mut metadata, 2);
        for _ in 0..DELETED_KEPT_ENTRIES {
            delete(&mut metadata, 2);
        }
        note(&mut recreated, &metadata, &table);
        assert!(recreated.ids.is_empty());
    }

    #[test]
    fn offsets_in_a_transaction_between_the_deletion_and_the_creation_are_stale_too() {
        for (staged_ms, expected) in [(CREATED_MS - 1, vec![name()]), (CREATED_MS + 1, vec![])] {
            let (mut metadata, mut table) = (cluster(), GroupTable::default());
            let mut recreated = Recreated::default();
            make(&mut metadata, 1);
            note(&mut recreated, &metadata, &table);
            delete(&mut metadata, 1);
            note(&mut recreated, &metadata, &table);
            let session = Session { producer: ProducerId(1), epoch: ProducerEpoch(0) };
            let transaction = Transaction { id: None, session, number: 0 };
            let stage = StageOffsets { transaction, commit: offsets_at(staged_ms), classic: None };
            change(&mut table, &GroupCommand::Stage(stage));
            make(&mut metadata, 2);
            note(&mut recreated, &metadata, &table);
            assert_eq!(recreated.stale_in(COORDINATOR, &table), expected);
        }
    }
}
