//! The commands after a disaster: a survivor becomes the whole cluster, or a cluster takes the
//! place of one that is restored from its backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::lineage::derived_uuid;
use super::{
    GroupKind, Lineage, MetadataOutcome, MetadataState, NodeState, Replica, Restore, Restores,
    backup, restores,
};
use crate::access::SYSTEM_TOPIC_IDS;
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::ids::{ClusterId, GroupId, NodeUuid, ReplicaId, TopicId};
use crate::limits::{GROUPS_MAX, OFFSET_MAX, REMOVED_NODES_MAX};

/// More producer ids than a cluster gives out in the entries that are lost.
const PRODUCER_IDS_SKIPPED: u64 = 1 << 32;

/// See [`MetadataCommand::Recover`](super::MetadataCommand::Recover).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recover {
    /// A new id, so that no message of the lost nodes is accepted.
    pub cluster_id: ClusterId,
    pub survivor: NodeUuid,
    /// Its usable replicas. The other groups begin again, empty.
    pub kept: BTreeMap<GroupId, ReplicaId>,
}

impl MetadataState {
    /// No producer has this id or a later one.
    #[must_use]
    pub fn producer_next(&self) -> u64 {
        self.producer_next
    }

    /// No group has this id or a later one.
    #[must_use]
    pub fn group_next(&self) -> GroupId {
        self.group_next
    }
}

pub(super) fn skip_producer_ids(metadata: &mut MetadataState, known_end: u64) -> MetadataOutcome {
    let next = known_end.saturating_add(PRODUCER_IDS_SKIPPED).min(OFFSET_MAX / 2);
    metadata.producer_next = metadata.producer_next.max(next);
    MetadataOutcome::Configured
}

pub(super) fn recover(metadata: &mut MetadataState, recover: &Recover) -> MetadataOutcome {
    let Recover { cluster_id, survivor, kept } = recover;
    let Some(record) = metadata.nodes.get_mut(survivor).filter(|record| record.is_member()) else {
        return MetadataOutcome::UnknownNode;
    };
    record.node_state = NodeState::Active;
    // An earlier recovery has hidden topics that were serving.
    if metadata.restores.running.as_ref().is_some_and(|restore| !restore.plan.is_empty()) {
        restores::cancel_restore(metadata);
    }
    metadata.topics.append(&mut metadata.hidden);
    let lost = metadata.nodes.extract_if(.., |node, _| node != survivor).map(|(node, _)| node);
    let lost = Vec::from_iter(lost.filter(|node| !metadata.removed.contains(node)));
    metadata.removed.extend(lost);
    metadata.removed.drain(..metadata.removed.len().saturating_sub(REMOVED_NODES_MAX));
    metadata.groups.retain(|_, group| !group.is_deleted());
    for group in Vec::from_iter(metadata.groups.keys().copied()) {
        let id = kept.get(&group).copied().filter(|id| *id < metadata.replica_next);
        let id = id.unwrap_or_else(|| metadata.next_replica());
        let record = metadata.groups.get_mut(&group).expect("it was just there");
        record.replicas = vec![Replica { id, node: *survivor, voter: true }];
        (record.founders, record.retiring) = (vec![id], Vec::new());
    }
    for topic in metadata.topics.values_mut() {
        topic.replication_factor = 1;
        // Or a lost partition would be restored again, with the records erased since.
        topic.config.forget_restore();
    }
    if metadata.level >= FeatureLevel::BACKUP_RECORD {
        renew_topics(metadata, *cluster_id);
        let store = metadata.settings.object_store().map(str::to_owned);
        backup::leave_folder(metadata, store.as_deref(), true);
        Arc::make_mut(&mut metadata.backup).folder = None;
    }
    metadata.cluster_id = Some(*cluster_id);
    metadata.level = metadata.level.max(FeatureLevel::OBJECT_STORE);
    skip_producer_ids(metadata, metadata.producer_next)
}

/// Gives each topic a new id, because the offsets of lost records are used again. The topics
/// are hidden until the survivor knows the ends of their partitions.
fn renew_topics(metadata: &mut MetadataState, cluster: ClusterId) {
    metadata
        .hidden
        .extend(metadata.topics.extract_if(.., |_, it| !SYSTEM_TOPIC_IDS.contains(&it.id)));
    let mut ids = BTreeMap::new();
    for (name, topic) in &mut metadata.hidden {
        let mut lineage = Lineage::after(name, topic, 0);
        // A recovery that was never finished has left no records of its own.
        if topic.lineage.ancestors.first().is_some_and(|parent| parent.ends.is_empty()) {
            lineage.ancestors.remove(0);
        }
        lineage.salt = Some(topic.salt());
        let id = TopicId(derived_uuid(&[cluster.0.as_bytes(), topic.id.0.as_bytes()]));
        ids.insert(std::mem::replace(&mut topic.id, id), id);
        topic.lineage = Arc::new(lineage);
    }
    let renew = |id: &mut TopicId| *id = ids.get(id).copied().unwrap_or(*id);
    for group in metadata.groups.values_mut() {
        if let GroupKind::Partition { topic, .. } = &mut group.kind {
            renew(topic);
        }
    }
    for erasure in Arc::make_mut(&mut metadata.erasures).values_mut() {
        renew(&mut Arc::make_mut(erasure).request.topic_id);
    }
    metadata.restores = Arc::new(Restores { running: Some(Restore::default()), finished: vec![] });
}

impl Recover {
    pub(super) fn write(&self, writer: &mut Writer) {
        self.cluster_id.write(writer);
        self.survivor.write(writer);
        writer.list(&Vec::from_iter(&self.kept), GROUPS_MAX, |writer, (group, replica)| {
            group.write(writer);
            replica.write(writer);
        });
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Recover, DecodeError> {
        let (cluster_id, survivor) = (ClusterId::read(reader)?, NodeUuid::read(reader)?);
        let kept = reader.list(GROUPS_MAX, 12, |reader| {
            Ok((GroupId::read(reader)?, ReplicaId::read(reader)?))
        })?;
        Ok(Recover { cluster_id, survivor, kept: kept.into_iter().collect() })
    }
}
