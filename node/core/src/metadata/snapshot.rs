//! The snapshot encoding of the metadata group; see `docs/formats/checkpoints.md`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::topic_commands::partitions_max;
use super::{
    BackupRecord, GroupKind, GroupRecord, Lineage, MetadataState, MoreAddresses, NodeRecord,
    NodeState, Replica, Restores, SigningKey, TopicRecord, erasures,
};
use crate::access::AccessChanges;
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::ids::{
    ClusterId, GroupId, NodeAddress, NodeLabel, NodeUuid, NodeVersion, RackName, ReplicaId,
    TopicId, TopicName,
};
use crate::limits::{
    GROUP_REPLICAS_MAX, GROUPS_MAX, NODE_RECORDS_MAX, OFFSET_MAX, REMOVED_NODES_MAX,
};
use crate::partition::Membership;
use crate::position::RaftPosition;
use crate::settings::Settings;
use crate::time::EntryTime;
use crate::topic_config::TopicConfig;

/// The format of quipu 0.1.
const VERSION_FIRST: u8 = 1;
/// Adds the feature level, node states and racks, removed nodes, the names of deleted topics, and
/// the topics' `keys` setting.
const VERSION_LEVELS: u8 = 2;
/// Adds the nodes' Kafka addresses and the topics' cleanup policies.
const VERSION_KAFKA: u8 = 3;
/// Adds the topics' event settings and the access tables.
const VERSION_EVENTS: u8 = 4;
/// Adds tagged sections at the end.
const VERSION_SECTIONS: u8 = 5;

const SECTION_END: u8 = 0;
const SECTION_TOPIC_OVERRIDES: u8 = 1;
const SECTION_SETTINGS: u8 = 2;
const SECTION_MORE_ADDRESSES: u8 = 3;
const SECTION_ERASURES: u8 = 4;
const SECTION_SIGNING_KEY: u8 = 5;
const SECTION_BACKUP: u8 = 6;
/// Restores, the lineages of topics, and which topics are hidden.
const SECTION_RESTORES: u8 = 7;

const KIND_METADATA: u8 = 1;
const KIND_COORDINATOR: u8 = 2;
const KIND_PARTITION: u8 = 3;

impl MetadataState {
    /// The whole state in one buffer; the same bytes on every replica.
    #[must_use]
    pub fn encode_snapshot(&self) -> Bytes {
        let mut all = Cow::Borrowed(self);
        if !self.hidden.is_empty() {
            all.to_mut().topics.extend(self.hidden.clone());
        }
        encode(&all)
    }

    /// Reads what [`MetadataState::encode_snapshot`] wrote.
    pub fn decode_snapshot(bytes: Bytes) -> Result<MetadataState, DecodeError> {
        let version = match bytes.first() {
            Some(&older @ (VERSION_FIRST..=VERSION_EVENTS)) => older,
            _ => VERSION_SECTIONS,
        };
        let mut reader = Reader::with_checksum("metadata snapshot", version, bytes)?;
        let level = match version {
            VERSION_FIRST => FeatureLevel::FIRST,
            _ => FeatureLevel::read(&mut reader)?,
        };
        let mut state = MetadataState {
            level,
            applied: RaftPosition::read_option(&mut reader)?,
            membership: Membership::read_option(&mut reader)?,
            cluster_id: reader.option(ClusterId::read)?,
            coordinators: reader.u32()?,
            group_next: GroupId::read(&mut reader)?,
            replica_next: ReplicaId::read(&mut reader)?,
            producer_next: reader.u64()?,
            ..MetadataState::default()
        };
        state.nodes = read_map(&mut reader, NODE_RECORDS_MAX, NodeUuid::read, NodeRecord::read)?;
        state.topics = read_map(&mut reader, GROUPS_MAX, TopicName::read, TopicRecord::read)?;
        state.groups = read_map(&mut reader, GROUPS_MAX, GroupId::read, GroupRecord::read)?;
        if version >= VERSION_LEVELS {
            read_membership(&mut state, &mut reader)?;
        }
        if version >= VERSION_KAFKA {
            for node in state.nodes.values_mut() {
                node.kafka_address = reader.option(NodeAddress::read)?;
            }
            for topic in state.topics.values_mut() {
                topic.config.read_cleanup(&mut reader)?;
            }
        }
        if version >= VERSION_EVENTS {
            state
                .topics
                .values_mut()
                .try_for_each(|topic| topic.config.read_events(&mut reader))?;
            let access = state.access.changed(&AccessChanges::read(&mut reader)?);
            state.access =
                access.map_err(|_| reader.invalid("tables of access that can't be"))?.into();
        }
        if version >= VERSION_SECTIONS {
            read_sections(&mut state, &mut reader)?;
        }
        check(&state, &reader)?;
        reader.finish()?;
        Ok(state)
    }

    /// For a planted bug: rewrites a snapshot as a build that strips the feature levels from node
    /// versions would.
    #[cfg(quipu_zoo)]
    #[must_use]
    pub fn snapshot_without_levels(snapshot: Bytes) -> Bytes {
        let Ok(mut state) = MetadataState::decode_snapshot(snapshot.clone()) else {
            return snapshot;
        };
        for node in state.nodes.values_mut() {
            node.version = NodeVersion::new(node.version.build()).expect("a part of one");
        }
        state.encode_snapshot()
    }
}

/// `topics` must have the hidden ones too.
fn encode(metadata: &MetadataState) -> Bytes {
    let mut writer = Writer::default();
    // Write the format of the finalized level, so that older builds can read it. Nothing is
    // lost: commands that set newer fields are not admitted at that level.
    let version = match metadata.level {
        FeatureLevel::FIRST => VERSION_FIRST,
        level if level < FeatureLevel::KAFKA => VERSION_LEVELS,
        FeatureLevel::KAFKA => VERSION_KAFKA,
        FeatureLevel::EVENTS => VERSION_EVENTS,
        _ => VERSION_SECTIONS,
    };
    writer.u8(version);
    if version >= VERSION_LEVELS {
        metadata.level.write(&mut writer);
    }
    RaftPosition::write_option(metadata.applied, &mut writer);
    Membership::write_option(metadata.membership.as_ref(), &mut writer);
    writer.option(metadata.cluster_id, |writer, id| id.write(writer));
    writer.u32(metadata.coordinators);
    metadata.group_next.write(&mut writer);
    metadata.replica_next.write(&mut writer);
    writer.u64(metadata.producer_next);
    writer.count(metadata.nodes.len());
    for (uuid, node) in &metadata.nodes {
        uuid.write(&mut writer);
        node.write(&mut writer);
    }
    writer.count(metadata.topics.len());
    for (name, topic) in &metadata.topics {
        name.write(&mut writer);
        topic.write(&mut writer);
    }
    writer.count(metadata.groups.len());
    for (id, group) in &metadata.groups {
        id.write(&mut writer);
        group.write(&mut writer);
    }
    if version >= VERSION_LEVELS {
        write_membership(metadata, &mut writer);
    }
    if version >= VERSION_KAFKA {
        for node in metadata.nodes.values() {
            let address = node.kafka_address.as_ref();
            writer.option(address, |writer, address| address.write(writer));
        }
        for topic in metadata.topics.values() {
            topic.config.write_cleanup(&mut writer);
        }
    }
    if version >= VERSION_EVENTS {
        metadata.topics.values().for_each(|topic| topic.config.write_events(&mut writer));
        metadata.access.as_changes().write(&mut writer);
    }
    if version >= VERSION_SECTIONS {
        write_sections(metadata, &mut writer);
    }
    writer.finish_with_checksum()
}

/// Writes the non-empty sections, ascending by tag. A new section therefore does not change the
/// encoding of states that don't use it.
fn write_sections(metadata: &MetadataState, writer: &mut Writer) {
    if metadata.topics.values().any(|topic| topic.config.known_since() >= FeatureLevel::SETTINGS) {
        writer.u8(SECTION_TOPIC_OVERRIDES);
        metadata.topics.values().for_each(|topic| topic.config.write_overrides(writer));
    }
    if metadata.settings != Settings::default() {
        writer.u8(SECTION_SETTINGS);
        metadata.settings.write(writer);
    }
    if metadata.nodes.values().any(|node| node.more_addresses != MoreAddresses::default()) {
        writer.u8(SECTION_MORE_ADDRESSES);
        metadata.nodes.values().for_each(|node| node.more_addresses.write(writer));
    }
    if !metadata.erasures.is_empty() {
        writer.u8(SECTION_ERASURES);
        erasures::write_erasures(metadata, writer);
    }
    if let Some(key) = metadata.signing_key {
        writer.u8(SECTION_SIGNING_KEY);
        writer.raw(&key.0);
    }
    if *metadata.backup != BackupRecord::default() {
        writer.u8(SECTION_BACKUP);
        metadata.backup.write(writer);
    }
    let has_lineage = metadata.topics.values().any(|topic| !topic.lineage.ancestors.is_empty());
    if has_lineage || *metadata.restores != Restores::default() {
        writer.u8(SECTION_RESTORES);
        metadata.restores.write(writer);
        for (name, topic) in &metadata.topics {
            topic.lineage.write(writer);
            writer.bool(metadata.hidden.contains_key(name));
        }
    }
    writer.u8(SECTION_END);
}

fn read_sections(metadata: &mut MetadataState, reader: &mut Reader) -> Result<(), DecodeError> {
    let mut previous = SECTION_END;
    loop {
        let tag = reader.u8()?;
        match tag {
            SECTION_END => return Ok(()),
            _ if tag <= previous => return Err(reader.invalid("sections are not ascending")),
            SECTION_TOPIC_OVERRIDES => {
                for topic in metadata.topics.values_mut() {
                    topic.config.read_overrides(reader)?;
                }
            }
            SECTION_SETTINGS => metadata.settings = Settings::read(reader)?,
            SECTION_MORE_ADDRESSES => {
                for node in metadata.nodes.values_mut() {
                    node.more_addresses = MoreAddresses::read(reader)?;
                }
            }
            SECTION_ERASURES => erasures::read_erasures(metadata, reader)?,
            SECTION_SIGNING_KEY => metadata.signing_key = Some(SigningKey(reader.array()?)),
            SECTION_BACKUP => metadata.backup = BackupRecord::read(reader)?.into(),
            SECTION_RESTORES => {
                metadata.restores = Restores::read(reader)?.into();
                for (name, mut topic) in std::mem::take(&mut metadata.topics) {
                    topic.lineage = Lineage::read(reader)?.into();
                    let topics =
                        if reader.bool()? { &mut metadata.hidden } else { &mut metadata.topics };
                    topics.insert(name, topic);
                }
            }
            _ => return Err(reader.unknown_kind(tag)),
        }
        previous = tag;
    }
}

fn write_membership(metadata: &MetadataState, writer: &mut Writer) {
    for node in metadata.nodes.values() {
        node.node_state.write(writer);
        writer.option(node.rack.as_ref(), |writer, rack| rack.write(writer));
    }
    writer.list(&metadata.removed, REMOVED_NODES_MAX, |writer, node| node.write(writer));
    for group in metadata.groups.values().filter(|group| group.is_deleted()) {
        writer.option(group.topic_was.as_ref(), |writer, topic| topic.write(writer));
    }
    for topic in metadata.topics.values() {
        topic.config.write_keys(writer);
    }
}

fn read_membership(metadata: &mut MetadataState, reader: &mut Reader) -> Result<(), DecodeError> {
    for node in metadata.nodes.values_mut() {
        node.node_state = NodeState::read(reader)?;
        node.rack = reader.option(RackName::read)?;
    }
    metadata.removed = reader.list(REMOVED_NODES_MAX, 16, NodeUuid::read)?;
    for group in metadata.groups.values_mut().filter(|group| group.is_deleted()) {
        group.topic_was = reader.option(TopicName::read)?;
    }
    for topic in metadata.topics.values_mut() {
        topic.config.read_keys(reader)?;
    }
    Ok(())
}

/// Validates the invariants that apply relies on.
fn check(metadata: &MetadataState, reader: &Reader) -> Result<(), DecodeError> {
    if metadata.cluster_id.is_none() && metadata.level > FeatureLevel::FIRST {
        return Err(reader.invalid("a feature level without a cluster"));
    }
    if metadata.replica_next.0 > OFFSET_MAX || metadata.producer_next > OFFSET_MAX {
        return Err(reader.invalid("a counter is out of range"));
    }
    if metadata.cluster_id.is_some() != metadata.groups.contains_key(&GroupId::METADATA) {
        return Err(reader.invalid("a cluster without metadata group, or the reverse"));
    }
    let mut partitions = metadata.all_topics().flat_map(|(_, topic)| &topic.partitions);
    if !partitions.all(|partition| metadata.groups.contains_key(partition)) {
        return Err(reader.invalid("a topic's partition is missing"));
    }
    if metadata.groups.keys().next_back().is_some_and(|last| *last >= metadata.group_next) {
        return Err(reader.invalid("a group was never given out"));
    }
    let group = metadata.groups.get(&GroupId::METADATA);
    let on_metadata: BTreeSet<NodeUuid> =
        group.iter().flat_map(|group| &group.replicas).map(|replica| replica.node).collect();
    if !metadata.members().all(|(member, _)| on_metadata.contains(&member)) {
        return Err(reader.invalid("a member has no replica of the metadata group"));
    }
    let mut ids = BTreeSet::new();
    for group in metadata.groups.values() {
        for replica in group.replicas.iter().chain(&group.retiring) {
            if replica.id >= metadata.replica_next || !ids.insert(replica.id) {
                return Err(reader.invalid("a replica id was never given out, or twice"));
            }
            if !metadata.nodes.contains_key(&replica.node) {
                return Err(reader.invalid("a replica is on no node"));
            }
        }
    }
    Ok(())
}

fn read_map<K: Ord, V>(
    reader: &mut Reader,
    limit: usize,
    key: fn(&mut Reader) -> Result<K, DecodeError>,
    value: fn(&mut Reader) -> Result<V, DecodeError>,
) -> Result<BTreeMap<K, V>, DecodeError> {
    let mut map = BTreeMap::new();
    for _ in 0..reader.count(limit, 4)? {
        if map.insert(key(reader)?, value(reader)?).is_some() {
            return Err(reader.invalid("a key stands there twice"));
        }
    }
    Ok(map)
}

impl NodeRecord {
    fn write(&self, writer: &mut Writer) {
        self.label.write(writer);
        self.address.write(writer);
        self.version.write(writer);
        writer.option(self.replaced_by, |writer, by| by.write(writer));
    }

    fn read(reader: &mut Reader) -> Result<NodeRecord, DecodeError> {
        Ok(NodeRecord {
            label: NodeLabel::read(reader)?,
            address: NodeAddress::read(reader)?,
            version: NodeVersion::read(reader)?,
            replaced_by: reader.option(NodeUuid::read)?,
            node_state: NodeState::Active,
            rack: None,
            kafka_address: None,
            more_addresses: MoreAddresses::default(),
        })
    }
}

impl TopicRecord {
    fn write(&self, writer: &mut Writer) {
        self.id.write(writer);
        writer.u32(self.replication_factor);
        self.config.write(writer);
        writer.u64(self.created_at.0);
        writer.list(&self.partitions, partitions_max(), |writer, group| group.write(writer));
    }

    fn read(reader: &mut Reader) -> Result<TopicRecord, DecodeError> {
        Ok(TopicRecord {
            id: TopicId::read(reader)?,
            replication_factor: reader.u32()?,
            config: TopicConfig::read(reader)?,
            created_at: EntryTime(reader.u64()?),
            partitions: reader.list(partitions_max(), 4, GroupId::read)?,
            lineage: Arc::default(),
        })
    }
}

impl GroupRecord {
    fn write(&self, writer: &mut Writer) {
        match self.kind {
            GroupKind::Metadata => writer.u8(KIND_METADATA),
            GroupKind::Coordinator => writer.u8(KIND_COORDINATOR),
            GroupKind::Partition { topic, index } => {
                writer.u8(KIND_PARTITION);
                topic.write(writer);
                writer.u32(index);
            }
        }
        writer.list(&self.replicas, GROUP_REPLICAS_MAX, Replica::write);
        writer.list(&self.founders, GROUP_REPLICAS_MAX, |writer, id| id.write(writer));
        writer.list(&self.retiring, GROUP_REPLICAS_MAX, Replica::write);
    }

    fn read(reader: &mut Reader) -> Result<GroupRecord, DecodeError> {
        let kind = match reader.u8()? {
            KIND_METADATA => GroupKind::Metadata,
            KIND_COORDINATOR => GroupKind::Coordinator,
            KIND_PARTITION => {
                GroupKind::Partition { topic: TopicId::read(reader)?, index: reader.u32()? }
            }
            kind => return Err(reader.unknown_kind(kind)),
        };
        Ok(GroupRecord {
            kind,
            replicas: reader.list(GROUP_REPLICAS_MAX, 25, Replica::read)?,
            founders: reader.list(GROUP_REPLICAS_MAX, 8, ReplicaId::read)?,
            retiring: reader.list(GROUP_REPLICAS_MAX, 25, Replica::read)?,
            topic_was: None,
        })
    }
}

impl Replica {
    fn write(writer: &mut Writer, replica: &Replica) {
        replica.id.write(writer);
        replica.node.write(writer);
        writer.bool(replica.voter);
    }

    fn read(reader: &mut Reader) -> Result<Replica, DecodeError> {
        Ok(Replica {
            id: ReplicaId::read(reader)?,
            node: NodeUuid::read(reader)?,
            voter: reader.bool()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::metadata::{Bootstrap, NodeSpec};

    #[test]
    fn a_snapshot_that_would_give_out_an_id_twice_or_out_of_range_is_refused() {
        let node = NodeSpec {
            uuid: NodeUuid(Uuid::from_u128(1)),
            label: NodeLabel(1),
            address: NodeAddress::new("127.0.0.1:9001").expect("an address"),
            version: NodeVersion::new("0.1.0").expect("a version"),
        };
        let cluster_id = ClusterId(Uuid::from_u128(7));
        let mut valid = MetadataState::default();
        super::super::nodes::bootstrap(
            &mut valid,
            &Bootstrap { cluster_id, members: vec![node], coordinators: 1 },
        );
        let decodes = |change: fn(&mut MetadataState)| {
            let mut state = valid.clone();
            change(&mut state);
            MetadataState::decode_snapshot(state.encode_snapshot()).is_ok()
        };
        assert!(decodes(|state| state.replica_next.0 = OFFSET_MAX));
        assert!(decodes(|state| state.producer_next = OFFSET_MAX));
        assert!(!decodes(|state| state.replica_next.0 = OFFSET_MAX + 1));
        assert!(!decodes(|state| state.producer_next = OFFSET_MAX + 1));
        assert!(!decodes(|state| state.replica_next.0 -= 1));
        assert!(!decodes(|state| state.group_next = GroupId::COORDINATOR_FIRST));
    }
}
