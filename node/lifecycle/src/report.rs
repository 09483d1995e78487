//! Reports the scrubs and erasures of this node, and collects those of all nodes.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::join_all;
use node_core::ids::NodeUuid;
use node_core::metadata::{Erase, Erasure, MetadataState};
use quipu_proto::peer::v1 as pb;
use quipu_proto::v1;

use super::erasures::due_ms;
use super::sweeps;
use crate::Lifecycle;
use node_cluster::ReplicaKind;
use node_partition::findings::Findings;
use node_runtime::limits;

/// What each member has answered, by its id.
pub struct IntegritySurvey(Vec<(u64, NodeUuid, Option<pb::SurveyIntegrityResponse>)>);

impl Lifecycle {
    /// The damage that scrubs and reads have found.
    pub fn findings(&self) -> &Findings {
        &self.host.findings
    }

    /// What scrubs could not repair, in the replicas that are still here.
    pub fn damage(&self) -> Vec<String> {
        let damage = &mut self.state.lock().damage;
        damage.retain(|group, (id, _)| self.host.registry().replica_id(*group) == Some(*id));
        damage.values().map(|(_, text)| text.clone()).collect()
    }

    /// The ids of the open erasures whose time is over.
    pub fn overdue_erasures(&self) -> Vec<u64> {
        let metadata = self.host.metadata();
        let now_ms = self.host.clock().now_ms();
        metadata
            .open_erasures()
            .filter(|(_, erasure)| due_ms(&metadata, erasure) < now_ms)
            .map(|(id, _)| id)
            .collect()
    }

    /// Also begins to verify a topic, if one is named.
    pub fn own_report(&self, verify: Option<String>) -> pb::SurveyIntegrityResponse {
        verify.into_iter().for_each(|topic| self.verify(topic));
        let erasure_id = self.host.metadata().erasures().last_key_value().map_or(0, |(id, _)| *id);
        let replicas = self.erasing_replicas();
        let damage = self.damage().into_iter().take(limits::REPORTED_PARTITIONS_MAX).collect();
        let state = self.state.lock();
        let verifications =
            state.scrubs.iter().filter_map(|(topic, scrub)| Some((topic.clone()?, scrub.clone())));
        let node = Some(v1::NodeIntegrity {
            node_id: self.host.label().0,
            scrubbed_ms: state.stored.scrubbed_ms,
            swept_ms: state.stored.swept_ms,
            scrub: state.scrubs.get(&None).cloned(),
            verifications: verifications.collect(),
            repaired: self.host.findings.repaired().0,
            damage,
        });
        pb::SurveyIntegrityResponse {
            node,
            replicas,
            erasure_id,
            sweep_failure: self.sweep_failure(),
        }
    }

    /// Calls [`own_report`](Self::own_report) on all live nodes.
    pub async fn survey(&self, verify: Option<&str>) -> IntegritySurvey {
        let mut members = Vec::from_iter(
            self.host.metadata().members().map(|(uuid, member)| (member.label.0, uuid)),
        );
        members.sort_unstable();
        let answers = members.into_iter().map(|(id, uuid)| async move {
            let verify = verify.map(str::to_owned);
            if uuid == self.host.me() {
                return (id, uuid, Some(self.own_report(verify)));
            }
            let Some(link) = self.host.peer(uuid).filter(|_| self.host.liveness().is_alive(uuid))
            else {
                return (id, uuid, None);
            };
            let request =
                pb::SurveyIntegrityRequest { cluster_id: self.host.cluster_id().into(), verify };
            (id, uuid, link.integrity(request).await.ok())
        });
        IntegritySurvey(join_all(answers).await)
    }

    /// Why this node's last sweep has failed.
    pub fn sweep_failure(&self) -> Option<String> {
        self.host.jobs().last_error(sweeps::NAME)
    }

    fn erasing_replicas(&self) -> Vec<pb::ErasingReplica> {
        let topics = BTreeSet::from_iter(
            self.host.metadata().open_erasures().map(|(_, erasure)| erasure.request.topic_id),
        );
        let mut found = Vec::new();
        self.host.registry().each_local_replica(|replica| match replica.kind {
            ReplicaKind::Partition { topic_id, number, .. } if topics.contains(&topic_id) => {
                found.push((replica.group, topic_id, number));
            }
            _ => {}
        });
        let described = found.into_iter().map(|(group, topic_id, partition)| {
            let open = self.host.registry().partition(group);
            let failure = open
                .as_ref()
                .and_then(|open| open.cleaner().clean_failure())
                .map(|error| error.to_string());
            pb::ErasingReplica {
                topic_id: Bytes::copy_from_slice(topic_id.0.as_bytes()),
                partition,
                hidden_id: open.as_ref().map_or(0, |open| open.view().erasure_id()),
                removed_id: open.as_ref().map_or(0, |open| open.removed_erasure_id()),
                failure: failure.or_else(|| self.host.registry().why_closed(group)),
                is_open: open.is_some(),
            }
        });
        described.collect()
    }
}

impl IntegritySurvey {
    /// The number of partitions in which no replica hides the key yet, and whether all replicas of
    /// the nodes that have answered do.
    pub fn hiding(&self, id: u64, request: &Erase) -> (usize, bool) {
        let answers = || self.0.iter().flat_map(|(_, _, answer)| answer);
        let replicas = || answers().flat_map(|answer| replicas_of(answer, request));
        let hidden = BTreeSet::from_iter(
            replicas().filter(|replica| replica.hidden_id >= id).map(|replica| replica.partition),
        );
        let all_hide = answers().all(|answer| answer.erasure_id >= id)
            && replicas().all(|replica| replica.hidden_id >= id || !replica.is_open);
        ((0..request.partitions).len() - hidden.len(), all_hide)
    }

    pub fn describe(&self, metadata: &MetadataState) -> v1::DescribeIntegrityResponse {
        let erasures = metadata.erasures().iter();
        v1::DescribeIntegrityResponse {
            nodes: self
                .0
                .iter()
                .filter_map(|(_, _, answer)| answer.as_ref()?.node.clone())
                .collect(),
            missing: self
                .0
                .iter()
                .filter(|(_, _, answer)| answer.is_none())
                .map(|(id, ..)| *id)
                .collect(),
            erasures: erasures
                .map(|(id, erasure)| self.describe_erasure(metadata, *id, erasure))
                .collect(),
        }
    }

    pub fn describe_erasure(
        &self,
        metadata: &MetadataState,
        id: u64,
        erasure: &Erasure,
    ) -> v1::Erasure {
        let Erasure { request, swept, done_ms, .. } = erasure;
        let missing =
            self.0.iter().filter(|(_, uuid, _)| done_ms.is_none() && !swept.contains(uuid));
        let missing = missing.map(|(node, _, answer)| match answer {
            Some(answer) => format!("node {node} {}", what_is_missing(answer, id, request)),
            None => format!("node {node} does not answer"),
        });
        v1::Erasure {
            id,
            topic: request.topic.to_string(),
            requested_ms: request.requested_ms,
            due_ms: due_ms(metadata, erasure),
            done_ms: *done_ms,
            missing: missing.take(limits::REPORTED_PARTITIONS_MAX).collect(),
            ..v1::Erasure::default()
        }
    }
}

fn replicas_of<'a>(
    answer: &'a pb::SurveyIntegrityResponse,
    request: &Erase,
) -> impl Iterator<Item = &'a pb::ErasingReplica> {
    let topic_id = request.topic_id.0.as_bytes();
    answer.replicas.iter().filter(move |replica| {
        replica.topic_id == topic_id[..] && replica.partition < request.partitions
    })
}

fn what_is_missing(answer: &pb::SurveyIntegrityResponse, id: u64, request: &Erase) -> String {
    let stored =
        Vec::from_iter(replicas_of(answer, request).filter(|replica| replica.removed_id < id));
    let because =
        |why: &Option<String>| why.as_ref().map_or(String::new(), |why| format!(": {why}"));
    let Some(worst) =
        stored.iter().min_by_key(|replica| (replica.hidden_id >= id, replica.failure.is_none()))
    else {
        return format!("has not swept its files{}", because(&answer.sweep_failure));
    };
    let step = if worst.hidden_id < id { "hidden the key in" } else { "rewritten" };
    let more =
        if stored.len() > 1 { format!(" and {} more", stored.len() - 1) } else { String::new() };
    format!("has not {step} partition {}{more}{}", worst.partition, because(&worst.failure))
}

#[cfg(test)]
mod tests {
    use node_core::ids::TopicId;
    use node_core::partition::KeyDigest;

    use super::*;

    /// What a node lacks for erasure 5 in a topic of two partitions. Each of its replicas has a
    /// partition, the last hidden erasure, the last removed one, and the cleaner's failure.
    fn missing(replicas: &[(u32, u64, u64, Option<&str>)]) -> String {
        let request = Erase {
            topic: "people".parse().unwrap(),
            topic_id: TopicId("07070707-0707-0707-0707-070707070707".parse().unwrap()),
            partitions: 2,
            key: KeyDigest([1; 16]),
            requested_ms: 0,
            within_ms: 0,
        };
        let mut answer = pb::SurveyIntegrityResponse::default();
        for &(partition, hidden_id, removed_id, failure) in replicas {
            answer.replicas.push(pb::ErasingReplica {
                topic_id: vec![7; 16].into(),
                partition,
                hidden_id,
                removed_id,
                failure: failure.map(str::to_owned),
                ..Default::default()
            });
        }
        what_is_missing(&answer, 5, &request)
    }

    #[test]
    fn an_open_erasure_names_the_replica_that_is_furthest_behind() {
        assert_eq!(missing(&[(0, 5, 5, None), (1, 6, 6, None)]), "has not swept its files");
        assert_eq!(
            missing(&[(0, 5, 4, None), (1, 5, 4, Some("no room"))]),
            "has not rewritten partition 1 and 1 more: no room"
        );
        assert_eq!(
            missing(&[(0, 5, 4, Some("no room")), (1, 4, 4, None)]),
            "has not hidden the key in partition 1 and 1 more"
        );
    }

    #[test]
    fn a_partition_that_was_added_later_holds_no_erasure_up() {
        assert_eq!(missing(&[(2, 0, 0, None)]), "has not swept its files");
    }
}
