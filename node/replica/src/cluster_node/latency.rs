//! Runs the node's admission control, and collects the reports of all nodes about it.

use std::sync::Arc;

use futures::future::join_all;
use quipu_proto::peer::v1 as pb;
use quipu_proto::v1;

use super::ClusterNode;
use node_runtime::admission::{Counters, Work};
use node_runtime::limits;

impl ClusterNode {
    pub(super) async fn run_admission(self: Arc<Self>) {
        let admission = &self.shared.admission;
        let rewriting = admission.flow(Work::Rewrite, "");
        let mut rewriting_share = None;
        let mut syncs = self.writer().stats().sync_latency;
        loop {
            tokio::time::sleep(limits::ADMISSION_TICK).await;
            rewriting_share =
                rewriting.charge(self.node_ctx.engine.pace_rewriting(rewriting_share));
            let writer = self.writer().stats();
            let earlier = std::mem::replace(&mut syncs, writer.sync_latency);
            let fastest = syncs.iter().zip(earlier).position(|(now, earlier)| *now > earlier);
            let counters = Counters {
                sync_sums: writer.sync_sums,
                writes: writer.requests,
                busy: self.shared.run_queue.busy(),
                round_trip: self.liveness.round_trip(),
                sync_fastest: fastest.map(|bucket| writer.bucket_latency(bucket)),
            };
            let observes = self.metadata().settings().observes_latency();
            let own = admission.tick(counters, &self.liveness.peer_loads(), observes);
            self.liveness.set_load(own);
            self.writer().limit_bulk(admission.sync_bytes_max());
        }
    }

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
