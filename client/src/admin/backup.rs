//! Backups and restores. They need feature level 9, and the cluster's `object.store.url`.

use quipu_proto::v1::{self, BackupStatus, RestoreProgress, RestoreRequest};

use super::{Admin, AdminError, Idempotency};
use crate::calls::Target;

impl Admin {
    /// Returns the moments that can be restored, and what each topic has in the object store.
    ///
    /// # Errors
    /// Fails if no node answers.
    pub async fn backup_status(&self) -> Result<BackupStatus, AdminError> {
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.describe_backup(v1::DescribeBackupRequest {}).await
        })
        .await
    }

    /// Begins a round of uploads, and waits for a few seconds. Once `through_ms` has reached this
    /// answer's `now_ms` without `problems`, here or in a later [status](Self::backup_status), the
    /// backup has all that was acknowledged before the call.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the cluster has no object store.
    pub async fn back_up(&self) -> Result<BackupStatus, AdminError> {
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.back_up(v1::BackUpRequest {}).await
        })
        .await
    }

    /// Begins or resumes a restore, and returns its progress. Repeat the call until that is `done`;
    /// a restore that nobody asks for pauses after 30 seconds.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the backup lacks the topic or the moment, or a topic is in the way.
    pub async fn restore(&self, request: &RestoreRequest) -> Result<RestoreProgress, AdminError> {
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.restore(request.clone()).await
        })
        .await
    }
}
