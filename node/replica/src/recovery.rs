//! Makes a cluster of one stopped node, after the majority is lost for good.
//!
//! Each of its logs gets an entry that makes it the only voter, so at the next start it commits all
//! that it has. The cluster gets a new id: the lost nodes may be a majority of the old members, and
//! none of their messages may ever count here again.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;

use node_backup::Moment;
use node_core::features::FeatureLevel;
use node_core::ids::{ClusterId, GroupId, ReplicaId};
use node_core::metadata::{GroupKind, GroupRecord, MetadataCommand, MetadataState, Recover};
use node_core::partition::LogCommand;
use node_core::position::RaftPosition;

use crate::cluster_node::{LocalReplica, ReplicaKind};
use node_partition::PartitionMachine;
use node_raft::ReplicaNode;
use node_raft::offline::{self, LogEnd};
use node_storage::entry::{EntryKind, StoredEntry};
use node_storage::identity::NodeIdentity;
use node_storage::{Durability, Engine, WriteBatch, keys, manifest, row};

/// More than the lost nodes can have used, so that no leader epoch stands for two leaders.
const TERMS_SKIPPED: u64 = 1_000;
/// The last entries that are searched for a partition's newest record.
const ENTRIES_SEARCHED: u64 = 100;

/// What a stopped node has. Shows what a recovery would keep and lose.
pub struct Survivor {
    engine: Arc<dyn Engine>,
    identity: NodeIdentity,
    /// After all entries of its log.
    metadata: MetadataState,
    replicas: BTreeMap<GroupId, Kept>,
}

struct Kept {
    id: ReplicaId,
    end: LogEnd,
    /// The time of a partition's last entry.
    time_ms: u64,
}

impl Survivor {
    /// Changes nothing.
    pub fn inspect(engine: Arc<dyn Engine>, identity: NodeIdentity) -> io::Result<Self> {
        let mut replicas = BTreeMap::new();
        for record in manifest::list(&*engine).map_err(io::Error::other)? {
            let replica = LocalReplica::of_manifest(&record).map_err(io::Error::other)?;
            replicas.extend(inspect_replica(&engine, &replica)?.map(|kept| (replica.group, kept)));
        }
        let no_cluster = || io::Error::other("this data directory has no metadata of a cluster");
        let end = replicas.get(&GroupId::METADATA).ok_or_else(no_cluster)?.end;
        let metadata = replay_metadata(&*engine, end.index_last)?;
        if !metadata.members().any(|(node, _)| node == identity.node) {
            return Err(io::Error::other("this node is no member of its cluster"));
        }
        Ok(Self { engine, identity, metadata, replicas })
    }

    /// Writes all changes at once, and returns the cluster's new id.
    pub fn recover(self) -> io::Result<ClusterId> {
        let (survivor, mut batch) = (self.identity.node, WriteBatch::new());
        let lost = self.identity.cluster.ok_or(io::Error::other("this node has no cluster"))?;
        let cluster_id = lost.recovered(survivor, node_runtime::env::random_uuid());
        let address = self.metadata.nodes()[&survivor].address.to_string();
        let kept = self.replicas.iter().map(|(group, kept)| (*group, kept.id)).collect();
        let command = MetadataCommand::Recover(Recover { cluster_id, survivor, kept });
        self.put_topic_ids(&command, &mut batch)?;
        let command = command.encode();
        for (&group, Kept { id, end, .. }) in &self.replicas {
            let node = ReplicaNode { uuid: survivor.0, address: address.clone() };
            let entries = [
                Some((EntryKind::Membership, offline::membership(&[(*id, node)]))),
                (group == GroupId::METADATA).then(|| (EntryKind::Command, command.clone())),
            ];
            let term = end.term + TERMS_SKIPPED;
            for ((kind, payload), index) in entries.into_iter().flatten().zip(end.index_last + 1..)
            {
                offline::put_entry(&mut batch, group, index, &StoredEntry { term, kind, payload });
            }
            offline::put_vote(&mut batch, group, *id, term);
        }
        let level = self.identity.level.max(FeatureLevel::OBJECT_STORE);
        NodeIdentity { cluster: Some(cluster_id), level, ..self.identity }.put(&mut batch);
        self.engine.write(batch, Durability::Synced).map_err(io::Error::other)?;
        Ok(cluster_id)
    }

    /// Gives the replicas the ids that their topics have after the recovery.
    fn put_topic_ids(&self, command: &MetadataCommand, batch: &mut WriteBatch) -> io::Result<()> {
        let mut recovered = self.metadata.clone();
        let last = recovered.applied().ok_or(io::Error::other("the metadata is empty"))?;
        recovered.apply(RaftPosition { index: last.index + 1, ..last }, command);
        for record in manifest::list(&*self.engine).map_err(io::Error::other)? {
            let mut replica = LocalReplica::of_manifest(&record).map_err(io::Error::other)?;
            if let ReplicaKind::Partition { topic_id, .. } = &mut replica.kind
                && let Some(GroupRecord { kind: GroupKind::Partition { topic, .. }, .. }) =
                    recovered.groups().get(&replica.group)
            {
                *topic_id = *topic;
                manifest::put(batch, &replica.to_manifest());
            }
        }
        Ok(())
    }
}

impl fmt::Display for Survivor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others = self.metadata.members().filter(|(node, _)| *node != self.identity.node);
        let mut others = Vec::from_iter(others.map(|(_, node)| node.label.0));
        others.sort_unstable();
        writeln!(f, "node {} becomes the only node of a new cluster", self.identity.label)?;
        writeln!(f, "nodes that can never rejoin with their data: {}", list(&others))?;
        for (name, topic) in self.metadata.topics() {
            let replicas =
                || (0..).zip(&topic.partitions).map(|(it, group)| (it, self.replicas.get(group)));
            let lost = Vec::from_iter(replicas().filter(|it| it.1.is_none()).map(|it| it.0));
            let (all, newest_ms) =
                (topic.partitions.len(), replicas().filter_map(|it| Some(it.1?.time_ms)).max());
            write!(f, "topic {name}: {} of {all} partitions are here", all - lost.len())?;
            if let Some(ms) = newest_ms.filter(|ms| *ms > 0) {
                write!(f, ", last written at {}", Moment(ms))?;
            }
            writeln!(
                f,
                "{}",
                if lost.is_empty() {
                    String::new()
                } else {
                    format!("; LOST, and empty from now on: {}", list(&lost))
                }
            )?;
        }
        let coordinators =
            self.metadata.groups().range(GroupId::COORDINATOR_FIRST..GroupId::PARTITION_FIRST);
        let lost = coordinators.filter(|(group, _)| !self.replicas.contains_key(group)).count();
        if lost > 0 {
            writeln!(
                f,
                "LOST: the group offsets of {lost} of {} coordinators",
                self.metadata.coordinator_count()
            )?;
        }
        writeln!(
            f,
            "what the other nodes have acknowledged without this one is lost: records, group \
             offsets, parts of transactions, topics, users and erasures"
        )?;
        match self.metadata.settings().object_store() {
            Some(url) => writeln!(
                f,
                "the backup may have more: see `quipu backup verify {url}`; the erasures that it \
                 has are repeated if the node reaches the store at its first start"
            ),
            None => Ok(()),
        }
    }
}

/// `None` if the replica has nothing that it could serve.
fn inspect_replica(engine: &Arc<dyn Engine>, replica: &LocalReplica) -> io::Result<Option<Kept>> {
    let group = replica.group;
    let Some(end) = offline::log_end(&**engine, group)? else { return Ok(None) };
    let mut time_ms = 0;
    if let ReplicaKind::Partition { config, .. } = &replica.kind {
        let (machine, _) = PartitionMachine::open(group, engine.clone(), config.checkpoint_list)?;
        // It has received a snapshot whose blocks are newer than its log.
        if machine.state().sealed().is_some_and(|sealed| sealed.index > end.index_last) {
            return Ok(None);
        }
        time_ms = machine.state().time_last().ms();
        for index in end.index_last.saturating_sub(ENTRIES_SEARCHED)..=end.index_last {
            let entry =
                offline::entry(&**engine, group, index)?.filter(|it| it.kind == EntryKind::Command);
            time_ms = time_ms
                .max(entry.and_then(|it| LogCommand::time_of(&it.payload)).map_or(0, |it| it.ms()));
        }
    }
    Ok(Some(Kept { id: replica.replica, end, time_ms }))
}

fn replay_metadata(engine: &dyn Engine, index_last: u64) -> io::Result<MetadataState> {
    let snapshot =
        row::get(engine, &keys::snapshot(GroupId::METADATA)).map_err(io::Error::other)?;
    let metadata =
        snapshot.map(MetadataState::decode_snapshot).transpose().map_err(io::Error::other)?;
    let mut metadata = metadata.unwrap_or_default();
    for index in metadata.applied().map_or(0, |applied| applied.index + 1)..=index_last {
        let missing = || io::Error::other(format!("entry {index} of the metadata is missing"));
        let entry = offline::entry(engine, GroupId::METADATA, index)?.ok_or_else(missing)?;
        let at = RaftPosition { term: entry.term, index };
        match entry.kind {
            EntryKind::Command => drop(
                metadata
                    .apply(at, &MetadataCommand::decode(entry.payload).map_err(io::Error::other)?),
            ),
            EntryKind::Blank | EntryKind::Membership => metadata.apply_blank(at),
        }
    }
    Ok(metadata)
}

fn list(numbers: &[u64]) -> String {
    match numbers {
        [] => "none".to_owned(),
        numbers => Vec::from_iter(numbers.iter().map(u64::to_string)).join(", "),
    }
}
