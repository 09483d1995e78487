//! Checks the lengths in a message before it is decoded. The decoder allocates by the counts that a
//! message claims. This walk first finds each element, so memory is bounded by the real content.
//!
//! Each request is described field by field, as in Kafka's protocol guide. A test compares these
//! descriptions with what the `kafka-protocol` crate encodes.

mod access;
mod admin;
mod tools;
mod transactions;

use kafka_protocol::messages::ApiKey;

use node_runtime::limits;

/// The reason why a message is malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum MalformedError {
    #[error("it is cut short")]
    CutShort,
    #[error("it has more than {} elements", limits::KAFKA_REQUEST_ELEMENTS_MAX)]
    TooMany,
    #[error("it changes more than {} partitions", limits::KAFKA_REQUEST_WRITES_MAX)]
    TooManyWrites,
    #[error("a length is out of range")]
    Length,
}

type Walked = Result<(), MalformedError>;

/// The request header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) key: i16,
    pub(super) version: i16,
    pub(super) correlation_id: i32,
    /// The size of the client id, which starts at [`CLIENT_START`].
    pub(super) client_bytes: usize,
    /// The size of the whole header.
    pub(super) bytes: usize,
}

/// The offset of the client id: after the API key, version, correlation id and its own length.
pub(super) const CLIENT_START: usize = 2 + 2 + 4 + 2;

pub(super) fn header(message: &[u8]) -> Result<Header, MalformedError> {
    let mut walk = Walk::new(message, false);
    let [key, version] = [i16::from_be_bytes(walk.take()?), i16::from_be_bytes(walk.take()?)];
    let correlation_id = i32::from_be_bytes(walk.take()?);
    // For an unknown API, the rest of the header is neither known nor needed.
    let Ok(api) = ApiKey::try_from(key) else {
        let bytes = message.len();
        return Ok(Header { key, version, correlation_id, client_bytes: 0, bytes });
    };
    // The client id has a two-byte length even in flexible versions.
    walk.string()?;
    let client_bytes = message.len() - CLIENT_START - walk.rest.len();
    if api.request_header_version(version) >= 2 {
        walk.flexible = true;
        walk.tags()?;
    }
    let bytes = message.len() - walk.rest.len();
    Ok(Header { key, version, correlation_id, client_bytes, bytes })
}

/// Checks the body of a request in a supported version, and returns its number of elements.
pub(super) fn check(key: ApiKey, version: i16, body: &[u8]) -> Result<usize, MalformedError> {
    use ApiKey::{DeleteRecords, Produce};
    let mut walk = Walk::new(body, key.request_header_version(version) >= 2);
    request(&mut walk, key, version)?;
    if matches!(key, Produce | DeleteRecords) && walk.elements > limits::KAFKA_REQUEST_WRITES_MAX {
        return Err(MalformedError::TooManyWrites);
    }
    Ok(walk.elements)
}

fn request(walk: &mut Walk<'_>, key: ApiKey, version: i16) -> Walked {
    match key {
        ApiKey::ApiVersions if version < 3 => return Ok(()),
        ApiKey::ApiVersions => {
            walk.string()?;
            walk.string()?;
        }
        ApiKey::Produce => produce(walk)?,
        ApiKey::Fetch => fetch(walk, version)?,
        ApiKey::ListOffsets => list_offsets(walk, version)?,
        ApiKey::OffsetForLeaderEpoch => offset_for_leader_epoch(walk, version)?,
        ApiKey::Metadata => metadata(walk, version)?,
        ApiKey::InitProducerId => {
            walk.string()?;
            walk.fixed(if version >= 3 { 4 + 8 + 2 } else { 4 })?;
        }
        ApiKey::CreateTopics => create_topics(walk)?,
        ApiKey::DeleteTopics => delete_topics(walk, version)?,
        ApiKey::CreatePartitions => create_partitions(walk)?,
        ApiKey::DeleteRecords => delete_records(walk)?,
        ApiKey::FindCoordinator => {
            if version < 4 {
                walk.string()?;
            }
            walk.fixed(usize::from(version >= 1))?;
            if version >= 4 {
                walk.array(Walk::string)?;
            }
        }
        ApiKey::JoinGroup => join_group(walk, version)?,
        ApiKey::SyncGroup => sync_group(walk, version)?,
        ApiKey::Heartbeat => {
            walk.string()?;
            walk.fixed(4)?;
            walk.strings(if version >= 3 { 2 } else { 1 })?;
        }
        ApiKey::LeaveGroup => leave_group(walk, version)?,
        ApiKey::OffsetCommit => offset_commit(walk, version)?,
        ApiKey::OffsetFetch => offset_fetch(walk, version)?,
        ApiKey::DescribeGroups => {
            walk.array(Walk::string)?;
            walk.fixed(usize::from(version >= 3))?;
        }
        ApiKey::ListGroups => {
            for _ in 4..=version {
                walk.array(Walk::string)?;
            }
        }
        ApiKey::DeleteGroups => walk.array(Walk::string)?,
        ApiKey::OffsetDelete => {
            walk.string()?;
            walk.array(|topic| {
                topic.string()?;
                topic.array(|partition| partition.fixed(4))
            })?;
        }
        ApiKey::ConsumerGroupHeartbeat => consumer_group_heartbeat(walk, version)?,
        ApiKey::ConsumerGroupDescribe => {
            walk.array(Walk::string)?;
            walk.fixed(1)?;
        }
        ApiKey::ShareGroupHeartbeat => {
            walk.strings(2)?;
            walk.fixed(4)?;
            walk.string()?;
            walk.array(Walk::string)?;
        }
        _ => admin::check(walk, key, version)?,
    }
    walk.tags()
}

fn produce(walk: &mut Walk<'_>) -> Walked {
    // Transactional id, acks, timeout.
    walk.string()?;
    walk.fixed(2 + 4)?;
    walk.array(|topic| {
        topic.string()?;
        topic.array(|partition| {
            partition.fixed(4)?;
            partition.bytes()?;
            partition.tags()
        })?;
        topic.tags()
    })
}

fn fetch(walk: &mut Walk<'_>, version: i16) -> Walked {
    // Replica id, max wait, min and max bytes, isolation level; then session id and epoch.
    walk.fixed(4 * 4 + 1)?;
    walk.fixed(if version >= 7 { 4 + 4 } else { 0 })?;
    let topic = |walk: &mut Walk<'_>| if version >= 13 { walk.fixed(16) } else { walk.string() };
    // Partition, offset, max bytes; then leader epoch, last fetched epoch, log start offset.
    let mut partition_bytes = 4 + 8 + 4;
    partition_bytes += if version >= 9 { 4 } else { 0 };
    partition_bytes += if version >= 12 { 4 } else { 0 };
    partition_bytes += if version >= 5 { 8 } else { 0 };
    walk.array(|walk| {
        topic(walk)?;
        walk.array(|partition| {
            partition.fixed(partition_bytes)?;
            partition.tags()
        })?;
        walk.tags()
    })?;
    if version >= 7 {
        walk.array(|forgotten| {
            topic(forgotten)?;
            forgotten.array(|partition| partition.fixed(4))?;
            forgotten.tags()
        })?;
    }
    // The client's rack.
    if version >= 11 { walk.string() } else { Ok(()) }
}

fn list_offsets(walk: &mut Walk<'_>, version: i16) -> Walked {
    walk.fixed(if version >= 2 { 4 + 1 } else { 4 })?;
    walk.array(|topic| {
        topic.string()?;
        topic.array(|partition| {
            partition.fixed(if version >= 4 { 4 + 4 + 8 } else { 4 + 8 })?;
            partition.tags()
        })?;
        topic.tags()
    })?;
    walk.fixed(if version >= 10 { 4 } else { 0 })
}

fn offset_for_leader_epoch(walk: &mut Walk<'_>, version: i16) -> Walked {
    walk.fixed(if version >= 3 { 4 } else { 0 })?;
    walk.array(|topic| {
        topic.string()?;
        topic.array(|partition| {
            partition.fixed(3 * 4)?;
            partition.tags()
        })?;
        topic.tags()
    })
}

fn metadata(walk: &mut Walk<'_>, version: i16) -> Walked {
    walk.array(|topic| {
        topic.fixed(if version >= 10 { 16 } else { 0 })?;
        topic.string()?;
        topic.tags()
    })?;
    // Flags: allow auto topic creation; include the authorized operations of cluster and topics.
    walk.fixed(usize::from(version >= 4))?;
    walk.fixed(usize::from((8..=10).contains(&version)))?;
    walk.fixed(usize::from(version >= 8))
}

fn create_topics(walk: &mut Walk<'_>) -> Walked {
    walk.array(|topic| {
        topic.string()?;
        topic.fixed(4 + 2)?;
        topic.array(|assignment| {
            assignment.fixed(4)?;
            assignment.array(|node| node.fixed(4))?;
            assignment.tags()
        })?;
        topic.array(|setting| {
            setting.string()?;
            setting.string()?;
            setting.tags()
        })?;
        topic.tags()
    })?;
    // Timeout and validate-only flag.
    walk.fixed(4 + 1)
}

fn delete_topics(walk: &mut Walk<'_>, version: i16) -> Walked {
    if version >= 6 {
        walk.array(|topic| {
            topic.string()?;
            topic.fixed(16)?;
            topic.tags()
        })?;
    } else {
        walk.array(Walk::string)?;
    }
    walk.fixed(4)
}

fn create_partitions(walk: &mut Walk<'_>) -> Walked {
    walk.array(|topic| {
        topic.string()?;
        topic.fixed(4)?;
        topic.array(|assignment| {
            assignment.array(|node| node.fixed(4))?;
            assignment.tags()
        })?;
        topic.tags()
    })?;
    // Timeout and validate-only flag.
    walk.fixed(4 + 1)
}

fn delete_records(walk: &mut Walk<'_>) -> Walked {
    walk.array(|topic| {
        topic.string()?;
        topic.array(|partition| {
            partition.fixed(4 + 8)?;
            partition.tags()
        })?;
        topic.tags()
    })?;
    // Timeout.
    walk.fixed(4)
}

fn join_group(walk: &mut Walk<'_>, version: i16) -> Walked {
    // Group id; timeouts; member id, instance id and protocol type.
    walk.string()?;
    walk.fixed(if version >= 1 { 4 + 4 } else { 4 })?;
    walk.strings(if version >= 5 { 3 } else { 2 })?;
    walk.array(|protocol| {
        protocol.string()?;
        protocol.bytes()?;
        protocol.tags()
    })?;
    // Reason.
    walk.strings(usize::from(version >= 8))
}

fn sync_group(walk: &mut Walk<'_>, version: i16) -> Walked {
    // Group id; generation; member id, instance id, protocol type and protocol name.
    walk.string()?;
    walk.fixed(4)?;
    walk.strings(match version {
        0..=2 => 1,
        3..=4 => 2,
        _ => 4,
    })?;
    walk.array(|assignment| {
        assignment.string()?;
        assignment.bytes()?;
        assignment.tags()
    })
}

fn leave_group(walk: &mut Walk<'_>, version: i16) -> Walked {
    walk.string()?;
    if version < 3 {
        return walk.string();
    }
    walk.array(|member| {
        member.strings(if version >= 5 { 3 } else { 2 })?;
        member.tags()
    })
}

fn offset_commit(walk: &mut Walk<'_>, version: i16) -> Walked {
    walk.string()?;
    walk.fixed(4)?;
    walk.strings(if version >= 7 { 2 } else { 1 })?;
    // Retention time.
    walk.fixed(if version <= 4 { 8 } else { 0 })?;
    walk.array(|topic| {
        topic.string()?;
        topic.array(|partition| {
            partition.fixed(if version >= 6 { 4 + 8 + 4 } else { 4 + 8 })?;
            partition.string()?;
            partition.tags()
        })?;
        topic.tags()
    })
}

fn offset_fetch(walk: &mut Walk<'_>, version: i16) -> Walked {
    let one = |walk: &mut Walk<'_>| {
        walk.string()?;
        if version >= 9 {
            // Member id and epoch.
            walk.string()?;
            walk.fixed(4)?;
        }
        walk.array(|topic| {
            topic.string()?;
            topic.array(|partition| partition.fixed(4))?;
            topic.tags()
        })
    };
    if version >= 8 {
        walk.array(|group| {
            one(group)?;
            group.tags()
        })?;
    } else {
        one(walk)?;
    }
    // Require-stable flag.
    walk.fixed(usize::from(version >= 7))
}

fn consumer_group_heartbeat(walk: &mut Walk<'_>, version: i16) -> Walked {
    // Group and member id; epoch; instance and rack id; rebalance timeout; topic names.
    walk.strings(2)?;
    walk.fixed(4)?;
    walk.strings(2)?;
    walk.fixed(4)?;
    walk.array(Walk::string)?;
    // Topic regex and server assignor.
    walk.strings(if version >= 1 { 2 } else { 1 })?;
    walk.array(|topic| {
        topic.fixed(16)?;
        topic.array(|partition| partition.fixed(4))?;
        topic.tags()
    })
}

/// A cursor over the unread part of a message.
struct Walk<'a> {
    rest: &'a [u8],
    /// In flexible versions, lengths are varints and every structure ends with tagged fields.
    flexible: bool,
    elements: usize,
}

impl<'a> Walk<'a> {
    fn new(rest: &'a [u8], flexible: bool) -> Self {
        Self { rest, flexible, elements: 0 }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], MalformedError> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(MalformedError::CutShort)?;
        self.rest = rest;
        Ok(*taken)
    }

    fn fixed(&mut self, bytes: usize) -> Walked {
        self.rest = self.rest.get(bytes..).ok_or(MalformedError::CutShort)?;
        Ok(())
    }

    /// Skips a nullable string.
    fn string(&mut self) -> Walked {
        let length = if self.flexible {
            self.compact_length()?
        } else {
            length(i16::from_be_bytes(self.take()?).into())?
        };
        self.fixed(length.unwrap_or(0))
    }

    /// Skips `count` nullable strings.
    fn strings(&mut self, count: usize) -> Walked {
        (0..count).try_for_each(|_| self.string())
    }

    /// Skips nullable bytes.
    fn bytes(&mut self) -> Walked {
        let length = self.length()?;
        self.fixed(length.unwrap_or(0))
    }

    /// Skips a nullable array.
    fn array(&mut self, mut element: impl FnMut(&mut Self) -> Walked) -> Walked {
        let count = self.length()?.unwrap_or(0);
        self.count(count)?;
        (0..count).try_for_each(|_| element(self))
    }

    /// Counts elements against the limit, since decoding allocates memory for each.
    fn count(&mut self, more: usize) -> Walked {
        if more > limits::KAFKA_REQUEST_ELEMENTS_MAX - self.elements {
            return Err(MalformedError::TooMany);
        }
        self.elements += more;
        Ok(())
    }

    fn tags(&mut self) -> Walked {
        if !self.flexible {
            return Ok(());
        }
        let count = self.varint()?;
        self.count(usize::try_from(count).unwrap_or(usize::MAX))?;
        for _ in 0..count {
            self.varint()?;
            let bytes = self.varint()?;
            self.fixed(usize::try_from(bytes).unwrap_or(usize::MAX))?;
        }
        Ok(())
    }

    fn length(&mut self) -> Result<Option<usize>, MalformedError> {
        if self.flexible { self.compact_length() } else { length(i32::from_be_bytes(self.take()?)) }
    }

    /// Reads a compact length: a varint of the length plus one, or 0 for null.
    fn compact_length(&mut self) -> Result<Option<usize>, MalformedError> {
        let length = self.varint()?.checked_sub(1);
        Ok(length.map(|length| usize::try_from(length).unwrap_or(usize::MAX)))
    }

    fn varint(&mut self) -> Result<u32, MalformedError> {
        let mut value: u32 = 0;
        for shift in (0..u32::BITS).step_by(7) {
            let [byte] = self.take()?;
            value |= u32::from(byte & 0x7f).checked_shl(shift).unwrap_or(0);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(MalformedError::Length)
    }
}

fn length(length: i32) -> Result<Option<usize>, MalformedError> {
    match length {
        -1 => Ok(None),
        _ => usize::try_from(length).map(Some).map_err(|_| MalformedError::Length),
    }
}

#[cfg(test)]
mod tests;
