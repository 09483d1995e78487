//! The manifest record of a local replica: what the node needs to reopen it before any metadata is
//! available.

use bytes::Bytes;
use node_core::codec::{DecodeError, Reader, Writer};
use node_core::features::FeatureLevel;
use node_core::ids::{GroupId, NodeUuid, ReplicaId, TopicId, TopicName};
use node_core::settings::Overrides;
use node_core::topic_config::TopicConfig;

use node_raft::ReplicaNode;
use node_storage::manifest::ManifestEntry;

const VERSION: u8 = 1;
/// A record of version N holds the topic settings of feature levels up to N. It is written with the
/// lowest version that can hold its settings.
const VERSION_MAX: u8 = 5;
const FOUNDERS_MAX: usize = 64;
const ADDRESS_BYTES_MAX: usize = 1_024;

/// The description of one replica on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalReplica {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub kind: ReplicaKind,
    /// The group's initial voters, if this replica is one of them; otherwise empty. Only a founder
    /// may initialize a group.
    pub founders: Vec<(ReplicaId, ReplicaNode)>,
    /// The metadata index at which this replica was created. Older metadata must not be used to
    /// decide that the replica is unassigned.
    pub since: u64,
}

/// The state machine that a replica runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaKind {
    Metadata,
    Coordinator,
    Partition { topic: TopicName, topic_id: TopicId, number: u32, config: TopicConfig },
}

impl LocalReplica {
    pub fn to_manifest(&self) -> ManifestEntry {
        let mut writer = Writer::default();
        let mut version = VERSION;
        self.replica.write(&mut writer);
        writer.u64(self.since);
        match &self.kind {
            ReplicaKind::Metadata => writer.u8(1),
            ReplicaKind::Coordinator => writer.u8(2),
            ReplicaKind::Partition { topic, topic_id, number, config } => {
                writer.u8(3);
                topic.write(&mut writer);
                topic_id.write(&mut writer);
                writer.u32(*number);
                // Omit the overrides: replicas don't use them, and every partition would store a
                // copy.
                let config = TopicConfig { overrides: Overrides::default(), ..config.clone() };
                config.write(&mut writer);
                config.write_up_to(config.known_since(), &mut writer);
                version = u8::try_from(config.known_since().0).expect("levels are few");
            }
        }
        writer.list(&self.founders, FOUNDERS_MAX, |writer, (replica, node)| {
            replica.write(writer);
            NodeUuid(node.uuid).write(writer);
            writer.bytes(node.address.as_bytes());
        });
        ManifestEntry { group: self.group, version, body: writer.finish() }
    }

    pub fn of_manifest(record: &ManifestEntry) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("hosted replica", record.body.clone());
        if !(VERSION..=VERSION_MAX).contains(&record.version) {
            return Err(reader.invalid("its version is not known"));
        }
        let replica = ReplicaId::read(&mut reader)?;
        let since = reader.u64()?;
        let kind = match reader.u8()? {
            1 => ReplicaKind::Metadata,
            2 => ReplicaKind::Coordinator,
            3 => ReplicaKind::Partition {
                topic: TopicName::read(&mut reader)?,
                topic_id: TopicId::read(&mut reader)?,
                number: reader.u32()?,
                config: {
                    let mut config = TopicConfig::read(&mut reader)?;
                    config.read_up_to(FeatureLevel(record.version.into()), &mut reader)?;
                    config
                },
            },
            kind => return Err(reader.unknown_kind(kind)),
        };
        let founders = reader.list(FOUNDERS_MAX, 28, |reader| {
            let replica = ReplicaId::read(reader)?;
            let uuid = NodeUuid::read(reader)?.0;
            let address = text(reader)?;
            Ok((replica, ReplicaNode { uuid, address }))
        })?;
        reader.finish()?;
        Ok(Self { group: record.group, replica, kind, founders, since })
    }
}

fn text(reader: &mut Reader) -> Result<String, DecodeError> {
    let bytes: Bytes = reader.bytes(ADDRESS_BYTES_MAX)?;
    String::from_utf8(bytes.to_vec()).map_err(|_| reader.invalid("an address is not text"))
}

#[cfg(test)]
mod tests {
    use node_core::topic_config::CleanupPolicy;

    use super::*;

    #[test]
    fn a_record_comes_back_from_the_manifest() {
        let node = ReplicaNode { uuid: uuid::Uuid::from_u128(5), address: "a:1".to_owned() };
        let mut local_replica = LocalReplica {
            group: GroupId(1_000),
            replica: ReplicaId(7),
            kind: ReplicaKind::Partition {
                topic: "flights".parse().expect("a name"),
                topic_id: TopicId(uuid::Uuid::from_u128(9)),
                number: 3,
                config: TopicConfig::default(),
            },
            founders: vec![(ReplicaId(7), node)],
            since: 12,
        };
        assert_eq!(local_replica.to_manifest().version, VERSION);
        assert_eq!(
            LocalReplica::of_manifest(&local_replica.to_manifest()).as_ref(),
            Ok(&local_replica)
        );
        if let ReplicaKind::Partition { config, .. } = &mut local_replica.kind {
            config.keys_indexed = true;
        }
        assert_eq!(local_replica.to_manifest().version, 2);
        assert_eq!(
            LocalReplica::of_manifest(&local_replica.to_manifest()).as_ref(),
            Ok(&local_replica)
        );
        if let ReplicaKind::Partition { config, .. } = &mut local_replica.kind {
            config.cleanup = CleanupPolicy::Compact;
        }
        assert_eq!(local_replica.to_manifest().version, 3);
        assert_eq!(
            LocalReplica::of_manifest(&local_replica.to_manifest()).as_ref(),
            Ok(&local_replica)
        );
        if let ReplicaKind::Partition { config, .. } = &mut local_replica.kind {
            config.timestamps.log_append_time = true;
        }
        assert_eq!(local_replica.to_manifest().version, 5);
        assert_eq!(LocalReplica::of_manifest(&local_replica.to_manifest()), Ok(local_replica));
    }
}
