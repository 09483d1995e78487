//! Reassigns the replicas of a partition to chosen nodes.

use quipu_proto::v1;

use super::{Admin, Idempotency, about_topic};
use crate::calls::Target;
use crate::error::AdminError;

/// A partition whose replicas are being moved. Nodes are identified by their ids.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionMove {
    /// The topic name.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// The target nodes. The first is the preferred leader.
    pub nodes: Vec<u64>,
    /// The target nodes whose replica is not a voter yet.
    pub adding: Vec<u64>,
    /// Nodes that will lose their replica.
    pub removing: Vec<u64>,
}

impl Admin {
    /// Starts moving a partition's replicas to `nodes`; the first becomes the preferred leader. The
    /// move is complete when [`Admin::list_moves`] no longer lists the partition.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a node is unknown, down or listed twice, or if the number of nodes is
    /// neither the current replication factor nor a larger one of 3 or 5. `STALE_REPLICA` while an
    /// earlier move of the partition is in progress.
    pub async fn move_replicas(
        &self,
        topic: &str,
        partition: u32,
        nodes: &[u64],
    ) -> Result<(), AdminError> {
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| {
            let topic = topic.to_owned();
            let nodes = nodes.to_vec();
            let request = v1::MoveReplicasRequest { topic, partition, nodes };
            async move { admin.move_replicas(request).await }
        })
        .await
        .map_err(|error| about_topic(topic, error))?;
        Ok(())
    }

    /// Undoes the unfinished move of a partition's replicas, and returns whether there was one.
    /// Replicas that were added to raise the replication factor stay.
    ///
    /// # Errors
    /// Fails if there is no such partition, or below feature level 11.
    pub async fn cancel_move(&self, topic: &str, partition: u32) -> Result<bool, AdminError> {
        let response = self.call(Target::Any, Idempotency::Idempotent, |mut admin| {
            let request = v1::CancelMoveRequest { topic: topic.to_owned(), partition };
            async move { admin.cancel_move(request).await }
        });
        Ok(response.await.map_err(|error| about_topic(topic, error))?.cancelled)
    }

    /// Lists all replica moves in progress, regardless of who started them.
    ///
    /// # Errors
    /// Fails if no node responds.
    pub async fn list_moves(&self) -> Result<Vec<PartitionMove>, AdminError> {
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.list_moves(v1::ListMovesRequest {}).await
            })
            .await?;
        let moves = response.moves.into_iter().map(|moved| {
            let v1::PartitionMove { topic, partition, nodes, adding, removing } = moved;
            PartitionMove { topic, partition, nodes, adding, removing }
        });
        Ok(moves.collect())
    }
}
