//! Kafka's classic groups: members meet, one of them is told about all and says who gets what, and
//! each gets its share. What they say of themselves and what they get are bytes that only clients
//! read, so consumers, Kafka Connect and others use the same groups.
//!
//! A group is classic while it has members. Its generation is replicated before any member is told
//! of it, so no failover takes it back, and two meetings never have the same one. When the last
//! member is gone the group keeps its offsets, and either protocol may use it.
//!
//! - here: one group as replicated; `apply`: how commands change it; `command`: their bytes;
//! - [`consumer`]: topics and partitions in what consumers say, for people;
//! - [`join_rounds`]: who joins, syncs, leaves or is silent, in memory of the coordinator's leader.

mod apply;
mod command;
pub mod consumer;
pub mod join_rounds;

use std::collections::BTreeSet;

use bytes::Bytes;

pub use self::apply::ClassicOutcome;
pub use self::command::{
    AssignMembers, ClassicCommand, ClassicCommitter, CommitAsClassic, CompleteJoin, DisbandGroup,
    ReplaceMember,
};
use crate::codec::{DecodeError, Reader, Writer};
use crate::groups::TopicPartitions;
use crate::ids::{InstanceId, MemberId, TopicName};
use crate::limits::{
    CLASSIC_GENERATION_MAX, CLASSIC_GROUP_BYTES_MAX, CLASSIC_PROTOCOLS_MAX,
    GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX,
};

/// The protocol type of consumers; the members of other groups share something else.
const CONSUMERS: &str = "consumer";
/// What a member takes in the table's account beside its texts and bytes.
const MEMBER_BYTES: usize = 192;
/// What one protocol of a member takes, likewise.
const PROTOCOL_BYTES: usize = 64;

/// Counts the meetings of classic groups; 0 is that of no meeting. Kafka's clients have 31 bits for
/// it, which last for 68 years of one meeting a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ClassicGeneration(pub u32);

/// One classic group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicGroup {
    /// Its generation.
    pub generation: ClassicGeneration,
    /// What kind of members it has: "consumer", "connect".
    pub protocol_type: String,
    /// The protocol that all members know and most prefer.
    pub protocol: String,
    /// The member that says who gets what.
    pub leader: MemberId,
    /// The leader has said so.
    pub assigned: bool,
    /// In the order of joining. Invariant: there is one, the leader is one of them, and no two have
    /// one id or instance id.
    pub members: Vec<ClassicMember>,
}

/// One member of a classic group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicMember {
    /// Given by the coordinator.
    pub id: MemberId,
    /// The name that it keeps over restarts.
    pub instance: Option<InstanceId>,
    /// Its client id, for people.
    pub client: String,
    /// The address that it comes from, for people; empty where nobody has noted it.
    pub host: String,
    /// Silence after which it is removed.
    pub session_ms: u32,
    /// Time that it may take to come to a meeting.
    pub rebalance_ms: u32,
    /// What it can take part in, the best first.
    pub protocols: Vec<ClassicProtocol>,
    /// What it gets, for its own eyes; empty before [`ClassicGroup::assigned`].
    pub assignment: Bytes,
}

/// A way of sharing that a member knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicProtocol {
    /// As the members call it, such as "range".
    pub name: String,
    /// What the member tells the leader, such as its topics.
    pub metadata: Bytes,
}

impl ClassicGroup {
    /// A member by its id.
    #[must_use]
    pub fn member(&self, id: &MemberId) -> Option<&ClassicMember> {
        self.members.iter().find(|member| member.id == *id)
    }

    /// The member that has an instance id.
    #[must_use]
    pub fn with_instance(&self, instance: &InstanceId) -> Option<&ClassicMember> {
        self.members.iter().find(|member| member.instance.as_ref() == Some(instance))
    }

    /// Its members are consumers, and not those of Kafka Connect and the like.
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
        match self.is_of_consumers() {
            true => consumer::subscribed(&member.metadata(&self.protocol)),
            false => BTreeSet::new(),
        }
    }

    /// The partitions that a member was given, if it is a consumer.
    #[must_use]
    pub fn assigned(&self, member: &ClassicMember) -> TopicPartitions {
        match self.is_of_consumers() {
            true => consumer::assigned(&member.assignment),
            false => TopicPartitions::new(),
        }
    }

    /// Size in the table's account.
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
        match is_join_round(&group.members, &group.leader) {
            true => Ok(group),
            false => Err(reader.invalid("a classic group without its leader, or a member twice")),
        }
    }
}

impl ClassicMember {
    /// What it tells the leader where this protocol is chosen.
    #[must_use]
    pub fn metadata(&self, protocol: &str) -> Bytes {
        let found = self.protocols.iter().find(|known| known.name == protocol);
        found.map(|known| known.metadata.clone()).unwrap_or_default()
    }

    /// What it says can be read again from the log.
    fn is_valid(&self) -> bool {
        let names = self.protocols.iter().map(|protocol| &protocol.name);
        let mut texts = names.chain([&self.client, &self.host]);
        let few = self.protocols.len() <= CLASSIC_PROTOCOLS_MAX;
        few && texts.all(|text| text.len() <= GROUP_MEMBER_NAME_BYTES_MAX)
    }

    fn bytes(&self) -> usize {
        let instance_bytes = self.instance.as_ref().map_or(0, |it| it.as_str().len());
        let texts = self.id.as_str().len() + self.client.len() + self.host.len() + instance_bytes;
        let protocol = |it: &ClassicProtocol| PROTOCOL_BYTES + it.name.len() + it.metadata.len();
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

/// Bytes of a client. They are copied: a slice would keep all of the entry or snapshot in memory.
fn read_blob(reader: &mut Reader) -> Result<Bytes, DecodeError> {
    Ok(Bytes::copy_from_slice(&reader.bytes(CLASSIC_GROUP_BYTES_MAX)?))
}

/// What members take, in the table's account and, at most, in a log entry.
fn bytes_of(members: &[ClassicMember]) -> usize {
    members.iter().map(ClassicMember::bytes).sum()
}

/// The leader is one of the members, and no two have one id or instance id.
fn is_join_round(members: &[ClassicMember], leader: &MemberId) -> bool {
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
