//! Measures the flow of rules from what their runners have stored.

use std::time::Duration;

use quipu_client::{AdminError, GroupError, ReadError};
use quipu_rules::{Flow, RunError};
use tokio::time::timeout;

use crate::error::IntoApiError as _;
use crate::session::Session;
use node_service::ApiResult;
use node_service::access::Operation;
use node_service::error::ApiError;

/// Anybody who may write to the topic of the tasks can make them many.
const MEASURED_WITHIN: Duration = Duration::from_secs(10);

impl Session {
    pub async fn rules(&self, name: &str) -> ApiResult<Flow> {
        self.topic(Operation::Read, &format!("{name}.tasks")).await?;
        let measured = async {
            let mut flow = Flow::stored(&self.client, name).await?;
            flow.measure(&self.client, name).await.map(|()| flow)
        };
        let measured = timeout(MEASURED_WITHIN, measured).await;
        measured.map_err(|_| ApiError::too_late("measuring the rules"))?.map_err(api_error)
    }
}

fn api_error(error: RunError) -> ApiError {
    let RunError::Cluster { source, .. } = error else {
        return ApiError::invalid(error.to_string());
    };
    let of_read = source.downcast::<ReadError>().map(|error| error.into_api_error());
    of_read
        .or_else(|source| source.downcast::<GroupError>().map(|error| error.into_api_error()))
        .or_else(|source| source.downcast::<AdminError>().map(|error| error.into_api_error()))
        .unwrap_or_else(|source| ApiError::invalid(source.to_string()))
}
