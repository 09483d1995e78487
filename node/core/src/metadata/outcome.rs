//! The results of metadata commands. They have an encoding because the leader returns them to the
//! node that forwarded the command; see `docs/formats/commands.md`.

use bytes::Bytes;

use super::PlacementError;
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::ids::{ClusterId, GroupId, NodeLabel, NodeUuid, ReplicaId, TopicId};

const VERSION: u8 = 1;

/// The result of applying a metadata command. A rejected command changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetadataOutcome {
    /// The cluster was created, by this command or an earlier attempt.
    Bootstrapped,
    /// A different cluster, with this id, already exists.
    AlreadyBootstrapped { cluster_id: ClusterId },
    /// The bootstrap command is invalid.
    InvalidBootstrap { fault: InvalidBootstrapError },
    /// There is no cluster yet, so only a bootstrap is accepted.
    NotBootstrapped,
    /// A new node was registered.
    NodeAdded,
    /// A known node was updated, perhaps with a new address, label or version.
    NodeUpdated,
    /// The node replaced a lost one.
    NodeReplaced {
        /// The lost node.
        old: NodeUuid,
        /// The number of replicas taken over, under new replica ids.
        replicas: u32,
    },
    /// The node `by` already has the label.
    LabelTaken { by: NodeUuid },
    /// This node was replaced by the node `by`, and must not continue with its old disk.
    NodeWasReplaced { by: NodeUuid },
    /// The cluster has reached its limit of nodes.
    TooManyNodes { limit: u32 },
    /// The topic was created, by this command or an earlier attempt.
    TopicCreated,
    /// The topic with this id already has the name.
    TopicExists { id: TopicId },
    /// The replication factor is not 1, 3 or 5, or exceeds the number of nodes.
    InvalidReplication { wanted: u32, nodes: u32 },
    /// The partition count is 0 or over the limit.
    InvalidPartitions { wanted: u32, limit: u32 },
    /// The cluster has reached its limit of Raft groups.
    TooManyGroups { limit: u32 },
    /// The settings are changed.
    TopicAltered,
    /// The partitions were added, by this command or an earlier attempt.
    PartitionsAdded,
    /// The topic already has more partitions than requested, and can't shrink.
    FewerPartitions {
        /// The current partition count.
        has: u32,
    },
    /// The topic indexes its keys or has unique ids, so it can't grow: keys would map to other
    /// partitions and lose their history.
    KeysStay,
    /// All changes of users, tokens, rules and quotas were made.
    AccessChanged,
    /// An access change names a user that does not exist, so none was made.
    UnknownUser,
    /// The access tables would exceed their limit.
    AccessFull,
    /// The settings were stored, by this command or an earlier attempt.
    Configured,
    /// The settings changed after the proposer read them.
    SettingsStale,
    /// The settings of all topics, nodes and groups would exceed their limit.
    SettingsFull,
    /// The erasure was begun, by this command or an earlier attempt.
    ErasureBegun { id: u64 },
    /// The cluster has reached its limit of open erasures.
    ErasuresFull,
    /// A restore that is not finished has a topic of this name.
    TopicRestoring,
    /// One of the settings can only be set when the topic is created.
    SettingFixed,
    /// The topic is deleted; its replicas retire.
    TopicDeleted,
    /// There is no such topic.
    UnknownTopic,
    /// The producer ids `first` to `first + count - 1` belong to the caller permanently.
    ProducerIds {
        first: u64,
        /// May differ from the requested count.
        count: u32,
    },
    /// The retired replicas were dropped from the group's record.
    Settled {
        /// The number of the group's replicas that are still retiring.
        retiring: u32,
    },
    /// There is no such group.
    UnknownGroup { group: GroupId },
    /// The node has a new replica of the group, from this command or an earlier attempt.
    ReplicaReplaced { new: ReplicaId },
    /// The node has no such replica, or the group has too many retiring replicas.
    ReplicaNotReplaced,
    /// The feature level is finalized, by this command or by an earlier one.
    LevelFinalized {
        /// The finalized level, which may be higher than requested.
        level: FeatureLevel,
    },
    /// This member does not support the requested level.
    LevelRefused { node: NodeUuid },
    /// The registering node does not support the cluster's level.
    LevelNotSupported { level: FeatureLevel },
    /// The command belongs to a level that is not finalized.
    LevelTooLow {
        /// The level that the command needs.
        needed: FeatureLevel,
    },
    /// There is no such node, or none any more.
    UnknownNode,
    /// The node has the requested state.
    NodeStateSet,
    /// Without the node, some group could not keep its replication factor.
    ReplicationNotKept {
        /// The largest such group, or the metadata group if there is no other node at all.
        group: GroupId,
    },
    /// The node is being removed, and the removal must be cancelled first.
    NodeIsRemoving,
    /// The group's replicas are on the requested nodes, or are being moved there.
    Placed,
    /// The replica assignment was rejected.
    NotPlaced { fault: PlacementError },
    /// The node is no longer a member.
    NodeRemoved,
    /// The node still holds replicas, or is not being removed.
    NodeHoldsReplicas {
        /// The number of groups with a replica on the node; 0 if it is not being removed.
        groups: u32,
    },
    /// The node was removed earlier, and must not return with its old disk.
    NodeWasRemoved,
    /// A deleted topic of this name may still have enough replicas on disk to acknowledge appends.
    /// The command succeeds once they are gone.
    TopicNotGone,
}

/// Why a bootstrap command is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidBootstrapError {
    NoMembers,
    TooManyMembers,
    /// Two nodes have the same label.
    LabelTwice {
        label: NodeLabel,
    },
    /// A node is listed twice.
    NodeTwice {
        node: NodeUuid,
    },
    /// The number of coordinators is 0 or over the limit.
    Coordinators,
    /// There is no feature level that all members support.
    Levels,
}

impl MetadataOutcome {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(32);
        writer.u8(VERSION);
        writer.u8(self.kind());
        match *self {
            MetadataOutcome::Bootstrapped
            | MetadataOutcome::NotBootstrapped
            | MetadataOutcome::NodeAdded
            | MetadataOutcome::NodeUpdated
            | MetadataOutcome::TopicCreated
            | MetadataOutcome::TopicAltered
            | MetadataOutcome::SettingFixed
            | MetadataOutcome::TopicDeleted
            | MetadataOutcome::UnknownTopic
            | MetadataOutcome::ReplicaNotReplaced
            | MetadataOutcome::UnknownNode
            | MetadataOutcome::NodeStateSet
            | MetadataOutcome::NodeIsRemoving
            | MetadataOutcome::Placed
            | MetadataOutcome::NodeRemoved
            | MetadataOutcome::NodeWasRemoved
            | MetadataOutcome::TopicNotGone
            | MetadataOutcome::PartitionsAdded
            | MetadataOutcome::AccessChanged
            | MetadataOutcome::UnknownUser
            | MetadataOutcome::AccessFull
            | MetadataOutcome::Configured
            | MetadataOutcome::SettingsStale
            | MetadataOutcome::SettingsFull
            | MetadataOutcome::ErasuresFull
            | MetadataOutcome::TopicRestoring
            | MetadataOutcome::KeysStay => {}
            MetadataOutcome::AlreadyBootstrapped { cluster_id } => cluster_id.write(&mut writer),
            MetadataOutcome::InvalidBootstrap { fault } => fault.write(&mut writer),
            MetadataOutcome::NodeReplaced { old, replicas } => {
                old.write(&mut writer);
                writer.u32(replicas);
            }
            MetadataOutcome::LabelTaken { by } | MetadataOutcome::NodeWasReplaced { by } => {
                by.write(&mut writer);
            }
            MetadataOutcome::TooManyNodes { limit } | MetadataOutcome::TooManyGroups { limit } => {
                writer.u32(limit);
            }
            MetadataOutcome::TopicExists { id } => id.write(&mut writer),
            MetadataOutcome::InvalidReplication { wanted, nodes: most }
            | MetadataOutcome::InvalidPartitions { wanted, limit: most } => {
                writer.u32(wanted);
                writer.u32(most);
            }
            MetadataOutcome::ErasureBegun { id } => writer.u64(id),
            MetadataOutcome::ProducerIds { first, count } => {
                writer.u64(first);
                writer.u32(count);
            }
            MetadataOutcome::Settled { retiring: count }
            | MetadataOutcome::FewerPartitions { has: count } => writer.u32(count),
            MetadataOutcome::UnknownGroup { group }
            | MetadataOutcome::ReplicationNotKept { group } => group.write(&mut writer),
            MetadataOutcome::NotPlaced { fault } => fault.write(&mut writer),
            MetadataOutcome::NodeHoldsReplicas { groups } => writer.u32(groups),
            MetadataOutcome::ReplicaReplaced { new } => new.write(&mut writer),
            MetadataOutcome::LevelRefused { node } => node.write(&mut writer),
            MetadataOutcome::LevelFinalized { level }
            | MetadataOutcome::LevelNotSupported { level }
            | MetadataOutcome::LevelTooLow { needed: level } => level.write(&mut writer),
        }
        writer.finish()
    }

    /// Reads what [`MetadataOutcome::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<MetadataOutcome, DecodeError> {
        let mut reader = Reader::new("metadata outcome", bytes);
        reader.version(VERSION)?;
        let kind = reader.u8()?;
        let outcome = MetadataOutcome::read(kind, &mut reader)?;
        reader.finish()?;
        Ok(outcome)
    }

    fn kind(&self) -> u8 {
        match self {
            MetadataOutcome::Bootstrapped => 1,
            MetadataOutcome::AlreadyBootstrapped { .. } => 2,
            MetadataOutcome::InvalidBootstrap { .. } => 3,
            MetadataOutcome::NotBootstrapped => 4,
            MetadataOutcome::NodeAdded => 5,
            MetadataOutcome::NodeUpdated => 6,
            MetadataOutcome::NodeReplaced { .. } => 7,
            MetadataOutcome::LabelTaken { .. } => 8,
            MetadataOutcome::NodeWasReplaced { .. } => 9,
            MetadataOutcome::TooManyNodes { .. } => 10,
            MetadataOutcome::TopicCreated => 11,
            MetadataOutcome::TopicExists { .. } => 12,
            MetadataOutcome::InvalidReplication { .. } => 13,
            MetadataOutcome::InvalidPartitions { .. } => 14,
            MetadataOutcome::TooManyGroups { .. } => 15,
            MetadataOutcome::TopicAltered => 16,
            MetadataOutcome::SettingFixed => 17,
            MetadataOutcome::TopicDeleted => 18,
            MetadataOutcome::UnknownTopic => 19,
            MetadataOutcome::ProducerIds { .. } => 20,
            MetadataOutcome::Settled { .. } => 21,
            MetadataOutcome::UnknownGroup { .. } => 22,
            MetadataOutcome::ReplicaReplaced { .. } => 23,
            MetadataOutcome::ReplicaNotReplaced => 24,
            MetadataOutcome::LevelFinalized { .. } => 25,
            MetadataOutcome::LevelRefused { .. } => 26,
            MetadataOutcome::LevelNotSupported { .. } => 27,
            MetadataOutcome::LevelTooLow { .. } => 28,
            MetadataOutcome::UnknownNode => 32,
            MetadataOutcome::NodeStateSet => 33,
            MetadataOutcome::ReplicationNotKept { .. } => 34,
            MetadataOutcome::NodeIsRemoving => 35,
            MetadataOutcome::Placed => 36,
            MetadataOutcome::NotPlaced { .. } => 37,
            MetadataOutcome::NodeRemoved => 38,
            MetadataOutcome::NodeHoldsReplicas { .. } => 39,
            MetadataOutcome::NodeWasRemoved => 40,
            MetadataOutcome::TopicNotGone => 41,
            MetadataOutcome::PartitionsAdded => 42,
            MetadataOutcome::FewerPartitions { .. } => 43,
            MetadataOutcome::KeysStay => 44,
            MetadataOutcome::AccessChanged => 45,
            MetadataOutcome::UnknownUser => 46,
            MetadataOutcome::AccessFull => 47,
            MetadataOutcome::Configured => 48,
            MetadataOutcome::SettingsStale => 49,
            MetadataOutcome::SettingsFull => 50,
            MetadataOutcome::ErasureBegun { .. } => 60,
            MetadataOutcome::ErasuresFull => 61,
            MetadataOutcome::TopicRestoring => 62,
        }
    }

    fn read(kind: u8, reader: &mut Reader) -> Result<MetadataOutcome, DecodeError> {
        Ok(match kind {
            1 => MetadataOutcome::Bootstrapped,
            2 => MetadataOutcome::AlreadyBootstrapped { cluster_id: ClusterId::read(reader)? },
            3 => MetadataOutcome::InvalidBootstrap { fault: InvalidBootstrapError::read(reader)? },
            4 => MetadataOutcome::NotBootstrapped,
            5 => MetadataOutcome::NodeAdded,
            6 => MetadataOutcome::NodeUpdated,
            7 => MetadataOutcome::NodeReplaced {
                old: NodeUuid::read(reader)?,
                replicas: reader.u32()?,
            },
            8 => MetadataOutcome::LabelTaken { by: NodeUuid::read(reader)? },
            9 => MetadataOutcome::NodeWasReplaced { by: NodeUuid::read(reader)? },
            10 => MetadataOutcome::TooManyNodes { limit: reader.u32()? },
            11 => MetadataOutcome::TopicCreated,
            12 => MetadataOutcome::TopicExists { id: TopicId::read(reader)? },
            13 => {
                MetadataOutcome::InvalidReplication { wanted: reader.u32()?, nodes: reader.u32()? }
            }
            14 => {
                MetadataOutcome::InvalidPartitions { wanted: reader.u32()?, limit: reader.u32()? }
            }
            15 => MetadataOutcome::TooManyGroups { limit: reader.u32()? },
            16 => MetadataOutcome::TopicAltered,
            17 => MetadataOutcome::SettingFixed,
            18 => MetadataOutcome::TopicDeleted,
            19 => MetadataOutcome::UnknownTopic,
            20 => MetadataOutcome::ProducerIds { first: reader.u64()?, count: reader.u32()? },
            21 => MetadataOutcome::Settled { retiring: reader.u32()? },
            22 => MetadataOutcome::UnknownGroup { group: GroupId::read(reader)? },
            23 => MetadataOutcome::ReplicaReplaced { new: ReplicaId::read(reader)? },
            24 => MetadataOutcome::ReplicaNotReplaced,
            25 => MetadataOutcome::LevelFinalized { level: FeatureLevel::read(reader)? },
            26 => MetadataOutcome::LevelRefused { node: NodeUuid::read(reader)? },
            27 => MetadataOutcome::LevelNotSupported { level: FeatureLevel::read(reader)? },
            28 => MetadataOutcome::LevelTooLow { needed: FeatureLevel::read(reader)? },
            32 => MetadataOutcome::UnknownNode,
            33 => MetadataOutcome::NodeStateSet,
            34 => MetadataOutcome::ReplicationNotKept { group: GroupId::read(reader)? },
            35 => MetadataOutcome::NodeIsRemoving,
            36 => MetadataOutcome::Placed,
            37 => MetadataOutcome::NotPlaced { fault: PlacementError::read(reader)? },
            38 => MetadataOutcome::NodeRemoved,
            39 => MetadataOutcome::NodeHoldsReplicas { groups: reader.u32()? },
            40 => MetadataOutcome::NodeWasRemoved,
            41 => MetadataOutcome::TopicNotGone,
            42 => MetadataOutcome::PartitionsAdded,
            43 => MetadataOutcome::FewerPartitions { has: reader.u32()? },
            44 => MetadataOutcome::KeysStay,
            45 => MetadataOutcome::AccessChanged,
            46 => MetadataOutcome::UnknownUser,
            47 => MetadataOutcome::AccessFull,
            48 => MetadataOutcome::Configured,
            49 => MetadataOutcome::SettingsStale,
            50 => MetadataOutcome::SettingsFull,
            60 => MetadataOutcome::ErasureBegun { id: reader.u64()? },
            61 => MetadataOutcome::ErasuresFull,
            62 => MetadataOutcome::TopicRestoring,
            kind => return Err(reader.unknown_kind(kind)),
        })
    }
}

impl InvalidBootstrapError {
    fn write(self, writer: &mut Writer) {
        match self {
            InvalidBootstrapError::NoMembers => writer.u8(1),
            InvalidBootstrapError::TooManyMembers => writer.u8(2),
            InvalidBootstrapError::LabelTwice { label } => {
                writer.u8(3);
                label.write(writer);
            }
            InvalidBootstrapError::NodeTwice { node } => {
                writer.u8(4);
                node.write(writer);
            }
            InvalidBootstrapError::Coordinators => writer.u8(5),
            InvalidBootstrapError::Levels => writer.u8(6),
        }
    }

    fn read(reader: &mut Reader) -> Result<InvalidBootstrapError, DecodeError> {
        Ok(match reader.u8()? {
            1 => InvalidBootstrapError::NoMembers,
            2 => InvalidBootstrapError::TooManyMembers,
            3 => InvalidBootstrapError::LabelTwice { label: NodeLabel::read(reader)? },
            4 => InvalidBootstrapError::NodeTwice { node: NodeUuid::read(reader)? },
            5 => InvalidBootstrapError::Coordinators,
            6 => InvalidBootstrapError::Levels,
            kind => return Err(reader.unknown_kind(kind)),
        })
    }
}
