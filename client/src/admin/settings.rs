//! The settings that all nodes of a cluster share (docs/settings.md).

use std::collections::BTreeMap;

use quipu_proto::v1;

use super::{Admin, Idempotency};
use crate::calls::Target;
use crate::error::AdminError;

impl Admin {
    /// Returns every cluster setting that has an effect, and any others that were set.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `describe-configs` on the cluster.
    pub async fn cluster_settings(&self) -> Result<BTreeMap<String, String>, AdminError> {
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.describe_cluster_settings(v1::DescribeClusterSettingsRequest {}).await
            })
            .await?;
        Ok(response.configs)
    }

    /// Changes the named settings atomically, and returns the resulting cluster settings. Names and
    /// values are as in [`Admin::alter_topic`].
    ///
    /// # Errors
    /// `INVALID_CONFIG`; `NOT_SUPPORTED` before feature level 5.
    pub async fn alter_cluster_settings(
        &self,
        configs: impl IntoIterator<Item = (String, String)>,
    ) -> Result<BTreeMap<String, String>, AdminError> {
        let request = v1::AlterClusterSettingsRequest { configs: configs.into_iter().collect() };
        let response = self
            .call(Target::Metadata, Idempotency::Idempotent, |mut admin| {
                let request = request.clone();
                async move { admin.alter_cluster_settings(request).await }
            })
            .await?;
        Ok(response.configs)
    }
}
