//! Typed identifiers and validated names.
//!
//! Each kind of identifier has its own type, so that a replica id can't be passed as a node label.
//! Names are validated on construction, so code that holds a [`TopicName`] need not check it again.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use uuid::Uuid;

use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::{
    GROUP_MEMBER_NAME_BYTES_MAX, GROUP_NAME_BYTES_MAX, NODE_ADDRESS_BYTES_MAX,
    NODE_VERSION_BYTES_MAX, RACK_NAME_BYTES_MAX, TOPIC_NAME_BYTES_MAX, TRANSACTIONAL_ID_BYTES_MAX,
};

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident($number:ty), $write:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $number);

        impl $name {
            /// Appends the number.
            pub fn write(self, writer: &mut Writer) {
                writer.$write(self.0);
            }

            /// Reads what `write` wrote.
            pub fn read(reader: &mut Reader) -> Result<$name, DecodeError> {
                reader.$write().map($name)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub Uuid);

        impl $name {
            /// Appends 16 bytes.
            pub fn write(self, writer: &mut Writer) {
                writer.raw(self.0.as_bytes());
            }

            /// Reads what `write` wrote.
            pub fn read(reader: &mut Reader) -> Result<$name, DecodeError> {
                Ok($name(Uuid::from_bytes(reader.array()?)))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number_id! {
    /// Identifies a Raft group. Allocated by the metadata, and never reused.
    GroupId(u32), u32
}

number_id! {
    /// Identifies one copy of a Raft group on one disk; openraft's node id. Allocated from one
    /// counter for all groups and never reused: a node with a replaced disk gets new replica ids.
    ReplicaId(u64), u64
}

number_id! {
    /// The operator's number for a node (`--node-id`), 1 or more. Only a name: the node's identity
    /// is its [`NodeUuid`].
    NodeLabel(u64), u64
}

number_id! {
    /// Identifies a producer session. Allocated by the metadata, and never reused.
    ProducerId(u64), u64
}

number_id! {
    /// Fences earlier sessions of the same producer: batches with a lower epoch are rejected.
    ProducerEpoch(u16), u16
}

number_id! {
    /// A version of a consumer group. Grows with each change, and is unique within a coordinator.
    Generation(u64), u64
}

uuid_id! {
    /// A node's identity, created with its data directory and stored in it.
    NodeUuid
}

uuid_id! {
    /// A cluster's identity, made by its bootstrap.
    ClusterId
}

uuid_id! {
    /// A topic's identity. A topic that is deleted and re-created under its name gets a new one.
    TopicId
}

impl ProducerId {
    /// Set in the ids that are hashes of idempotency keys. No allocated id has it.
    pub const HASHED: u64 = 1 << 62;

    /// Such an id means the same in every cluster.
    #[must_use]
    pub fn is_hashed(self) -> bool {
        self.0 & Self::HASHED != 0
    }
}

impl Default for Generation {
    /// Generation 0, which precedes every real generation.
    fn default() -> Generation {
        Generation(0)
    }
}

impl GroupId {
    /// The Raft group that replicates nodes, topics and replica placement.
    pub const METADATA: GroupId = GroupId(1);
    /// Coordinators of consumer groups are numbered from here.
    pub const COORDINATOR_FIRST: GroupId = GroupId(2);
    /// Partitions are numbered from here, in the order they are made.
    pub const PARTITION_FIRST: GroupId = GroupId(1_000);
}

/// Why a name is invalid. In each variant, `what` is the kind of name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidNameError {
    /// The name is empty or too long.
    #[error("a {what} has 1 to {limit_bytes} bytes, this one has {length_bytes}")]
    Length { what: &'static str, length_bytes: usize, limit_bytes: usize },
    #[error("a {what} can't contain {character:?}; it may have {allowed}")]
    Character {
        what: &'static str,
        /// The first invalid character.
        character: char,
        /// Describes the valid characters.
        allowed: &'static str,
    },
    /// The name is "." or "..", which are special in paths.
    #[error("a {what} can't be \".\" or \"..\"")]
    Dots { what: &'static str },
}

/// A topic's name: 1 to 249 of `a-z A-Z 0-9 . _ -`, not "." or "..", as in Kafka.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicName(String);

impl TopicName {
    /// Validates the text against the type's rules.
    pub fn new(name: impl Into<String>) -> Result<TopicName, InvalidNameError> {
        let name = name.into();
        let what = "topic name";
        check_length(what, &name, TOPIC_NAME_BYTES_MAX)?;
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        if let Some(character) = name.chars().find(|&c| !allowed(c)) {
            let allowed = "letters, digits, '.', '_' and '-'";
            return Err(InvalidNameError::Character { what, character, allowed });
        }
        if name == "." || name == ".." {
            return Err(InvalidNameError::Dots { what });
        }
        Ok(TopicName(name))
    }
}

/// A consumer group's name: 1 to 255 bytes of UTF-8 without control characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupName(String);

impl GroupName {
    /// Validates the text against the type's rules.
    pub fn new(name: impl Into<String>) -> Result<GroupName, InvalidNameError> {
        let name = name.into();
        let what = "group name";
        check_length(what, &name, GROUP_NAME_BYTES_MAX)?;
        check_no_controls(what, &name)?;
        Ok(GroupName(name))
    }
}

/// A Kafka producer's `transactional.id`: 1 to 255 bytes of UTF-8 without control characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionalId(std::sync::Arc<str>);

impl TransactionalId {
    /// Validates the text against the type's rules.
    pub fn new(id: impl Into<String>) -> Result<TransactionalId, InvalidNameError> {
        let id = id.into();
        let what = "transactional id";
        check_length(what, &id, TRANSACTIONAL_ID_BYTES_MAX)?;
        check_no_controls(what, &id)?;
        Ok(TransactionalId(id.into()))
    }
}

macro_rules! group_member_name {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(String);

        impl $name {
            /// Validates the text against the type's rules.
            pub fn new(name: impl Into<String>) -> Result<$name, InvalidNameError> {
                let name = name.into();
                check_length($what, &name, GROUP_MEMBER_NAME_BYTES_MAX)?;
                check_no_blanks($what, &name)?;
                Ok($name(name))
            }
        }
    };
}

group_member_name! {
    /// A group member's id, chosen at random each time its process starts: 1 to 255 bytes without
    /// whitespace.
    MemberId, "member id"
}

group_member_name! {
    /// A static member's id, chosen by the operator and kept across restarts: 1 to 255 bytes
    /// without whitespace.
    InstanceId, "instance id"
}

/// A node's address: `host:port`, 1 to 255 bytes without whitespace. Not resolved here.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeAddress(String);

impl NodeAddress {
    /// Validates the text against the type's rules.
    pub fn new(address: impl Into<String>) -> Result<NodeAddress, InvalidNameError> {
        let address = address.into();
        let what = "node address";
        check_length(what, &address, NODE_ADDRESS_BYTES_MAX)?;
        check_no_blanks(what, &address)?;
        Ok(NodeAddress(address))
    }
}

/// The build that a node runs: 1 to 64 bytes without whitespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeVersion(String);

impl NodeVersion {
    /// Validates the text against the type's rules.
    pub fn new(version: impl Into<String>) -> Result<NodeVersion, InvalidNameError> {
        let version = version.into();
        let what = "node version";
        check_length(what, &version, NODE_VERSION_BYTES_MAX)?;
        check_no_blanks(what, &version)?;
        Ok(NodeVersion(version))
    }
}

/// A node's failure domain, such as a rack, room or zone: 1 to 64 bytes without whitespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RackName(String);

impl RackName {
    /// Validates the text against the type's rules.
    pub fn new(rack: impl Into<String>) -> Result<RackName, InvalidNameError> {
        let rack = rack.into();
        let what = "rack name";
        check_length(what, &rack, RACK_NAME_BYTES_MAX)?;
        check_no_blanks(what, &rack)?;
        Ok(RackName(rack))
    }
}

macro_rules! name_traits {
    ($name:ident, $limit:expr) => {
        impl $name {
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// Appends length and text.
            pub fn write(&self, writer: &mut Writer) {
                writer.text(&self.0);
            }

            /// Reads what `write` wrote, and validates it.
            pub fn read(reader: &mut Reader) -> Result<$name, DecodeError> {
                let name = reader.text($limit)?;
                $name::new(name).map_err(|_| reader.invalid("a name breaks the rules for names"))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl FromStr for $name {
            type Err = InvalidNameError;

            fn from_str(name: &str) -> Result<$name, InvalidNameError> {
                $name::new(name)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    };
}

name_traits!(TopicName, TOPIC_NAME_BYTES_MAX);
name_traits!(GroupName, GROUP_NAME_BYTES_MAX);
name_traits!(TransactionalId, TRANSACTIONAL_ID_BYTES_MAX);
name_traits!(MemberId, GROUP_MEMBER_NAME_BYTES_MAX);
name_traits!(InstanceId, GROUP_MEMBER_NAME_BYTES_MAX);
name_traits!(NodeAddress, NODE_ADDRESS_BYTES_MAX);
name_traits!(NodeVersion, NODE_VERSION_BYTES_MAX);
name_traits!(RackName, RACK_NAME_BYTES_MAX);

fn check_length(
    what: &'static str,
    name: &str,
    limit_bytes: usize,
) -> Result<(), InvalidNameError> {
    if (1..=limit_bytes).contains(&name.len()) {
        Ok(())
    } else {
        Err(InvalidNameError::Length { what, length_bytes: name.len(), limit_bytes })
    }
}

fn check_no_controls(what: &'static str, name: &str) -> Result<(), InvalidNameError> {
    if let Some(character) = name.chars().find(|c| c.is_control()) {
        let allowed = "anything but control characters";
        return Err(InvalidNameError::Character { what, character, allowed });
    }
    Ok(())
}

fn check_no_blanks(what: &'static str, text: &str) -> Result<(), InvalidNameError> {
    match text.chars().find(|c| c.is_control() || c.is_whitespace()) {
        None => Ok(()),
        Some(character) => {
            let allowed = "anything but blanks and control characters";
            Err(InvalidNameError::Character { what, character, allowed })
        }
    }
}

impl ClusterId {
    /// The bits of a recovered cluster's id that tell its origin. The others are random.
    const ORIGIN: u128 = (1 << 48) - 1;

    /// The id of the cluster that `survivor` makes of this one.
    #[must_use]
    pub fn recovered(self, survivor: NodeUuid, random: Uuid) -> ClusterId {
        let origin = (self.0.as_u128() ^ survivor.0.as_u128()) & Self::ORIGIN;
        ClusterId(Uuid::from_u128(random.as_u128() & !Self::ORIGIN | origin))
    }

    #[must_use]
    pub fn is_recovered_from(self, lost: ClusterId, survivor: NodeUuid) -> bool {
        self != lost && self == lost.recovered(survivor, self.0)
    }
}

impl From<ClusterId> for Bytes {
    fn from(id: ClusterId) -> Bytes {
        Bytes::copy_from_slice(id.0.as_bytes())
    }
}

impl From<NodeUuid> for Bytes {
    fn from(id: NodeUuid) -> Bytes {
        Bytes::copy_from_slice(id.0.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_names_follow_kafkas_rules() {
        assert!(TopicName::new("orders.eu-1_a").is_ok());
        assert!(TopicName::new("a".repeat(249)).is_ok());
        assert!(TopicName::new("a".repeat(250)).is_err());
        assert!(TopicName::new("").is_err());
        assert!(TopicName::new(".").is_err());
        assert!(TopicName::new("..").is_err());
        assert!(TopicName::new("...").is_ok());
        assert!(TopicName::new("a/b").is_err());
        assert!(TopicName::new("größe").is_err());
    }

    #[test]
    fn a_refused_topic_name_says_which_character_is_wrong() {
        let error = TopicName::new("a b").expect_err("a blank is not allowed");
        let text = "a topic name can't contain ' '; it may have letters, digits, '.', '_' and '-'";
        assert_eq!(error.to_string(), text);
    }

    #[test]
    fn group_names_take_any_text_without_control_characters() {
        assert!(GroupName::new("Rechnung prüfen").is_ok());
        assert!(GroupName::new("ä".repeat(127)).is_ok());
        assert!(GroupName::new("ä".repeat(128)).is_err());
        assert!(GroupName::new("").is_err());
        assert!(GroupName::new("a\nb").is_err());
    }
}
