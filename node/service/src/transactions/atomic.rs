//! Runs an atomic append: prepares all participants, then has the coordinator decide.
//!
//! The first attempt prepares them in parallel, and waits for no lock. Later attempts go one by one
//! in the order of the Raft groups, and wait. So atomic appends never deadlock each other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use node_core::groups::{GroupCommand, StageOffsets};
use node_core::ids::GroupId;
use node_core::limits::ATOMIC_PARTS_MAX;
use node_core::transactions::{Action, AtomicCommit, Command, Outcome, Session, Transaction};
use parking_lot::Mutex;
use quipu_batch::BatchHeader;
use quipu_proto::peer::v1::prepare_request::Share;
use quipu_proto::peer::v1::{PreparePart, PrepareRequest, PrepareResponse};
use quipu_proto::v1::{AppendAtomicResponse, AtomicPart, ErrorCode};
use tokio::time::{Instant, sleep};

use super::prepare::prepare;
use super::{check_level, coordinator_of, unexpected};
use crate::access::{self, Meter, Operation};
use crate::error::{self, ApiError};
use crate::{ApiResult, RequestContext, groups, names, route};
use node_replica::cluster_node::ClusterNode;
use node_runtime::{env, limits};

/// The latest [horizon](AtomicCommit::horizon) of each coordinator.
pub(crate) type Horizons = Mutex<BTreeMap<GroupId, u64>>;

pub struct AtomicAppend {
    /// The producer, with the append's sequence number as its epoch.
    pub session: Session,
    pub parts: Vec<AtomicPart>,
    pub commit: Option<groups::Commit>,
    pub within: Duration,
}

/// A validated append.
struct Plan {
    node: Arc<ClusterNode>,
    participants: BTreeMap<GroupId, Participant>,
    /// The parts with records and their counts, in the order of the request.
    written: Vec<(GroupId, u64)>,
}

enum Participant {
    Partition(AtomicPart),
    Group(groups::Positions),
}

type Votes = BTreeMap<GroupId, ApiResult<PrepareResponse>>;

enum Attempt {
    Appended(AppendAtomicResponse),
    Aborted { number_next: u64, cause: ApiError },
}

/// An error is definite only once the coordinator has logged the abort.
pub fn append_atomic(
    ctx: Arc<RequestContext>,
    append: AtomicAppend,
) -> BoxFuture<'static, ApiResult<AppendAtomicResponse>> {
    Box::pin(async move {
        let (session, deadline) = (append.session, crate::deadline(Instant::now(), append.within));
        let margin = limits::TRANSACTION_CALL_WITHIN.min(append.within / 4);
        let plan = Plan::of(&ctx, append, deadline).await?;
        let mut transaction = Transaction { id: None, session, number: 0 };
        let (plan, stop) = (Arc::new(plan), ctx.node_ctx.stop.clone());
        loop {
            // In a task of its own: a caller that hangs up must not leave its keys locked.
            let attempt = plan.clone().attempt(ctx.clone(), transaction.clone(), deadline).boxed();
            let attempt = tokio::spawn(stop.clone().run_until_cancelled_owned(attempt));
            let stopped = || ApiError::outcome_unknown("the append", true);
            let (number_next, cause) = match attempt.await.ok().flatten().ok_or_else(stopped)?? {
                Attempt::Appended(response) => return Ok(response),
                Attempt::Aborted { number_next, cause } => (number_next, cause),
            };
            if !cause.retriable() {
                return Err(cause);
            }
            if Instant::now() + margin >= deadline {
                return Err(ApiError::new(ErrorCode::TimedOut, cause.message));
            }
            // Each attempt may leave aborted records, so an outage must not cause many.
            let steps = u32::try_from(transaction.number.min(20)).expect("it is small");
            let step = if cause.code == ErrorCode::Overloaded {
                Duration::from_micros(env::random_u64() % 2_000)
            } else {
                limits::TRANSACTION_RETRY
            };
            sleep(step * steps).await;
            transaction.number = number_next;
        }
    })
}

impl Plan {
    async fn of(ctx: &RequestContext, append: AtomicAppend, deadline: Instant) -> ApiResult<Plan> {
        let AtomicAppend { parts, commit, .. } = append;
        let node = ctx.cluster_node()?;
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
        }
        if let Some(commit) = &commit {
            ctx.allow_reading(&commit.group, commit.offsets.iter().map(|offset| &offset.topic))?;
        }
        let (mut participants, mut written) = (BTreeMap::new(), Vec::new());
        for part in parts {
            let name = names::partition(&part.topic, part.partition)?;
            let named = std::iter::once((&name.topic, name.number));
            let metadata = route::partitions_exist(&node, named, deadline).await?;
            let group = metadata.partition_group(&name.topic, name.number).expect("it exists");
            if !part.batch.is_empty() || part.expect_versions.is_empty() {
                let header =
                    BatchHeader::parse(&part.batch).map_err(|it| ApiError::of_batch(&it))?;
                written.push((group, header.record_count.into()));
            }
            if participants.insert(group, Participant::Partition(part)).is_some() {
                return Err(ApiError::invalid(format!("parts: two are for {name}")));
            }
        }
        if let Some(commit) = commit {
            if commit.reset {
                return Err(ApiError::invalid("commit: an atomic append can't reset offsets"));
            }
            let group = groups::coordinator::coordinator_of(&node, &commit.group)?;
            let positions = groups::positions(&node, commit, deadline).boxed().await?;
            // No membership may fence this commit if its topic was created again.
            positions.check_ends(&node, true, deadline).boxed().await?;
            participants.insert(group, Participant::Group(positions));
        }
        check_level(&node).await?;
        Ok(Plan { node, participants, written })
    }

    async fn attempt(
        self: Arc<Self>,
        ctx: Arc<RequestContext>,
        transaction: Transaction,
        deadline: Instant,
    ) -> ApiResult<Attempt> {
        let coordinator = coordinator_of(&self.node, &transaction.owner())?;
        let horizon = ctx.horizons.lock().get(&coordinator).copied().unwrap_or(0);
        let votes = self.prepare_all(&transaction).await;
        let prepared =
            || self.written.iter().filter_map(|(group, _)| votes.get(group)?.as_ref().ok());
        let duplicates = Vec::from_iter(prepared().flat_map(|part| &part.duplicates).copied());
        let record_count: u64 = self.written.iter().map(|(_, count)| count).sum();
        let is_repeat =
            !duplicates.is_empty() && u64::try_from(duplicates.len()) == Ok(record_count);
        // As in a plain append, a repeat succeeds whatever versions it expects.
        let failures = votes.values().filter_map(|vote| vote.as_ref().err());
        let failures =
            failures.filter(|it| !(is_repeat && it.code == ErrorCode::KeyVersionConflict));
        // A conflict counts last, because a part that has failed may hide a repeat.
        let failure =
            failures.min_by_key(|it| (it.code == ErrorCode::KeyVersionConflict, it.retriable()));
        let mixed = "some events are duplicates, and others are new or lack ids=unique";
        let cause = failure
            .cloned()
            .or_else(|| (!duplicates.is_empty() && !is_repeat).then(|| ApiError::invalid(mixed)));

        let offsets = prepared().filter_map(|part| part.base_offset).collect();
        let commit = cause.is_none().then_some(AtomicCommit { offsets, horizon });
        let participants = votes.iter().filter(|(_, vote)| needs_marker(vote));
        let participants = participants.map(|(group, _)| *group).collect();
        let action = Action::Resolve { participants, commit };
        let deadline = deadline.max(Instant::now() + limits::TRANSACTION_CALL_WITHIN);
        let outcome = self
            .node
            .coordinators()
            .coordinate(Command::Named(transaction, action), deadline)
            .await;
        // Another copy of this request may have committed, or still may.
        let outcome = outcome
            .map_err(|_| ApiError::outcome_unknown("the append", false))?
            .map_err(|refusal| ApiError { outcome: error::Outcome::Unknown, ..refusal.into() })?;
        if let Outcome::Committed { horizon, .. } | Outcome::Aborted { horizon, .. } = outcome {
            ctx.horizons.lock().insert(coordinator, horizon);
        }
        Ok(match outcome {
            Outcome::Committed { .. } if is_repeat => {
                Attempt::Appended(AppendAtomicResponse { offsets: duplicates, duplicate: true })
            }
            Outcome::Committed { offsets, is_retry, .. } => {
                let is_complete = offsets.len() == self.written.len();
                let parts = offsets.into_iter().zip(&self.written).filter(|_| is_complete);
                let offsets = parts.flat_map(|(first, (_, count))| first..first + count).collect();
                Attempt::Appended(AppendAtomicResponse { offsets, duplicate: is_retry })
            }
            Outcome::Aborted { number_next, .. } => {
                let cause = cause.unwrap_or_else(|| ApiError::too_late("the append"));
                Attempt::Aborted { number_next, cause }
            }
            other => return Err(unexpected(&other)),
        })
    }

    /// Returns the vote of each participant that was asked: of all, unless one has failed.
    async fn prepare_all(&self, transaction: &Transaction) -> Votes {
        let waits = transaction.number > 0 || self.participants.len() == 1;
        let mut calls = Vec::new();
        for (&group, participant) in &self.participants {
            let request =
                PrepareRequest { group: group.0, ..participant.request(transaction, waits) };
            calls.push(prepare(&self.node, request).map(move |vote| (group, vote)).boxed());
        }
        if !waits {
            return join_all(calls).await.into_iter().collect();
        }
        let mut votes = Votes::new();
        for call in calls {
            let (group, vote) = call.await;
            let Err(error) = votes.entry(group).or_insert(vote) else { continue };
            // Only the parts with records can tell whether the append is a repeat.
            let has_records = self.written.iter().any(|(written, _)| *written == group);
            if has_records || error.code != ErrorCode::KeyVersionConflict {
                break;
            }
        }
        votes
    }
}

impl Participant {
    fn request(&self, transaction: &Transaction, waits: bool) -> PrepareRequest {
        let mut offset_groups = Vec::new();
        let share = match self {
            Participant::Partition(part) => Share::Part(PreparePart {
                producer_id: transaction.session.producer.0,
                producer_epoch: transaction.session.epoch.0.into(),
                attempt: transaction.number,
                part: Some(part.clone()),
                waits,
            }),
            Participant::Group(positions) => {
                let stage = StageOffsets {
                    transaction: transaction.clone(),
                    commit: positions.commit.clone(),
                    classic: None,
                };
                offset_groups.extend(positions.groups.iter().map(|group| group.0));
                Share::Offsets(GroupCommand::Stage(stage).encode())
            }
        };
        PrepareRequest { share: Some(share), offset_groups, ..PrepareRequest::default() }
    }
}

/// A participant without a leader has prepared nothing, and its markers would fill the coordinator.
fn needs_marker(vote: &ApiResult<PrepareResponse>) -> bool {
    !vote
        .as_ref()
        .is_err_and(|error| matches!(error.code, ErrorCode::NotLeader | ErrorCode::LeaderUnknown))
}
