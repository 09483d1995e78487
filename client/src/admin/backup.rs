//! Backups and restores. They need feature level 9, and the cluster's `object.store.url`.

use quipu_proto::v1::{self, BackupStatus, RestoreOptions, RestoreProgress, RestoreRequest};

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
            admin.back_up(self.with_timeout(v1::BackUpRequest {})).await
        })
        .await
    }

    /// Begins or resumes a restore, and returns its progress. Repeat the call until that is `done`.
    /// Once the restore has checked its objects, it goes on without the caller.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the backup lacks the topic, the moment or an object, or a topic is in
    /// the way.
    pub async fn restore(&self, request: &RestoreRequest) -> Result<RestoreProgress, AdminError> {
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.restore(request.clone()).await
        })
        .await
    }

    /// Like [`restore`](Self::restore), with options. Those need feature level 10.
    ///
    /// # Errors
    /// As for `restore`.
    pub async fn restore_with(
        &self,
        request: &RestoreRequest,
        options: &RestoreOptions,
    ) -> Result<RestoreProgress, AdminError> {
        if *options == RestoreOptions::default() {
            return self.restore(request).await;
        }
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            let (request, options) = (Some(request.clone()), Some(options.clone()));
            admin.restore_with(v1::RestoreWithRequest { request, options }).await
        })
        .await
    }

    /// Begins a new backup of what the nodes have, in a new folder of `store`. The moments of the
    /// backup so far are no longer offered. Needs feature level 10.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the store can't be used.
    pub async fn begin_backup(&self, store: &str) -> Result<BackupStatus, AdminError> {
        self.call(Target::Any, Idempotency::NotIdempotent, |mut admin| async move {
            admin.begin_backup(v1::BeginBackupRequest { store: store.to_owned() }).await
        })
        .await
    }

    /// Makes all nodes refuse appends, and returns when none is in progress. End the open
    /// [transactions](Self::transactions) and [back up](Self::back_up) next: another cluster can
    /// then take over without a loss. Only a new backup undoes it. Needs feature level 11.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the cluster has no backup, or a node is down.
    pub async fn hand_over(&self) -> Result<BackupStatus, AdminError> {
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.hand_over(v1::HandOverRequest {}).await
        })
        .await
    }
}
