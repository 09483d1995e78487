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
const LEAVES: i64 = -1;
/// The generation that a static member (one with an instance id) sends to leave temporarily.
const LEAVES_FOR_A_MOMENT: i64 = -2;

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
    said: v1::GroupHeartbeatRequest,
    /// The assignment in the last response.
    assigned: Assigned,
    /// The partitions that the member has not released yet.
    owned: BTreeSet<TopicPartition>,
    /// Increases each time the member loses its session, and with it all its partitions.
    incarnation: u64,
}

/// The effect of a heartbeat response on the member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum News {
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
    pub(crate) fn new(said: v1::GroupHeartbeatRequest) -> Membership {
        Membership { said, assigned: Assigned::new(), owned: BTreeSet::new(), incarnation: 0 }
    }

    /// Builds the next heartbeat.
    pub(crate) fn heartbeat(&self) -> v1::GroupHeartbeatRequest {
        let mut topics: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for place in &self.owned {
            topics.entry(&place.topic).or_default().push(place.partition);
        }
        let owned = topics.into_iter().map(|(topic, partitions)| v1::TopicPartitions {
            topic: topic.to_owned(),
            partitions,
            topic_id: Bytes::new(),
        });
        v1::GroupHeartbeatRequest { owned: owned.collect(), ..self.said.clone() }
    }

    /// Builds the heartbeat that leaves the group.
    pub(crate) fn farewell(&self) -> v1::GroupHeartbeatRequest {
        let named = !self.said.instance_id.is_empty();
        let generation = if named { LEAVES_FOR_A_MOMENT } else { LEAVES };
        v1::GroupHeartbeatRequest { generation, max_wait_ms: 0, ..self.said.clone() }
    }

    /// Applies the response to [`Membership::heartbeat`]. Never pass the response to a cancelled
    /// heartbeat: it could assign partitions that were released since.
    pub(crate) fn on_answer(&mut self, answer: v1::GroupHeartbeatResponse) -> News {
        self.said.generation = answer.generation;
        let Some(assignment) = answer.assignment else { return News::None };
        let mut assigned = Assigned::new();
        for part in assignment.partitions {
            for partition in part.partitions {
                let place = TopicPartition { topic: part.topic.clone(), partition };
                assigned.insert(place, part.topic_id.clone());
            }
        }
        self.owned.extend(assigned.keys().cloned());
        if assigned == self.assigned {
            return News::None;
        }
        self.assigned = assigned;
        News::Assignment
    }

    /// Applies a non-retriable error. `id` is the member id to use from now on.
    pub(crate) fn on_refused(&mut self, code: Option<ErrorCode>, id: String) -> News {
        self.assigned.clear();
        self.owned.clear();
        self.incarnation += 1;
        self.said.generation = 0;
        self.said.member_id = id;
        match code {
            Some(
                ErrorCode::UnknownMember | ErrorCode::UnknownGroup | ErrorCode::GroupMemberFenced,
            ) => News::Lost,
            _ => News::Ended,
        }
    }

    /// Releases revoked partitions that the application has finished with.
    pub(crate) fn gave_up<'a>(&mut self, places: impl IntoIterator<Item = &'a TopicPartition>) {
        for place in places {
            // Keep a partition that was assigned again in the meantime.
            if !self.assigned.contains_key(place) {
                self.owned.remove(place);
            }
        }
    }

    /// Returns the partitions that are revoked but not released yet.
    pub(crate) fn going(&self) -> impl Iterator<Item = &TopicPartition> {
        self.owned.iter().filter(|place| !self.assigned.contains_key(*place))
    }

    /// Returns the current assignment.
    pub(crate) fn assigned(&self) -> &Assigned {
        &self.assigned
    }

    /// Returns the member id and generation for a commit; `None` if not a member.
    pub(crate) fn committer(&self) -> Option<(String, i64)> {
        let Self { said, .. } = self;
        (said.generation > 0).then(|| (said.member_id.clone(), said.generation))
    }

    /// Increases each time the member loses its session, and with it all its partitions.
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(partition: u32) -> TopicPartition {
        TopicPartition { topic: "t".to_owned(), partition }
    }

    fn answer(generation: i64, partitions: &[u32]) -> v1::GroupHeartbeatResponse {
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
        assert_eq!(member.on_answer(answer(3, &[0, 1, 2])), News::Assignment);
        assert_eq!(owned(&member), [0, 1, 2]);
        assert_eq!(member.on_answer(answer(4, &[0])), News::Assignment);
        assert_eq!((owned(&member), member.heartbeat().generation), (vec![0, 1, 2], 4));
        member.gave_up([&place(1)]);
        assert_eq!(owned(&member), [0, 2]);
        // The partition was assigned again while it was being processed, so it stays owned.
        member.on_answer(answer(5, &[0, 2]));
        member.gave_up([&place(2)]);
        assert_eq!(owned(&member), [0, 2]);
    }

    #[test]
    fn an_answer_without_an_assignment_changes_only_the_generation() {
        let mut member = member();
        member.on_answer(answer(3, &[0]));
        let same = v1::GroupHeartbeatResponse { assignment: None, ..answer(4, &[]) };
        assert_eq!(member.on_answer(same), News::None);
        assert_eq!((owned(&member), member.committer()), (vec![0], Some(("m".to_owned(), 4))));
        assert_eq!(member.on_answer(answer(5, &[])), News::Assignment);
    }

    #[test]
    fn who_was_expired_begins_anew_under_another_id_and_who_was_replaced_ends() {
        let mut member = member();
        member.on_answer(answer(3, &[0]));
        let expired = Some(ErrorCode::UnknownMember);
        assert_eq!(member.on_refused(expired, "n".to_owned()), News::Lost);
        assert_eq!((owned(&member), member.committer(), member.incarnation()), (vec![], None, 1));
        assert_eq!(member.heartbeat().member_id, "n");
        let replaced = Some(ErrorCode::GroupInstanceFenced);
        assert_eq!(member.on_refused(replaced, "o".to_owned()), News::Ended);
    }

    #[test]
    fn an_id_is_written_as_in_the_description_of_its_topic() {
        let id = 0x0123_4567_89ab_cdef_0123_4567_89ab_cdef_u128.to_be_bytes();
        assert_eq!(text_of_id(&id).as_deref(), Some("01234567-89ab-cdef-0123-456789abcdef"));
        assert_eq!(text_of_id(b"short"), None);
    }

    #[test]
    fn a_topic_made_again_is_another_assignment() {
        let mut member = member();
        member.on_answer(answer(3, &[0]));
        let mut other = answer(4, &[0]);
        other.assignment.as_mut().expect("one").partitions[0].topic_id = Bytes::from_static(b"jd");
        assert_eq!(member.on_answer(other), News::Assignment);
    }

    #[test]
    fn with_an_instance_id_it_leaves_for_a_moment() {
        let mut named = member();
        assert_eq!(named.farewell().generation, -1);
        named.said.instance_id = "pod-a".to_owned();
        assert_eq!(named.farewell().generation, -2);
    }
}
