//! Erases keys, verifies topics, and gets proofs. All of it needs feature level 8.

use bytes::Bytes;
use quipu_proto::v1;

use super::{Admin, AdminError, Idempotency, about_topic};
use crate::calls::Target;
use crate::error::{Code, ErrorCode};

impl Admin {
    /// Erases all events that a key has so far, and returns once they are hidden. They leave the
    /// nodes' files within `erase.within.ms`, or with `now` as soon as possible. So do their copies
    /// in dead letters, rules' states, rejected events and snapshots.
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
            admin.erase(self.with_timeout(request.clone())).await
        });
        erased.await.map_err(|error| about_topic(topic, error))
    }

    /// Like [`erase`](Self::erase), for the events that have a tag.
    ///
    /// # Errors
    /// As that. `NOT_SUPPORTED` for a topic with `keys=indexed`, or below feature level 12.
    pub async fn erase_tag(
        &self,
        topic: &str,
        tag: &str,
        now: bool,
    ) -> Result<v1::Erasure, AdminError> {
        let request = &v1::EraseTagRequest { topic: topic.to_owned(), tag: tag.to_owned(), now };
        let shared = &self.client.shared;
        let erased =
            shared.call(&Target::Any, shared.call_policy(false), |connection| async move {
                crate::tags::tags_client(connection.channel)
                    .erase(self.with_timeout(request.clone()))
                    .await
            });
        erased.await.map_err(|error| about_topic(topic, AdminError::Call(error)))
    }

    /// Says that `topic` has copies of events of the `origins`, so that their erasures and
    /// permissions apply to it. Returns `false` if the cluster is below feature level 10.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `read` on the origins and `write` on the topic. A new origin of
    /// a topic that is not one of handlers or rules also needs `alter-configs`.
    pub async fn declare_copies(&self, topic: &str, origins: &[&str]) -> Result<bool, AdminError> {
        let origins = origins.iter().map(|origin| (*origin).to_owned()).collect();
        let request = &v1::DeclareCopiesRequest { topic: topic.to_owned(), origins };
        let declared = self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.declare_copies(request.clone()).await
        });
        let declared = declared.await.map_err(|error| about_topic(topic, error));
        Ok(if_supported(declared)?.is_some())
    }

    /// Lists the keys that were erased in these topics after the erasure `after_id`, for a program
    /// that keeps events in memory. Returns `None` if the node does not know this call.
    ///
    /// # Errors
    /// If no node answers, or an erasure waits for a partition without a leader.
    pub async fn erased_keys(
        &self,
        topics: &[&str],
        after_id: u64,
    ) -> Result<Option<v1::ListErasedKeysResponse>, AdminError> {
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        let request = &v1::ListErasedKeysRequest { topics, after_id };
        let listed = self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.list_erased_keys(request.clone()).await
        });
        if_supported(listed.await)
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

fn if_supported<T>(result: Result<T, AdminError>) -> Result<Option<T>, AdminError> {
    match result {
        Err(error) if error.code() == Code::Server(ErrorCode::NotSupported) => Ok(None),
        result => result.map(Some),
    }
}
