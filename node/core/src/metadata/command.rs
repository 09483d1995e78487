//! The commands in the metadata group's log, and their encoding; see `docs/formats/commands.md`.

use bytes::Bytes;

use super::{
    AddPartitions, Assignment, BackupCommand, Configure, ConfigureTopic, CreateTopic, Erase,
    EraseRelatives, ErasureReport, MoreAddresses, NodeState, PlaceGroup, Recover, RestoreCommand,
    SigningKey,
};
use crate::access::AccessChanges;
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::ids::{
    ClusterId, GroupId, NodeAddress, NodeLabel, NodeUuid, NodeVersion, RackName, ReplicaId,
    TopicId, TopicName,
};
use crate::limits::{CONFIG_CHANGES_MAX, GROUP_REPLICAS_MAX, NODES_MAX};
use crate::stamp;
use crate::topic_config::ConfigChange;

const VERSION: u8 = 1;
const KIND_BOOTSTRAP: u8 = 1;
const KIND_REGISTER_NODE: u8 = 2;
const KIND_CREATE_TOPIC: u8 = 3;
const KIND_ALTER_TOPIC: u8 = 4;
const KIND_DELETE_TOPIC: u8 = 5;
const KIND_ALLOCATE_PRODUCER_IDS: u8 = 6;
const KIND_REPLICAS_SETTLED: u8 = 7;
const KIND_REPLACE_REPLICA: u8 = 8;
const KIND_FINALIZE_LEVEL: u8 = 9;
// The commands that move nodes and replicas start at 16; 10 to 15 are unused.
const KIND_SET_NODE_STATE: u8 = 16;
const KIND_PLACE_GROUP: u8 = 17;
const KIND_REMOVE_NODE: u8 = 18;
const KIND_SET_RACK: u8 = 19;
const KIND_SET_KAFKA_ADDRESS: u8 = 20;
/// Creates a topic that needs level 2: it indexes its keys.
const KIND_CREATE_TOPIC_KEYED: u8 = 24;
/// Creates a topic that needs level 3: it has a cleanup policy.
const KIND_CREATE_TOPIC_CLEANED: u8 = 26;
const KIND_ADD_PARTITIONS: u8 = 28;
/// Creates a topic that needs level 4: it has event settings.
const KIND_CREATE_TOPIC_EVENTS: u8 = 29;
const KIND_CHANGE_ACCESS: u8 = 30;
/// Creates a topic that needs level 5: it has a partitioner or overrides of Kafka's settings.
const KIND_CREATE_TOPIC_OVERRIDES: u8 = 31;
const KIND_CONFIGURE_TOPIC: u8 = 32;
const KIND_CONFIGURE: u8 = 33;
const KIND_CREATE_ASSIGNED_TOPIC: u8 = 34;
const KIND_ADD_ASSIGNED_PARTITIONS: u8 = 35;
const KIND_SET_MORE_ADDRESSES: u8 = 40;
const KIND_ERASE: u8 = 41;
const KIND_REPORT_ERASURES: u8 = 42;
const KIND_INIT_SIGNING_KEY: u8 = 43;
const KIND_SKIP_PRODUCER_IDS: u8 = 44;
const KIND_RECOVER: u8 = 45;
const KIND_ERASE_EVERYWHERE: u8 = 46;
const KIND_BACKUP: u8 = 47;
const KIND_RESTORE: u8 = 48;
const KIND_CANCEL_MOVE: u8 = 49;

/// A command of the metadata group. Every command is idempotent, so it may be retried after an
/// unknown outcome. The exception is harmless: a retry allocates another block of producer ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetadataCommand {
    /// Creates the cluster. Succeeds only once.
    Bootstrap(Bootstrap),
    /// Registers a node's identity, address and version. Sent at every start.
    RegisterNode(RegisterNode),
    /// Creates a topic and places its partitions.
    CreateTopic(CreateTopic),
    /// Creates a topic on the nodes that a client chose.
    CreateAssignedTopic(CreateTopic, Assignment),
    /// Replaces the settings of a topic, unless they changed since the proposer read them.
    ConfigureTopic(Box<ConfigureTopic>),
    /// As `ConfigureTopic`, for the cluster, a node or a consumer group.
    Configure(Configure),
    /// Changes settings of a topic atomically.
    AlterTopic {
        name: TopicName,
        /// At most [`CONFIG_CHANGES_MAX`]. Other settings keep their values.
        changes: Vec<ConfigChange>,
    },
    /// Gives a topic more partitions.
    AddPartitions(AddPartitions),
    /// Gives a topic more partitions, on the nodes that a client chose.
    AddAssignedPartitions(AddPartitions, Assignment),
    /// Changes users, tokens, rules or quotas.
    ChangeAccess(AccessChanges),
    /// Deletes a topic with all its records.
    DeleteTopic {
        name: TopicName,
        /// Must match, so that a later topic of the same name is not affected.
        id: TopicId,
    },
    /// Allocates a block of producer ids.
    AllocateProducerIds {
        /// Clamped to between 1 and the block size limit.
        count: u32,
    },
    /// Confirms that retiring replicas have left their Raft group and were deleted, or are lost.
    ReplicasSettled {
        group: GroupId,
        /// Replicas that are not retiring are ignored.
        gone: Vec<ReplicaId>,
    },
    /// Replaces a damaged replica by a new one, with a new id, on the same node.
    ReplaceReplica { group: GroupId, lost: ReplicaId, node: NodeUuid },
    /// Starts or cancels the draining or removal of a node.
    SetNodeState {
        node: NodeUuid,
        /// Must not be [`NodeState::Removed`], which only `RemoveNode` sets.
        node_state: NodeState,
    },
    /// Moves replicas of a group.
    PlaceGroup(PlaceGroup),
    /// Undoes the unfinished move of a group's replicas, if there is one.
    CancelMove { group: GroupId },
    /// Completes the removal of a node that no longer holds replicas.
    RemoveNode { node: NodeUuid },
    /// Records a node's rack.
    SetRack {
        node: NodeUuid,
        /// `None` if no rack is configured.
        rack: Option<RackName>,
    },
    /// Records the address at which a node serves Kafka clients.
    SetKafkaAddress {
        node: NodeUuid,
        /// `None` if the node has no Kafka listener.
        address: Option<NodeAddress>,
    },
    /// Records a node's advertised addresses beyond the first of each protocol.
    SetMoreAddresses {
        node: NodeUuid,
        /// Replaces the previous addresses.
        addresses: MoreAddresses,
    },
    /// Begins the erasure of a key.
    Erase(Erase),
    /// Begins the erasure of a key for each [holder](super::MetadataState::holders_of_copies) of
    /// its copies, and last for its own topic. Refused if those or their relatives have changed.
    EraseEverywhere(Vec<EraseRelatives>),
    /// Changes what the cluster knows of its backup.
    Backup(BackupCommand),
    /// Begins or ends a restore.
    Restore(Box<RestoreCommand>),
    /// Records how far a node is with erasures.
    ReportErasures(ErasureReport),
    /// Sets the key that signs tree heads, unless there is one.
    InitSigningKey(SigningKey),
    /// Leaves out the producer ids of another cluster, whose producers may still run.
    SkipProducerIds { known_end: u64 },
    /// Makes one node the only member. It writes this into its own log while it is stopped.
    Recover(Recover),
    /// Raises the finalized feature level. Proposed only when every member supports it.
    FinalizeLevel { level: FeatureLevel },
}

/// See [`MetadataCommand::Bootstrap`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bootstrap {
    pub cluster_id: ClusterId,
    /// The initial nodes. Their positions, counted from 1, are their replica ids in the metadata
    /// group. The first five are its voters.
    pub members: Vec<NodeSpec>,
    /// The number of coordinator groups, which can never change.
    pub coordinators: u32,
}

/// See [`MetadataCommand::RegisterNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterNode {
    pub node: NodeSpec,
    /// Replace the node that holds this label now, because it is dead and its disk is lost.
    pub replaces_dead: bool,
}

/// A node as it describes itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSpec {
    /// The node's identity, stored in its data directory.
    pub uuid: NodeUuid,
    pub label: NodeLabel,
    /// The address at which other nodes reach it.
    pub address: NodeAddress,
    pub version: NodeVersion,
}

impl MetadataCommand {
    /// The lowest feature level that has this command.
    /// [`MetadataState::admits`](super::MetadataState::admits) rejects the command below that
    /// level.
    #[must_use]
    pub fn known_since(&self) -> FeatureLevel {
        match self {
            MetadataCommand::CreateTopic(create) => create.config.known_since(),
            MetadataCommand::AlterTopic { changes, .. } => {
                let levels = changes.iter().map(|change| change.known_since());
                levels.max().unwrap_or(FeatureLevel::FIRST)
            }
            MetadataCommand::Bootstrap(_)
            | MetadataCommand::RegisterNode(_)
            | MetadataCommand::DeleteTopic { .. }
            | MetadataCommand::AllocateProducerIds { .. }
            | MetadataCommand::ReplicasSettled { .. }
            | MetadataCommand::ReplaceReplica { .. } => FeatureLevel::FIRST,
            MetadataCommand::SetNodeState { .. }
            | MetadataCommand::PlaceGroup(_)
            | MetadataCommand::RemoveNode { .. }
            | MetadataCommand::SetRack { .. }
            | MetadataCommand::FinalizeLevel { .. } => FeatureLevel::MEMBERSHIP,
            MetadataCommand::SetKafkaAddress { .. } => FeatureLevel::KAFKA,
            MetadataCommand::SetMoreAddresses { .. } => FeatureLevel::LISTENERS,
            MetadataCommand::Erase(_)
            | MetadataCommand::ReportErasures(_)
            | MetadataCommand::InitSigningKey(_) => FeatureLevel::BLOCKS,
            MetadataCommand::SkipProducerIds { .. } | MetadataCommand::Recover(_) => {
                FeatureLevel::OBJECT_STORE
            }
            MetadataCommand::EraseEverywhere(_)
            | MetadataCommand::Backup(_)
            | MetadataCommand::Restore(_) => FeatureLevel::BACKUP_RECORD,
            MetadataCommand::CancelMove { .. } => FeatureLevel::BALANCER,
            MetadataCommand::AddPartitions(_) => FeatureLevel::TOPICS_GROW,
            MetadataCommand::ChangeAccess(changes) => changes.known_since(),
            MetadataCommand::ConfigureTopic(configure)
                if configure.config.keys_indexed && !configure.expected.keys_indexed =>
            {
                FeatureLevel::KEYS_ON_DISK
            }
            MetadataCommand::CreateAssignedTopic(..)
            | MetadataCommand::AddAssignedPartitions(..)
            | MetadataCommand::ConfigureTopic(_)
            | MetadataCommand::Configure(_) => FeatureLevel::SETTINGS,
        }
    }

    /// Encodes the payload of the Raft entry.
    ///
    /// # Panics
    ///
    /// With more than [`NODES_MAX`] members, [`CONFIG_CHANGES_MAX`] changes or
    /// [`GROUP_REPLICAS_MAX`] replicas, because no replica could decode it.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION);
        writer.u8(self.kind());
        self.write(&mut writer);
        writer.finish()
    }

    fn kind(&self) -> u8 {
        match self {
            MetadataCommand::Bootstrap(_) => KIND_BOOTSTRAP,
            MetadataCommand::RegisterNode(_) => KIND_REGISTER_NODE,
            // Use the oldest kind that can hold the topic's settings, for older builds.
            MetadataCommand::CreateTopic(create) => match create.config.known_since() {
                FeatureLevel::FIRST => KIND_CREATE_TOPIC,
                FeatureLevel::KEY_INDEX => KIND_CREATE_TOPIC_KEYED,
                FeatureLevel::KAFKA => KIND_CREATE_TOPIC_CLEANED,
                FeatureLevel::EVENTS => KIND_CREATE_TOPIC_EVENTS,
                _ => KIND_CREATE_TOPIC_OVERRIDES,
            },
            MetadataCommand::CreateAssignedTopic(..) => KIND_CREATE_ASSIGNED_TOPIC,
            MetadataCommand::AlterTopic { .. } => KIND_ALTER_TOPIC,
            MetadataCommand::ConfigureTopic(_) => KIND_CONFIGURE_TOPIC,
            MetadataCommand::Configure(_) => KIND_CONFIGURE,
            MetadataCommand::AddPartitions(_) => KIND_ADD_PARTITIONS,
            MetadataCommand::AddAssignedPartitions(..) => KIND_ADD_ASSIGNED_PARTITIONS,
            MetadataCommand::ChangeAccess(_) => KIND_CHANGE_ACCESS,
            MetadataCommand::DeleteTopic { .. } => KIND_DELETE_TOPIC,
            MetadataCommand::AllocateProducerIds { .. } => KIND_ALLOCATE_PRODUCER_IDS,
            MetadataCommand::ReplicasSettled { .. } => KIND_REPLICAS_SETTLED,
            MetadataCommand::ReplaceReplica { .. } => KIND_REPLACE_REPLICA,
            MetadataCommand::SetNodeState { .. } => KIND_SET_NODE_STATE,
            MetadataCommand::PlaceGroup(_) => KIND_PLACE_GROUP,
            MetadataCommand::CancelMove { .. } => KIND_CANCEL_MOVE,
            MetadataCommand::RemoveNode { .. } => KIND_REMOVE_NODE,
            MetadataCommand::SetRack { .. } => KIND_SET_RACK,
            MetadataCommand::SetKafkaAddress { .. } => KIND_SET_KAFKA_ADDRESS,
            MetadataCommand::SetMoreAddresses { .. } => KIND_SET_MORE_ADDRESSES,
            MetadataCommand::FinalizeLevel { .. } => KIND_FINALIZE_LEVEL,
            MetadataCommand::Erase(_) => KIND_ERASE,
            MetadataCommand::ReportErasures(_) => KIND_REPORT_ERASURES,
            MetadataCommand::InitSigningKey(_) => KIND_INIT_SIGNING_KEY,
            MetadataCommand::SkipProducerIds { .. } => KIND_SKIP_PRODUCER_IDS,
            MetadataCommand::Recover(_) => KIND_RECOVER,
            MetadataCommand::EraseEverywhere(_) => KIND_ERASE_EVERYWHERE,
            MetadataCommand::Backup(_) => KIND_BACKUP,
            MetadataCommand::Restore(_) => KIND_RESTORE,
        }
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            MetadataCommand::Bootstrap(bootstrap) => bootstrap.write(writer),
            MetadataCommand::RegisterNode(register) => {
                register.node.write(writer);
                writer.bool(register.replaces_dead);
            }
            MetadataCommand::CreateTopic(create) => create.write(self.known_since(), writer),
            MetadataCommand::CreateAssignedTopic(create, assignment) => {
                create.write(FeatureLevel::SETTINGS, writer);
                assignment.write(writer);
            }
            MetadataCommand::AlterTopic { name, changes } => {
                name.write(writer);
                writer.list(changes, CONFIG_CHANGES_MAX, |writer, change| change.write(writer));
            }
            MetadataCommand::ConfigureTopic(configure) => configure.write(writer),
            MetadataCommand::Configure(configure) => configure.write(writer),
            MetadataCommand::AddPartitions(add) => add.write(writer),
            MetadataCommand::AddAssignedPartitions(add, assignment) => {
                add.write(writer);
                assignment.write(writer);
            }
            MetadataCommand::ChangeAccess(changes) => changes.write(writer),
            MetadataCommand::DeleteTopic { name, id } => {
                name.write(writer);
                id.write(writer);
            }
            MetadataCommand::AllocateProducerIds { count } => writer.u32(*count),
            MetadataCommand::ReplicasSettled { group, gone } => {
                group.write(writer);
                writer.list(gone, GROUP_REPLICAS_MAX, |writer, replica| replica.write(writer));
            }
            MetadataCommand::ReplaceReplica { group, lost, node } => {
                group.write(writer);
                lost.write(writer);
                node.write(writer);
            }
            MetadataCommand::SetNodeState { node, node_state } => {
                node.write(writer);
                node_state.write(writer);
            }
            MetadataCommand::PlaceGroup(placement) => placement.write(writer),
            MetadataCommand::CancelMove { group } => group.write(writer),
            MetadataCommand::RemoveNode { node } => node.write(writer),
            MetadataCommand::SetRack { node, rack } => {
                node.write(writer);
                writer.option(rack.as_ref(), |writer, rack| rack.write(writer));
            }
            MetadataCommand::SetMoreAddresses { node, addresses } => {
                node.write(writer);
                addresses.write(writer);
            }
            MetadataCommand::SetKafkaAddress { node, address } => {
                node.write(writer);
                writer.option(address.as_ref(), |writer, address| address.write(writer));
            }
            MetadataCommand::FinalizeLevel { level } => level.write(writer),
            MetadataCommand::Erase(request) => request.write(writer),
            MetadataCommand::ReportErasures(report) => report.write(writer),
            MetadataCommand::InitSigningKey(key) => writer.raw(&key.0),
            MetadataCommand::SkipProducerIds { known_end } => writer.u64(*known_end),
            MetadataCommand::Recover(recover) => recover.write(writer),
            MetadataCommand::EraseEverywhere(all) => EraseRelatives::write_all(writer, all),
            MetadataCommand::Backup(command) => command.write(writer),
            MetadataCommand::Restore(command) => command.write(writer),
        }
    }

    /// Reads a payload. Where the error [needs a newer build](DecodeError::needs_newer_build), the
    /// replica must stop, not skip.
    pub fn decode(payload: Bytes) -> Result<MetadataCommand, DecodeError> {
        let mut reader = Reader::new("metadata command", stamp::split(payload).1);
        reader.version(VERSION)?;
        let kind = reader.u8()?;
        let command = MetadataCommand::read(kind, &mut reader)?;
        reader.finish()?;
        Ok(command)
    }

    fn read(kind: u8, reader: &mut Reader) -> Result<MetadataCommand, DecodeError> {
        Ok(match kind {
            KIND_BOOTSTRAP => MetadataCommand::Bootstrap(Bootstrap::read(reader)?),
            KIND_REGISTER_NODE => MetadataCommand::RegisterNode(RegisterNode {
                node: NodeSpec::read(reader)?,
                replaces_dead: reader.bool()?,
            }),
            KIND_CREATE_TOPIC => read_creation(FeatureLevel::FIRST, reader)?,
            KIND_CREATE_TOPIC_KEYED => read_creation(FeatureLevel::KEY_INDEX, reader)?,
            KIND_CREATE_TOPIC_CLEANED => read_creation(FeatureLevel::KAFKA, reader)?,
            KIND_CREATE_TOPIC_EVENTS => read_creation(FeatureLevel::EVENTS, reader)?,
            KIND_CREATE_TOPIC_OVERRIDES => read_creation(FeatureLevel::SETTINGS, reader)?,
            KIND_CREATE_ASSIGNED_TOPIC => {
                let create = CreateTopic::read(FeatureLevel::SETTINGS, reader)?;
                MetadataCommand::CreateAssignedTopic(create, Assignment::read(reader)?)
            }
            KIND_ADD_ASSIGNED_PARTITIONS => {
                let add = AddPartitions::read(reader)?;
                MetadataCommand::AddAssignedPartitions(add, Assignment::read(reader)?)
            }
            KIND_CONFIGURE_TOPIC => {
                MetadataCommand::ConfigureTopic(ConfigureTopic::read(reader)?.into())
            }
            KIND_CONFIGURE => MetadataCommand::Configure(Configure::read(reader)?),
            KIND_ALTER_TOPIC => MetadataCommand::AlterTopic {
                name: TopicName::read(reader)?,
                changes: reader.list(CONFIG_CHANGES_MAX, 10, ConfigChange::read)?,
            },
            KIND_CHANGE_ACCESS => MetadataCommand::ChangeAccess(AccessChanges::read(reader)?),
            KIND_ADD_PARTITIONS => MetadataCommand::AddPartitions(AddPartitions::read(reader)?),
            KIND_DELETE_TOPIC => MetadataCommand::DeleteTopic {
                name: TopicName::read(reader)?,
                id: TopicId::read(reader)?,
            },
            KIND_ALLOCATE_PRODUCER_IDS => {
                MetadataCommand::AllocateProducerIds { count: reader.u32()? }
            }
            KIND_REPLICAS_SETTLED => MetadataCommand::ReplicasSettled {
                group: GroupId::read(reader)?,
                gone: reader.list(GROUP_REPLICAS_MAX, 8, ReplicaId::read)?,
            },
            KIND_REPLACE_REPLICA => MetadataCommand::ReplaceReplica {
                group: GroupId::read(reader)?,
                lost: ReplicaId::read(reader)?,
                node: NodeUuid::read(reader)?,
            },
            KIND_SET_NODE_STATE => MetadataCommand::SetNodeState {
                node: NodeUuid::read(reader)?,
                node_state: NodeState::read(reader)?,
            },
            KIND_PLACE_GROUP => MetadataCommand::PlaceGroup(PlaceGroup::read(reader)?),
            KIND_CANCEL_MOVE => MetadataCommand::CancelMove { group: GroupId::read(reader)? },
            KIND_REMOVE_NODE => MetadataCommand::RemoveNode { node: NodeUuid::read(reader)? },
            KIND_SET_RACK => MetadataCommand::SetRack {
                node: NodeUuid::read(reader)?,
                rack: reader.option(RackName::read)?,
            },
            KIND_SET_MORE_ADDRESSES => MetadataCommand::SetMoreAddresses {
                node: NodeUuid::read(reader)?,
                addresses: MoreAddresses::read(reader)?,
            },
            KIND_SET_KAFKA_ADDRESS => MetadataCommand::SetKafkaAddress {
                node: NodeUuid::read(reader)?,
                address: reader.option(NodeAddress::read)?,
            },
            KIND_FINALIZE_LEVEL => {
                MetadataCommand::FinalizeLevel { level: FeatureLevel::read(reader)? }
            }
            KIND_ERASE => MetadataCommand::Erase(Erase::read(reader)?),
            KIND_REPORT_ERASURES => MetadataCommand::ReportErasures(ErasureReport::read(reader)?),
            KIND_INIT_SIGNING_KEY => MetadataCommand::InitSigningKey(SigningKey(reader.array()?)),
            KIND_SKIP_PRODUCER_IDS => MetadataCommand::SkipProducerIds { known_end: reader.u64()? },
            KIND_RECOVER => MetadataCommand::Recover(Recover::read(reader)?),
            KIND_ERASE_EVERYWHERE => {
                MetadataCommand::EraseEverywhere(EraseRelatives::read_all(reader)?)
            }
            KIND_BACKUP => MetadataCommand::Backup(BackupCommand::read(reader)?),
            KIND_RESTORE => MetadataCommand::Restore(RestoreCommand::read(reader)?.into()),
            kind => return Err(reader.unknown_kind(kind)),
        })
    }
}

fn read_creation(level: FeatureLevel, reader: &mut Reader) -> Result<MetadataCommand, DecodeError> {
    let create = CreateTopic::read(level, reader)?;
    if create.config.known_since() != level {
        return Err(reader.invalid("its settings are those of another level"));
    }
    Ok(MetadataCommand::CreateTopic(create))
}

impl Bootstrap {
    fn write(&self, writer: &mut Writer) {
        self.cluster_id.write(writer);
        writer.list(&self.members, NODES_MAX, |writer, member| member.write(writer));
        writer.u32(self.coordinators);
    }

    fn read(reader: &mut Reader) -> Result<Bootstrap, DecodeError> {
        Ok(Bootstrap {
            cluster_id: ClusterId::read(reader)?,
            members: reader.list(NODES_MAX, 34, NodeSpec::read)?,
            coordinators: reader.u32()?,
        })
    }
}

impl NodeSpec {
    fn write(&self, writer: &mut Writer) {
        self.uuid.write(writer);
        self.label.write(writer);
        self.address.write(writer);
        self.version.write(writer);
    }

    fn read(reader: &mut Reader) -> Result<NodeSpec, DecodeError> {
        Ok(NodeSpec {
            uuid: NodeUuid::read(reader)?,
            label: NodeLabel::read(reader)?,
            address: NodeAddress::read(reader)?,
            version: NodeVersion::read(reader)?,
        })
    }
}
