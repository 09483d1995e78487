//! Finds the transaction that a write belongs to.
//!
//! Invariant: a participant writes for a Kafka transaction only AFTER the coordinator has logged it
//! as one, so its marker will come.

use std::sync::Arc;

use bytes::Bytes;
use node_core::ids::{GroupId, TransactionalId};
use node_core::partition::TransactionStep;
use node_core::transactions::{Command, KafkaAction, Outcome, Session, Transaction};
use node_core::zoo::{self, Bug};
use quipu_batch::{BatchError, BatchHeader, transactional};
use tokio::time::Instant;

use super::{check_level, unexpected};
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext};
use node_partition::Partition;
use node_replica::cluster_node::ClusterNode;

/// A Kafka request that writes within a transaction.
#[derive(Debug, Clone)]
pub struct TransactionalWrite {
    pub id: TransactionalId,
    /// The request adds its participant itself (KIP-890 part 2). Otherwise the client has done so.
    pub enlists: bool,
}

/// What the batches of an append request belong to.
#[derive(Debug)]
pub(crate) enum Scope {
    Plain,
    Kafka(TransactionalWrite),
    Atomic { transaction: Transaction, participant: GroupId, waits: bool },
}

impl TransactionalWrite {
    pub(crate) async fn allow(&self, ctx: &RequestContext) -> ApiResult<()> {
        ctx.allow(Operation::Write, access::transactional_id(&self.id))?;
        check_level(&*ctx.cluster_node()?).await
    }

    /// Asks the coordinator for the session's open transaction.
    pub(crate) async fn join(
        &self,
        node: &Arc<ClusterNode>,
        session: Session,
        participant: GroupId,
        deadline: Instant,
    ) -> ApiResult<Transaction> {
        let action = if self.enlists {
            KafkaAction::Enlist { session, participants: vec![participant] }
        } else {
            KafkaAction::Verify { session, participant }
        };
        let command = Command::Kafka { id: self.id.clone(), action, spare: None };
        let is_planted = zoo::is(Bug::AcknowledgedBeforeEnlisted);
        let deadline = if is_planted {
            Instant::now() + node_runtime::limits::TRANSACTION_RETRY
        } else {
            deadline
        };
        let outcome = match node.coordinators().coordinate(command, deadline).await {
            Ok(result) => result?,
            Err(_) if is_planted => Outcome::Open { number: 0 },
            Err(_) => return Err(ApiError::too_late("asking the transaction's coordinator")),
        };
        let Outcome::Open { number } = outcome else { return Err(unexpected(&outcome)) };
        Ok(Transaction { id: Some(self.id.clone()), session, number })
    }
}

impl Scope {
    pub(crate) async fn step(
        &self,
        node: &Arc<ClusterNode>,
        partition: &Partition,
        header: Option<&BatchHeader>,
        deadline: Instant,
    ) -> ApiResult<Option<Box<TransactionStep>>> {
        let transaction = match (self, header.filter(|header| header.is_transactional())) {
            (Scope::Plain | Scope::Kafka(_), None) => return Ok(None),
            (Scope::Plain | Scope::Atomic { .. }, Some(_)) => {
                return Err(ApiError::of_batch(&BatchError::Transactional));
            }
            // The topic was made anew, and the marker would go to another Raft group.
            (Scope::Atomic { participant, .. }, None) if *participant != partition.group() => {
                return Err(ApiError::unknown_topic(partition.topic.as_str()));
            }
            (Scope::Atomic { transaction, .. }, None) => transaction.clone(),
            (Scope::Kafka(write), Some(header)) => {
                let session = header.producer().and_then(|it| Session::new(it.id, it.epoch));
                let session =
                    session.ok_or_else(|| ApiError::of_batch(&BatchError::Transactional))?;
                let open = partition
                    .transactions()
                    .open_transactions()
                    .of(session.producer)
                    .map(|it| it.transaction.clone());
                match open
                    .filter(|open| open.session == session && open.id.as_ref() == Some(&write.id))
                {
                    Some(open) => open,
                    None => {
                        Box::pin(write.join(node, session, partition.group(), deadline)).await?
                    }
                }
            }
        };
        Ok(Some(Box::new(TransactionStep { transaction, marker: None })))
    }

    /// Gives a validated batch of an atomic append its producer, as Kafka's consumers need it.
    pub(crate) fn stamp(&self, batch: Bytes) -> Bytes {
        match self {
            Scope::Atomic { transaction: Transaction { session, .. }, .. } if !batch.is_empty() => {
                transactional::first_batch(&batch, session.producer.0, session.epoch.0)
            }
            _ => batch,
        }
    }
}
