//! Erases keys, verifies topics, and gets proofs. All of it needs feature level 8.

use bytes::Bytes;
use quipu_proto::v1;

use super::{Admin, AdminError, Idempotency, about_topic};
use crate::calls::Target;

impl Admin {
    /// Erases all events that a key has so far, and returns once they are hidden. They leave the
    /// nodes' files within `erase.within.ms`, or with `now` as soon as possible.
    ///
    /// # Errors
    /// An unknown outcome if a partition has no leader. The erasure then goes on by itself.
    pub async fn erase(
        &self,
        topic: &str,
        key: impl Into<Bytes>,
        now: bool,
    ) -> Result<v1::Erasure, AdminError> {
        let request = &v1::EraseRequest { topic: topic.to_owned(), key: key.into(), now };
        // A repeat would also erase what was appended since.
        let erased = self.call(Target::Any, Idempotency::NotIdempotent, |mut admin| async move {
            admin.erase(request.clone()).await
        });
        erased.await.map_err(|error| about_topic(topic, error))
    }

    /// Returns the state of each node's scrubs, and of the erasures.
    ///
    /// # Errors
    /// Fails if no node answers.
    pub async fn integrity(&self) -> Result<v1::DescribeIntegrityResponse, AdminError> {
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.describe_integrity(v1::DescribeIntegrityRequest {}).await
        })
        .await
    }

    /// Makes all nodes scrub a topic now. [`integrity`](Self::integrity) has their progress.
    ///
    /// # Errors
    /// Fails if there is no such topic.
    pub async fn verify(&self, topic: &str) -> Result<v1::DescribeIntegrityResponse, AdminError> {
        let begun = self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.verify(v1::VerifyRequest { topic: topic.to_owned() }).await
        });
        begun.await.map_err(|error| about_topic(topic, error))
    }

    /// Returns a signed head with the requested proofs, as the JSON that `quipu proof check` reads.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` unless the topic has `proofs=on`.
    pub async fn prove(&self, request: &v1::ProveRequest) -> Result<String, AdminError> {
        let target = Target::Leader(request.topic.clone(), request.partition);
        let proved = self.call(target, Idempotency::Idempotent, |mut admin| async move {
            admin.prove(request.clone()).await
        });
        Ok(proved.await.map_err(|error| about_topic(&request.topic, error))?.json)
    }
}
