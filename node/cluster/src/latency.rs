//! Runs the node's admission control, and collects the reports of all nodes about it.

use std::sync::Arc;

use futures::future::join_all;
use quipu_proto::peer::v1 as pb;
use quipu_proto::v1;

use super::ReplicaHost;
use node_runtime::admission::{Counters, Flow, Work};
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;
use node_storage::LogWriterStats;

/// Gives the admission control its measurements, and passes its limits on to the store.
pub(super) struct AdmissionControl {
    host: Arc<ReplicaHost>,
    rewriting: Arc<Flow>,
    rewriting_share: Option<f64>,
    /// As of the last tick.
    writer: LogWriterStats,
}

impl AdmissionControl {
    pub(super) fn new(host: &Arc<ReplicaHost>) -> Self {
        let rewriting = host.shared.admission.flow(Work::Rewrite, "");
        Self { host: host.clone(), rewriting, rewriting_share: None, writer: host.writer().stats() }
    }
}

impl Job for AdmissionControl {
    fn name(&self) -> &'static str {
        "admission"
    }

    async fn prepare(&mut self) {
        tokio::time::sleep(limits::ADMISSION_TICK).await;
    }

    async fn tick(&mut self) -> Tick {
        let host = &self.host;
        let rewritten = host.node_ctx.engine.pace_rewriting(self.rewriting_share);
        self.rewriting_share = self.rewriting.charge(rewritten);
        let polls = &host.metrics().raft.task_polls;
        polls.inc_by(host.shared.run_queue.polls().saturating_sub(polls.get()));
        let writer = host.writer().stats();
        let earlier = std::mem::replace(&mut self.writer, writer).sync_latency;
        let fastest =
            writer.sync_latency.iter().zip(earlier).position(|(now, earlier)| *now > earlier);
        let counters = Counters {
            sync_sums: writer.sync_sums,
            writes: writer.requests,
            busy: host.shared.run_queue.busy(),
            round_trip: host.liveness.round_trip(),
            sync_fastest: fastest.map(|bucket| writer.bucket_latency(bucket)),
        };
        let admission = &host.shared.admission;
        let observes = host.metadata().settings().observes_latency();
        host.liveness.set_load(admission.tick(counters, &host.liveness.peer_loads(), observes));
        host.writer().limit_bulk(admission.sync_bytes_max());
        Ok(())
    }

    fn pause(&self) -> Pause {
        Pause::up_to(limits::ADMISSION_TICK)
    }
}

impl ReplicaHost {
    pub fn own_latency(&self) -> v1::NodeLatency {
        v1::NodeLatency { node_id: self.label().0, ..self.shared.admission.report() }
    }

    pub(super) fn update_latency_metrics(&self) {
        let v1::NodeLatency { targets, flows, .. } = self.own_latency();
        let missed = targets.iter().filter(|target| target.p99_us > target.target_us);
        self.metrics().latency_targets_missed.set(missed.count());
        self.metrics().flows_held.set(flows.iter().filter(|flow| flow.held_us > 0).count());
    }

    pub async fn cluster_latency(&self) -> v1::DescribeLatencyResponse {
        let metadata = self.metadata();
        let mut members = Vec::from_iter(metadata.members().map(|(uuid, it)| (it.label.0, uuid)));
        members.sort_unstable();
        let reports = members.into_iter().map(|(id, uuid)| async move {
            if uuid == self.me() {
                return Ok(self.own_latency());
            }
            let link = self.node_ctx.peers.get(uuid).filter(|_| self.liveness.is_alive(uuid));
            let request = pb::SurveyRequest { cluster_id: self.cluster_id.into() };
            link.ok_or(id)?.latency(request).await.map_err(|_| id)
        });
        let mut response = v1::DescribeLatencyResponse::default();
        for report in join_all(reports).await {
            match report {
                Ok(node) => response.nodes.push(node),
                Err(id) => response.missing.push(id),
            }
        }
        for (name, topic) in metadata.topics() {
            response
                .targets_ms
                .extend(topic.config.latency_p99_ms().map(|ms| (name.to_string(), ms)));
        }
        response
    }
}
