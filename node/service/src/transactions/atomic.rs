//! Authorizes and validates an atomic append, and words its errors. `node_coordinator` runs it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use node_core::groups::{GroupCommand, StageOffsets};
use node_core::ids::GroupId;
use node_core::limits::ATOMIC_PARTS_MAX;
use node_core::transactions::{Session, Transaction};
use quipu_batch::BatchHeader;
use quipu_proto::peer::v1::prepare_request::Share;
use quipu_proto::peer::v1::{PreparePart, PrepareRequest, PrepareResponse};
use quipu_proto::v1::{AppendAtomicResponse, AtomicPart, ErrorCode};
use tokio::time::Instant;

use super::prepare::prepare;
use super::{check_level, unexpected};
use crate::access::{self, Meter, Operation};
use crate::append::parse_load_token;
use crate::error::{ApiError, Outcome};
use crate::{ApiResult, RequestContext, groups, names, route};
use node_coordinator::{AppendError, AtomicError, AtomicPlan, Participant};
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

pub struct AtomicAppend {
    /// The producer, with the append's sequence number as its epoch.
    pub session: Session,
    pub parts: Vec<AtomicPart>,
    pub commit: Option<groups::Commit>,
    pub within: Duration,
}

/// A participant's share, and the node that sends it.
struct RoutedShare {
    node: Arc<ClusterNode>,
    user: Option<String>,
    content: Content,
}

enum Content {
    Part(AtomicPart),
    Offsets(groups::Positions),
}

pub fn append_atomic(
    ctx: Arc<RequestContext>,
    append: AtomicAppend,
) -> BoxFuture<'static, ApiResult<AppendAtomicResponse>> {
    Box::pin(async move {
        let node = ctx.cluster_node()?;
        let plan = validate(&ctx, &node, append).await?;
        plan.run(node.coordinators(), &ctx.node_ctx.stop).await
    })
}

async fn validate(
    ctx: &RequestContext,
    node: &Arc<ClusterNode>,
    append: AtomicAppend,
) -> ApiResult<AtomicPlan<RoutedShare>> {
    let AtomicAppend { session, parts, commit, within } = append;
    let deadline = crate::deadline(Instant::now(), within);
    if parts.len() > ATOMIC_PARTS_MAX || parts.is_empty() && commit.is_none() {
        let count = parts.len();
        let message =
            format!("an atomic append has 1 to {ATOMIC_PARTS_MAX} partitions, not {count}");
        return Err(ApiError::invalid(message));
    }
    ctx.throttle(Meter::BytesIn, parts.iter().map(|part| part.batch.len()).sum()).await?;
    for part in &parts {
        // Also for a key that is only expected: its lock delays the topic's writers.
        ctx.allow(Operation::Write, access::topic(&names::topic(&part.topic)?))?;
        parse_load_token(&part.load_token, part.expect_versions.len())?;
    }
    if let Some(commit) = &commit {
        ctx.allow_reading(&commit.group, commit.offsets.iter().map(|offset| &offset.topic))?;
    }
    let routed =
        |content| RoutedShare { node: node.clone(), user: ctx.user().map(str::to_owned), content };
    let mut participants = BTreeMap::new();
    let mut written = Vec::new();
    for part in parts {
        let name = names::partition(&part.topic, part.partition)?;
        let named = std::iter::once((&name.topic, name.number));
        let metadata = route::partitions_exist(node, named, deadline).await?;
        let group = metadata.partition_group(&name.topic, name.number).expect("it exists");
        if !part.batch.is_empty() || part.expect_versions.is_empty() {
            let header =
                BatchHeader::parse(&part.batch).map_err(|error| ApiError::of_batch(&error))?;
            written.push((group, header.record_count.into()));
        }
        if participants.insert(group, routed(Content::Part(part))).is_some() {
            return Err(ApiError::invalid(format!("parts: two are for {name}")));
        }
    }
    if let Some(commit) = commit {
        if commit.reset {
            return Err(ApiError::invalid("commit: an atomic append can't reset offsets"));
        }
        let group = groups::coordinator::coordinator_of(node, &commit.group)?;
        let positions = groups::positions(node, commit, deadline).boxed().await?;
        // No membership may fence this commit if its topic was created again.
        positions.check_ends(node, true, deadline).boxed().await?;
        participants.insert(group, routed(Content::Offsets(positions)));
    }
    check_level(node).await?;
    let margin = limits::TRANSACTION_CALL_WITHIN.min(within / 4);
    Ok(AtomicPlan { session, participants, written, deadline, margin })
}

impl Participant for RoutedShare {
    type Error = ApiError;

    fn prepare(
        &self,
        group: GroupId,
        transaction: &Transaction,
        waits: bool,
    ) -> BoxFuture<'_, ApiResult<PrepareResponse>> {
        let mut offset_groups = Vec::new();
        let share = match &self.content {
            Content::Part(part) => Share::Part(PreparePart {
                producer_id: transaction.session.producer.0,
                producer_epoch: transaction.session.epoch.0.into(),
                attempt: transaction.number,
                part: Some(part.clone()),
                waits,
                user: self.user.clone(),
            }),
            Content::Offsets(positions) => {
                let stage = StageOffsets {
                    transaction: transaction.clone(),
                    commit: positions.commit.clone(),
                    classic: None,
                };
                offset_groups.extend(positions.groups.iter().map(|group| group.0));
                Share::Offsets(GroupCommand::Stage(stage).encode())
            }
        };
        let request = PrepareRequest {
            group: group.0,
            share: Some(share),
            offset_groups,
            ..PrepareRequest::default()
        };
        prepare(&self.node, request).boxed()
    }
}

impl AppendError for ApiError {
    fn code(&self) -> ErrorCode {
        self.code
    }

    fn retriable(&self) -> bool {
        ApiError::retriable(self)
    }

    fn timed_out(self) -> ApiError {
        ApiError::new(ErrorCode::TimedOut, self.message)
    }
}

impl From<AtomicError> for ApiError {
    fn from(error: AtomicError) -> ApiError {
        match error {
            AtomicError::NoCoordinator => ApiError::not_leader("the coordinators", None),
            AtomicError::PartlyRepeated => ApiError::invalid(
                "some events are duplicates, and others are new or lack ids=unique",
            ),
            AtomicError::TooLate => ApiError::too_late("the append"),
            AtomicError::Stopped => ApiError::outcome_unknown("the append", true),
            AtomicError::Unanswered => ApiError::outcome_unknown("the append", false),
            AtomicError::Refused(refusal) => {
                ApiError { outcome: Outcome::Unknown, ..refusal.into() }
            }
            AtomicError::Unexpected(outcome) => unexpected(&outcome),
        }
    }
}
