//! A fake coordinator that stores offsets, and gives every member the assignment set by the test.

use std::time::Duration;

use quipu_proto::v1;
use tokio::time::Instant;

use super::services::Node;
use super::{AppendScript, final_rejection};

impl Node {
    /// Long-polls until the test's assignment has another generation than the member's, or
    /// `max_wait_ms` has passed. A negative generation is answered immediately.
    pub(super) async fn heartbeat(
        &self,
        request: v1::GroupHeartbeatRequest,
    ) -> Result<v1::GroupHeartbeatResponse, v1::Error> {
        let wait = Duration::from_millis(request.max_wait_ms.into());
        let until = Instant::now() + wait;
        self.cluster.state().heartbeats.push(request.clone());
        let owned: Vec<u32> =
            request.owned.iter().flat_map(|part| part.partitions.clone()).collect();
        loop {
            {
                let mut state = self.cluster.state();
                self.lead(Some(state.coordinator))?;
                if let Some(code) = state.expiries.pop_front() {
                    return Err(final_rejection(code));
                }
                let (generation, partitions) = state.assignment.clone();
                let is_outdated = generation != request.generation;
                let id = state.topics.get("t").map_or(0, |topic| topic.id);
                if is_outdated || Instant::now() >= until || request.generation < 0 {
                    let part = v1::TopicPartitions {
                        topic: "t".to_owned(),
                        topic_id: id.to_be_bytes().to_vec().into(),
                        partitions: partitions.clone(),
                    };
                    let assignment = v1::GroupAssignment { partitions: vec![part] };
                    return Ok(v1::GroupHeartbeatResponse {
                        generation,
                        heartbeat_interval_ms: 0,
                        assignment: (is_outdated || owned != partitions).then_some(assignment),
                    });
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Commits offsets that don't regress, unless the test has injected an error.
    pub(super) fn commit(
        &self,
        request: v1::CommitOffsetsRequest,
    ) -> Result<v1::CommitOffsetsResponse, v1::Error> {
        let mut state = self.cluster.state();
        self.lead(Some(state.coordinator))?;
        let script = state.append_scripts.pop_front().unwrap_or(AppendScript::Fine);
        if let AppendScript::Refused(error) = script {
            return Err(error);
        }
        let group = state.groups.entry(request.group).or_default();
        for offset in &request.offsets {
            let known = group.get(&(offset.topic.clone(), offset.partition));
            if let Some(known) = known.filter(|known| known.offset > offset.offset)
                && !request.reset
            {
                return Err(v1::Error {
                    committed_offset: Some(known.offset),
                    ..final_rejection(v1::ErrorCode::OffsetRegression)
                });
            }
        }
        for offset in request.offsets {
            let committed = v1::GroupOffset { committed_at_ms: 5, ..offset };
            group.insert((committed.topic.clone(), committed.partition), committed);
        }
        match script {
            AppendScript::WrittenThenError(error) => Err(error),
            _ => Ok(v1::CommitOffsetsResponse {}),
        }
    }
}
