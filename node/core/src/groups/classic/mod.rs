//! Kafka's classic group protocol: members join, the leader among them computes the assignment, and
//! each member fetches its part. Subscriptions and assignments are opaque bytes, so consumers,
//! Kafka Connect and other clients all use the same groups.
//!
//! A group is classic only while it has members. A generation is replicated before any member
//! learns of it, so it survives failover and no two join rounds share one. An empty group keeps its
//! offsets, and either protocol may use it next.
//!
//! - here: the replicated state; `apply`: applies commands to it; `command`: their encoding;
//! - [`consumer`]: parses the consumers' subscriptions and assignments, for display;
//! - [`join_rounds`]: the rebalance protocol, in the memory of the coordinator's leader.

mod apply;
mod command;
pub mod consumer;
pub mod join_rounds;

use std::collections::BTreeSet;

use bytes::Bytes;

pub use self::apply::ClassicOutcome;
pub(super) use self::apply::apply_classic;
pub use self::command::{
    AssignMembers, ClassicCommand, ClassicCommitter, CommitAsClassic, CompleteJoin, MarkGroupEmpty,
    ReplaceMember,
};
use crate::codec::{DecodeError, Reader, Writer};
use crate::groups::TopicPartitions;
use crate::ids::{InstanceId, MemberId, TopicName};
use crate::limits::{
    CLASSIC_GENERATION_MAX, CLASSIC_GROUP_BYTES_MAX, CLASSIC_PROTOCOLS_MAX,
    GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX,
};

/// The protocol type of consumers. Groups of other types don't assign topic partitions.
const CONSUMERS: &str = "consumer";
/// The fixed overhead of a member in the table's size accounting.
const MEMBER_BYTES: usize = 192;
/// The fixed overhead of each of a member's protocols.
const PROTOCOL_BYTES: usize = 64;

/// Counts completed join rounds; 0 means none. Kafka's clients have 31 bits for it, which last 68
/// years at one round per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ClassicGeneration(pub u32);

/// The replicated state of one classic group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicGroup {
    pub generation: ClassicGeneration,
    /// The protocol type, such as "consumer" or "connect".
    pub protocol_type: String,
    /// The assignment protocol that all members support and most prefer.
    pub protocol: String,
    /// The member that computes the assignment.
    pub leader: MemberId,
    /// Whether the leader has sent this generation's assignment.
    pub assigned: bool,
    /// In the order of joining. Invariant: the leader is among them, and member ids and instance
    /// ids are unique.
    pub members: Vec<ClassicMember>,
}

/// One member of a classic group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicMember {
    /// Given by the coordinator.
    pub id: MemberId,
    /// The id of a static member, which it keeps across restarts.
    pub instance: Option<InstanceId>,
    /// The client id, for display.
    pub client: String,
    /// The client's address, for display; empty if unknown.
    pub host: String,
    /// The session timeout.
    pub session_ms: u32,
    /// The rebalance timeout: how long the member may take to rejoin.
    pub rebalance_ms: u32,
    /// The supported protocols, the preferred one first.
    pub protocols: Vec<ClassicProtocol>,
    /// Opaque to the coordinator; empty until [`ClassicGroup::assigned`] is set.
    pub assignment: Bytes,
}

/// An assignment protocol that a member supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicProtocol {
    /// For example "range".
    pub name: String,
    /// Opaque data for the group leader, such as the subscribed topics.
    pub metadata: Bytes,
}

impl ClassicGroup {
    #[must_use]
    pub fn member(&self, id: &MemberId) -> Option<&ClassicMember> {
        self.members.iter().find(|member| member.id == *id)
    }

    /// The member that has an instance id.
    #[must_use]
    pub fn with_instance(&self, instance: &InstanceId) -> Option<&ClassicMember> {
        self.members.iter().find(|member| member.instance.as_ref() == Some(instance))
    }

    /// Whether the members are consumers, as opposed to Kafka Connect workers and the like.
    #[must_use]
    pub fn is_of_consumers(&self) -> bool {
        self.protocol_type == CONSUMERS
    }

    /// Topics that its members subscribe to, if they are consumers.
    #[must_use]
    pub fn subscribed(&self) -> BTreeSet<TopicName> {
        self.members.iter().flat_map(|member| self.subscribed_by(member)).collect()
    }

    /// Topics that a member subscribes to, if it is a consumer.
    #[must_use]
    pub fn subscribed_by(&self, member: &ClassicMember) -> BTreeSet<TopicName> {
        if self.is_of_consumers() {
            consumer::subscribed(&member.metadata(&self.protocol))
        } else {
            BTreeSet::new()
        }
    }

    /// The partitions that a member was given, if it is a consumer.
    #[must_use]
    pub fn assigned(&self, member: &ClassicMember) -> TopicPartitions {
        if self.is_of_consumers() {
            consumer::assigned(&member.assignment)
        } else {
            TopicPartitions::new()
        }
    }

    /// The size in the table's accounting, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let texts = self.protocol_type.len() + self.protocol.len() + self.leader.as_str().len();
        texts + bytes_of(&self.members)
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u32(self.generation.0);
        writer.text(&self.protocol_type);
        writer.text(&self.protocol);
        self.leader.write(writer);
        writer.bool(self.assigned);
        writer.list(&self.members, GROUP_MEMBERS_MAX, |writer, member| member.write(writer));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<ClassicGroup, DecodeError> {
        let group = ClassicGroup {
            generation: ClassicGeneration(reader.u32()?),
            protocol_type: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            protocol: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            leader: MemberId::read(reader)?,
            assigned: reader.bool()?,
            members: reader.list(GROUP_MEMBERS_MAX, 4 + 1, ClassicMember::read)?,
        };
        if group.generation == ClassicGeneration(0) || group.generation.0 > CLASSIC_GENERATION_MAX {
            return Err(reader.invalid("a classic group without a generation"));
        }
        if is_valid_member_list(&group.members, &group.leader) {
            Ok(group)
        } else {
            Err(reader.invalid("a classic group without its leader, or a member twice"))
        }
    }
}

impl ClassicMember {
    /// The member's metadata for `protocol`.
    #[must_use]
    pub fn metadata(&self, protocol: &str) -> Bytes {
        let found = self.protocols.iter().find(|known| known.name == protocol);
        found.map(|known| known.metadata.clone()).unwrap_or_default()
    }

    /// Whether the member is within the limits that decoding enforces.
    fn is_valid(&self) -> bool {
        let names = self.protocols.iter().map(|protocol| &protocol.name);
        let mut texts = names.chain([&self.client, &self.host]);
        let few = self.protocols.len() <= CLASSIC_PROTOCOLS_MAX;
        few && texts.all(|text| text.len() <= GROUP_MEMBER_NAME_BYTES_MAX)
    }

    fn bytes(&self) -> usize {
        let instance_bytes = self.instance.as_ref().map_or(0, |instance| instance.as_str().len());
        let texts = self.id.as_str().len() + self.client.len() + self.host.len() + instance_bytes;
        let protocol = |protocol: &ClassicProtocol| {
            PROTOCOL_BYTES + protocol.name.len() + protocol.metadata.len()
        };
        let protocol_bytes: usize = self.protocols.iter().map(protocol).sum();
        MEMBER_BYTES + texts + protocol_bytes + self.assignment.len()
    }

    fn write(&self, writer: &mut Writer) {
        self.id.write(writer);
        writer.option(self.instance.as_ref(), |writer, instance| instance.write(writer));
        writer.text(&self.client);
        writer.text(&self.host);
        writer.u32(self.session_ms);
        writer.u32(self.rebalance_ms);
        writer.list(&self.protocols, CLASSIC_PROTOCOLS_MAX, |writer, protocol| {
            writer.text(&protocol.name);
            writer.bytes(&protocol.metadata);
        });
        writer.bytes(&self.assignment);
    }

    fn read(reader: &mut Reader) -> Result<ClassicMember, DecodeError> {
        Ok(ClassicMember {
            id: MemberId::read(reader)?,
            instance: reader.option(InstanceId::read)?,
            client: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            host: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            session_ms: reader.u32()?,
            rebalance_ms: reader.u32()?,
            protocols: reader.list(CLASSIC_PROTOCOLS_MAX, 4 + 4, |reader| {
                let name = reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?;
                Ok(ClassicProtocol { name, metadata: read_blob(reader)? })
            })?,
            assignment: read_blob(reader)?,
        })
    }
}

/// Reads opaque client bytes. Copies them, because a slice would keep the whole entry or snapshot
/// in memory.
fn read_blob(reader: &mut Reader) -> Result<Bytes, DecodeError> {
    Ok(Bytes::copy_from_slice(&reader.bytes(CLASSIC_GROUP_BYTES_MAX)?))
}

/// The members' size in the table's accounting, which also bounds their size in a log entry.
fn bytes_of(members: &[ClassicMember]) -> usize {
    members.iter().map(ClassicMember::bytes).sum()
}

/// Whether the leader is a member, and member ids and instance ids are unique.
fn is_valid_member_list(members: &[ClassicMember], leader: &MemberId) -> bool {
    let mut ids: Vec<&str> = members.iter().map(|member| member.id.as_str()).collect();
    let instances = members.iter().filter_map(|member| member.instance.as_ref());
    let mut instances: Vec<&str> = instances.map(InstanceId::as_str).collect();
    let has_leader = ids.contains(&leader.as_str());
    for names in [&mut ids, &mut instances] {
        names.sort_unstable();
        if names.windows(2).any(|pair| pair[0] == pair[1]) {
            return false;
        }
    }
    has_leader
}
