//! The membership state machine of a group consumer: assigned and owned partitions. No I/O.
//!
//! Invariant: a partition is reported as owned from the response that assigns it until the
//! application has finished with it. The coordinator never reassigns a partition that is reported,
//! so no two members process one partition while the session lasts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quipu_proto::v1;

use crate::error::ErrorCode;
use crate::record::TopicPartition;

/// The generation that a member sends to leave permanently.
const GENERATION_LEAVE: i64 = -1;
/// The generation that a static member (one with an instance id) sends to leave temporarily.
const GENERATION_LEAVE_TEMPORARILY: i64 = -2;

/// Maps each partition to its topic id, which distinguishes a recreated topic from the old one.
pub(crate) type Assigned = BTreeMap<TopicPartition, Bytes>;

/// Formats a topic id as a hyphenated UUID, as other calls do. `None` if it is not 16 bytes.
pub(crate) fn text_of_id(id: &[u8]) -> Option<String> {
    let text = format!("{:032x}", u128::from_be_bytes(id.try_into().ok()?));
    let parts = [&text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..]];
    Some(parts.join("-"))
}

/// A member's own view of its membership.
#[derive(Debug)]
pub(crate) struct Membership {
    /// The fields that every heartbeat carries; [`Membership::heartbeat`] adds the owned
    /// partitions.
    request: v1::GroupHeartbeatRequest,
    /// The assignment in the last response.
    assigned: Assigned,
    /// The partitions that the member has not released yet.
    owned: BTreeSet<TopicPartition>,
    /// Increases each time the member loses its session, and with it all its partitions.
    incarnation: u64,
}

/// The effect of a heartbeat response on the member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    /// Nothing changed.
    None,
    /// The assignment changed.
    Assignment,
    /// All partitions are lost; the consumer rejoins with a new member id.
    Lost,
    /// All partitions are lost, and the consumer cannot rejoin.
    Ended,
}

impl Membership {
    /// Creates the state before joining. The request holds the group, the member id, the
    /// subscription and the timeouts.
    pub(crate) fn new(request: v1::GroupHeartbeatRequest) -> Membership {
        Membership { request, assigned: Assigned::new(), owned: BTreeSet::new(), incarnation: 0 }
    }

    /// Builds the next heartbeat.
    pub(crate) fn heartbeat(&self) -> v1::GroupHeartbeatRequest {
        let mut topics: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for topic_partition in &self.owned {
            topics.entry(&topic_partition.topic).or_default().push(topic_partition.partition);
        }
        let owned = topics.into_iter().map(|(topic, partitions)| v1::TopicPartitions {
            topic: topic.to_owned(),
            partitions,
            topic_id: Bytes::new(),
        });
        v1::GroupHeartbeatRequest { owned: owned.collect(), ..self.request.clone() }
    }

    /// Builds the heartbeat that leaves the group.
    pub(crate) fn leave_request(&self) -> v1::GroupHeartbeatRequest {
        let named = !self.request.instance_id.is_empty();
        let generation = if named { GENERATION_LEAVE_TEMPORARILY } else { GENERATION_LEAVE };
        v1::GroupHeartbeatRequest { generation, max_wait_ms: 0, ..self.request.clone() }
    }

    /// Applies the response to [`Membership::heartbeat`]. Never pass the response to a cancelled
    /// heartbeat: it could assign partitions that were released since.
    pub(crate) fn on_response(&mut self, response: v1::GroupHeartbeatResponse) -> MembershipChange {
        self.request.generation = response.generation;
        let Some(assignment) = response.assignment else { return MembershipChange::None };
        let mut assigned = Assigned::new();
        for part in assignment.partitions {
            for partition in part.partitions {
                let topic_partition = TopicPartition { topic: part.topic.clone(), partition };
                assigned.insert(topic_partition, part.topic_id.clone());
            }
        }
        self.owned.extend(assigned.keys().cloned());
        if assigned == self.assigned {
            return MembershipChange::None;
        }
        self.assigned = assigned;
        MembershipChange::Assignment
    }

    /// Applies a non-retriable error. `id` is the member id to use from now on.
    pub(crate) fn on_refused(&mut self, code: Option<ErrorCode>, id: String) -> MembershipChange {
        self.assigned.clear();
        self.owned.clear();
        self.incarnation += 1;
        self.request.generation = 0;
        self.request.member_id = id;
        match code {
            Some(
                ErrorCode::UnknownMember | ErrorCode::UnknownGroup | ErrorCode::GroupMemberFenced,
            ) => MembershipChange::Lost,
            _ => MembershipChange::Ended,
        }
    }

    /// Releases revoked partitions that the application has finished with.
    pub(crate) fn release<'a>(
        &mut self,
        topic_partitions: impl IntoIterator<Item = &'a TopicPartition>,
    ) {
        for topic_partition in topic_partitions {
            // Keep a partition that was assigned again in the meantime.
            if !self.assigned.contains_key(topic_partition) {
                self.owned.remove(topic_partition);
            }
        }
    }

    /// Returns the partitions that are revoked but not released yet.
    pub(crate) fn revoking(&self) -> impl Iterator<Item = &TopicPartition> {
        self.owned.iter().filter(|topic_partition| !self.assigned.contains_key(*topic_partition))
    }

    /// Returns the current assignment.
    pub(crate) fn assigned(&self) -> &Assigned {
        &self.assigned
    }

    /// Returns the member id and generation for a commit; `None` if not a member.
    pub(crate) fn committer(&self) -> Option<(String, i64)> {
        let Self { request, .. } = self;
        (request.generation > 0).then(|| (request.member_id.clone(), request.generation))
    }

    /// Increases each time the member loses its session, and with it all its partitions.
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic_partition(partition: u32) -> TopicPartition {
        TopicPartition { topic: "t".to_owned(), partition }
    }

    fn response(generation: i64, partitions: &[u32]) -> v1::GroupHeartbeatResponse {
        let part = v1::TopicPartitions {
            topic: "t".to_owned(),
            partitions: partitions.to_vec(),
            topic_id: Bytes::from_static(b"id"),
        };
        let partitions = if partitions.is_empty() { Vec::new() } else { vec![part] };
        let assignment = Some(v1::GroupAssignment { partitions });
        v1::GroupHeartbeatResponse { generation, assignment, heartbeat_interval_ms: 0 }
    }

    fn owned(membership: &Membership) -> Vec<u32> {
        membership.heartbeat().owned.into_iter().flat_map(|part| part.partitions).collect()
    }

    fn member() -> Membership {
        Membership::new(v1::GroupHeartbeatRequest {
            member_id: "m".to_owned(),
            ..v1::GroupHeartbeatRequest::default()
        })
    }

    #[test]
    fn a_partition_is_reported_until_the_application_is_done_with_it() {
        let mut member = member();
        assert_eq!(member.heartbeat().generation, 0);
        assert_eq!(member.on_response(response(3, &[0, 1, 2])), MembershipChange::Assignment);
        assert_eq!(owned(&member), [0, 1, 2]);
        assert_eq!(member.on_response(response(4, &[0])), MembershipChange::Assignment);
        assert_eq!((owned(&member), member.heartbeat().generation), (vec![0, 1, 2], 4));
        member.release([&topic_partition(1)]);
        assert_eq!(owned(&member), [0, 2]);
        // The partition was assigned again while it was being processed, so it stays owned.
        member.on_response(response(5, &[0, 2]));
        member.release([&topic_partition(2)]);
        assert_eq!(owned(&member), [0, 2]);
    }

    #[test]
    fn a_response_without_an_assignment_changes_only_the_generation() {
        let mut member = member();
        member.on_response(response(3, &[0]));
        let same = v1::GroupHeartbeatResponse { assignment: None, ..response(4, &[]) };
        assert_eq!(member.on_response(same), MembershipChange::None);
        assert_eq!((owned(&member), member.committer()), (vec![0], Some(("m".to_owned(), 4))));
        assert_eq!(member.on_response(response(5, &[])), MembershipChange::Assignment);
    }

    #[test]
    fn an_expired_member_rejoins_with_a_new_id_and_a_fenced_one_stops() {
        let mut member = member();
        member.on_response(response(3, &[0]));
        let expired = Some(ErrorCode::UnknownMember);
        assert_eq!(member.on_refused(expired, "n".to_owned()), MembershipChange::Lost);
        assert_eq!((owned(&member), member.committer(), member.incarnation()), (vec![], None, 1));
        assert_eq!(member.heartbeat().member_id, "n");
        let replaced = Some(ErrorCode::GroupInstanceFenced);
        assert_eq!(member.on_refused(replaced, "o".to_owned()), MembershipChange::Ended);
    }

    #[test]
    fn an_id_is_written_as_in_the_description_of_its_topic() {
        let id = 0x0123_4567_89ab_cdef_0123_4567_89ab_cdef_u128.to_be_bytes();
        assert_eq!(text_of_id(&id).as_deref(), Some("01234567-89ab-cdef-0123-456789abcdef"));
        assert_eq!(text_of_id(b"short"), None);
    }

    #[test]
    fn a_recreated_topic_is_a_new_assignment() {
        let mut member = member();
        member.on_response(response(3, &[0]));
        let mut other = response(4, &[0]);
        other.assignment.as_mut().expect("one").partitions[0].topic_id = Bytes::from_static(b"jd");
        assert_eq!(member.on_response(other), MembershipChange::Assignment);
    }

    #[test]
    fn with_an_instance_id_it_leaves_for_a_moment() {
        let mut named = member();
        assert_eq!(named.leave_request().generation, -1);
        named.request.instance_id = "pod-a".to_owned();
        assert_eq!(named.leave_request().generation, -2);
    }
}
