//! Looks up partition end offsets, to compute consumer lag and to reject commits beyond the end.
//! Uses local replicas where possible, and other nodes otherwise.
//!
//! Every end offset is read linearizably, so it covers every record that a consumer has read.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use node_core::ids::{GroupId, NodeUuid};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use super::ReplicaHost;
use node_partition::Partition;
use node_runtime::limits;

/// A consumer's position in a partition.
#[derive(Debug, Clone, Copy)]
pub struct PositionQuery {
    /// The partition's Raft group.
    pub group: GroupId,
    /// The next offset to consume; `None`: the log start.
    pub offset: Option<u64>,
}

/// A partition's bounds, and the time lag of a position in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeasuredPosition {
    pub log_start: u64,
    pub high_watermark: u64,
    /// The age of the first record at or after the position; zero if there is none.
    pub waiting: Duration,
}

/// Measures positions in partitions, on this node or another.
#[derive(Clone, Copy)]
pub struct Positions<'a> {
    pub(crate) host: &'a ReplicaHost,
}

impl Positions<'_> {
    /// Measures each position, in order. `None` if no replica responded by `deadline`.
    pub async fn measure(
        self,
        queries: &[PositionQuery],
        deadline: Instant,
    ) -> Vec<Option<MeasuredPosition>> {
        let mut measured = self.measure_here(queries, deadline).await;
        let mut remote: BTreeMap<NodeUuid, Vec<usize>> = BTreeMap::new();
        for (at, (query, found)) in queries.iter().zip(&measured).enumerate() {
            let is_here = found.is_some() || self.host.registry.partition(query.group).is_some();
            if !is_here && let Some(node) = self.node_to_query(query.group) {
                remote.entry(node).or_default().push(at);
            }
        }
        let calls = remote.into_iter().map(|(node, indices)| async move {
            let wanted: Vec<PositionQuery> = indices.iter().map(|at| queries[*at]).collect();
            (indices, self.measure_at(node, &wanted, deadline).await)
        });
        for (indices, responses) in futures::future::join_all(calls).await {
            for (at, response) in indices.into_iter().zip(responses) {
                measured[at] = response;
            }
        }
        measured
    }

    /// Like [`Self::measure`], using local replicas only.
    pub async fn measure_here(
        self,
        queries: &[PositionQuery],
        deadline: Instant,
    ) -> Vec<Option<MeasuredPosition>> {
        let mut measured = Vec::with_capacity(queries.len());
        for chunk in queries.chunks(limits::POSITIONS_AT_ONCE) {
            let here = chunk.iter().map(|query| async {
                let partition = self.host.registry.partition(query.group)?;
                self.measure_one(&partition, query.offset, deadline).await
            });
            measured.extend(futures::future::join_all(here).await);
        }
        measured
    }

    /// The indexes of the queries that may be beyond their partitions' ends, with those if known.
    pub async fn beyond_ends(
        self,
        queries: &[PositionQuery],
        deadline: Instant,
    ) -> Vec<(usize, Option<MeasuredPosition>)> {
        if let Some((highest, _)) = self.host.metadata().groups().last_key_value() {
            self.host.new_groups.lock().note(*highest, Instant::now());
        }
        let is_below = |query: &PositionQuery| {
            let end = self
                .host
                .registry
                .partition(query.group)
                .map(|partition| partition.view().high_watermark);
            query.offset.is_none_or(|offset| end.is_some_and(|end| offset <= end))
        };
        // An offset within the local high watermark needs no linearizable read.
        let open: Vec<usize> = (0..queries.len()).filter(|at| !is_below(&queries[*at])).collect();
        let wanted: Vec<PositionQuery> = open.iter().map(|at| queries[*at]).collect();
        let measured = self.measure(&wanted, deadline).boxed().await;
        let may_be_beyond = |(at, measured): &(usize, Option<MeasuredPosition>)| {
            queries[*at].offset > Some(measured.map_or(0, |it| it.high_watermark))
        };
        open.into_iter().zip(measured).filter(may_be_beyond).collect()
    }

    /// Whether a partition may be too new to have had a leader. Ask AFTER [`Self::beyond_ends`].
    pub fn may_be_new(self, group: GroupId) -> bool {
        self.host.new_groups.lock().may_be_new(group)
    }

    async fn measure_one(
        self,
        partition: &Partition,
        offset: Option<u64>,
        deadline: Instant,
    ) -> Option<MeasuredPosition> {
        let end = partition.linearizable_view(deadline);
        let end = end.boxed().await.ok()?;
        let offset = offset.unwrap_or(0).max(end.log_start);
        let appended_at =
            if offset < end.high_watermark { partition.entry_time_at(offset).await } else { None };
        let mut waiting_ms =
            appended_at.map_or(0, |at| self.host.clock().now_ms().saturating_sub(at.ms()));
        // A consumer that commits each record's offset never passes the last marker.
        if waiting_ms >= 1_000 && partition.has_no_records_from(offset, deadline).boxed().await {
            waiting_ms = 0;
        }
        Some(MeasuredPosition {
            log_start: end.log_start,
            high_watermark: end.high_watermark,
            waiting: Duration::from_millis(waiting_ms),
        })
    }

    /// The group's leader if it is a live peer, otherwise any live peer with a replica.
    fn node_to_query(self, group: GroupId) -> Option<NodeUuid> {
        let other =
            |node: &NodeUuid| *node != self.host.me() && self.host.liveness().is_alive(*node);
        let leader = self.host.leader_of(group).map(|(addr, _)| addr.node);
        let metadata = self.host.metadata();
        let replicas = metadata.groups().get(&group).map_or(&[][..], |group| &group.replicas);
        leader.filter(other).or_else(|| replicas.iter().map(|replica| replica.node).find(other))
    }

    async fn measure_at(
        self,
        node: NodeUuid,
        queries: &[PositionQuery],
        deadline: Instant,
    ) -> Vec<Option<MeasuredPosition>> {
        let nothing = vec![None; queries.len()];
        let Some(link) = self.host.node_ctx.peers.get(node) else { return nothing };
        let positions = queries
            .iter()
            .map(|query| pb::PositionAsked { group: query.group.0, offset: query.offset });
        let request = pb::MeasurePositionsRequest {
            cluster_id: bytes::Bytes::copy_from_slice(self.host.cluster_id().0.as_bytes()),
            positions: positions.collect(),
        };
        let left = deadline.saturating_duration_since(Instant::now());
        match link.measure_positions(request, left).await {
            Ok(response) if response.positions.len() == queries.len() => {
                response.positions.iter().map(measured_of).collect()
            }
            Ok(_) => nothing,
            Err(error) => {
                tracing::debug!(%error, "the ends of its partitions stay unknown");
                nothing
            }
        }
    }
}

fn measured_of(response: &pb::PositionMeasured) -> Option<MeasuredPosition> {
    Some(MeasuredPosition {
        log_start: response.log_start_offset?,
        high_watermark: response.high_watermark?,
        waiting: Duration::from_millis(response.waiting_ms?),
    })
}

/// Decodes the queries of a peer's request.
pub fn decode_position_queries(request: &pb::MeasurePositionsRequest) -> Vec<PositionQuery> {
    let positions = request.positions.iter();
    positions
        .map(|query| PositionQuery { group: GroupId(query.group), offset: query.offset })
        .collect()
}

/// Encodes the response to a peer.
pub fn encode_positions(measured: Vec<Option<MeasuredPosition>>) -> pb::MeasurePositionsResponse {
    let position = |measured: Option<MeasuredPosition>| match measured {
        None => pb::PositionMeasured::default(),
        Some(MeasuredPosition { log_start, high_watermark, waiting }) => pb::PositionMeasured {
            log_start_offset: Some(log_start),
            high_watermark: Some(high_watermark),
            waiting_ms: Some(u64::try_from(waiting.as_millis()).unwrap_or(u64::MAX)),
        },
    };
    pb::MeasurePositionsResponse { positions: measured.into_iter().map(position).collect() }
}
