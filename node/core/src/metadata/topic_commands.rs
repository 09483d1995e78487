//! The bodies of the commands about topics and settings, and their bytes. Their kinds are in
//! `command`; see `docs/formats/commands.md`.

use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::ids::{NodeUuid, TopicId, TopicName};
use crate::limits::{GROUP_REPLICAS_MAX, TOPIC_PARTITIONS_MAX};
use crate::settings::{Overrides, Scope};
use crate::time::EntryTime;
use crate::topic_config::TopicConfig;

/// See [`CreateTopic`](super::MetadataCommand::CreateTopic).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateTopic {
    /// Its name.
    pub name: TopicName,
    /// Its identity, made anew by the proposer: tells a retry from a second topic.
    pub id: TopicId,
    /// How many.
    pub partitions: u32,
    /// Replicas of each partition: 1, 3 or 5; 0 for 3 where there are so many nodes, else 1. From
    /// level [`KAFKA`](FeatureLevel::KAFKA) on a cluster of two nodes has 2, too.
    pub replication_factor: u32,
    /// Its settings.
    pub config: TopicConfig,
    /// When the leader proposed it.
    pub time: EntryTime,
}

/// See [`AddPartitions`](super::MetadataCommand::AddPartitions).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddPartitions {
    /// Which topic.
    pub name: TopicName,
    /// Only if it still is this one, and not a later topic of the same name.
    pub id: TopicId,
    /// How many it has then, those of before included.
    pub partitions: u32,
}

/// The nodes that a client chose for each new partition, the preferred leader first. The cluster
/// adds nodes to a list that is shorter than the topic's replication factor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment(pub Vec<Vec<NodeUuid>>);

/// See [`ConfigureTopic`](super::MetadataCommand::ConfigureTopic).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigureTopic {
    /// Which topic.
    pub name: TopicName,
    /// Only if it still is this one, and not a later topic of the same name.
    pub id: TopicId,
    /// Only if it still has these settings.
    pub expected: TopicConfig,
    /// All its settings from now on.
    pub config: TopicConfig,
}

/// See [`Configure`](super::MetadataCommand::Configure).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Configure {
    /// Whose settings.
    pub scope: Scope,
    /// Only if it still has these.
    pub expected: Overrides,
    /// All that is set there from now on.
    pub overrides: Overrides,
}

impl CreateTopic {
    /// With the settings that `level` has.
    pub(super) fn write(&self, level: FeatureLevel, writer: &mut Writer) {
        self.name.write(writer);
        self.id.write(writer);
        writer.u32(self.partitions);
        writer.u32(self.replication_factor);
        self.config.write(writer);
        writer.u64(self.time.0);
        self.config.write_up_to(level, writer);
    }

    pub(super) fn read(
        level: FeatureLevel,
        reader: &mut Reader,
    ) -> Result<CreateTopic, DecodeError> {
        let mut create = CreateTopic {
            name: TopicName::read(reader)?,
            id: TopicId::read(reader)?,
            partitions: reader.u32()?,
            replication_factor: reader.u32()?,
            config: TopicConfig::read(reader)?,
            time: EntryTime(reader.u64()?),
        };
        create.config.read_up_to(level, reader)?;
        Ok(create)
    }
}

impl AddPartitions {
    pub(super) fn write(&self, writer: &mut Writer) {
        self.name.write(writer);
        self.id.write(writer);
        writer.u32(self.partitions);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<AddPartitions, DecodeError> {
        Ok(AddPartitions {
            name: TopicName::read(reader)?,
            id: TopicId::read(reader)?,
            partitions: reader.u32()?,
        })
    }
}

impl Assignment {
    pub(super) fn write(&self, writer: &mut Writer) {
        writer.list(&self.0, partitions_max(), |writer, nodes| {
            writer.list(nodes, GROUP_REPLICAS_MAX, |writer, node| node.write(writer));
        });
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Assignment, DecodeError> {
        let nodes = |reader: &mut Reader| reader.list(GROUP_REPLICAS_MAX, 16, NodeUuid::read);
        reader.list(partitions_max(), 4, nodes).map(Assignment)
    }
}

impl ConfigureTopic {
    pub(super) fn write(&self, writer: &mut Writer) {
        self.name.write(writer);
        self.id.write(writer);
        for config in [&self.expected, &self.config] {
            config.write(writer);
            config.write_up_to(FeatureLevel::SETTINGS, writer);
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<ConfigureTopic, DecodeError> {
        let config = |reader: &mut Reader| -> Result<TopicConfig, DecodeError> {
            let mut config = TopicConfig::read(reader)?;
            config.read_up_to(FeatureLevel::SETTINGS, reader)?;
            Ok(config)
        };
        Ok(ConfigureTopic {
            name: TopicName::read(reader)?,
            id: TopicId::read(reader)?,
            expected: config(reader)?,
            config: config(reader)?,
        })
    }
}

impl Configure {
    pub(super) fn write(&self, writer: &mut Writer) {
        self.scope.write(writer);
        self.expected.write(writer);
        self.overrides.write(writer);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Configure, DecodeError> {
        Ok(Configure {
            scope: Scope::read(reader)?,
            expected: Overrides::read(reader)?,
            overrides: Overrides::read(reader)?,
        })
    }
}

pub(super) fn partitions_max() -> usize {
    usize::try_from(TOPIC_PARTITIONS_MAX).expect("a small constant")
}
