//! Health checks against one specific node of a local cluster.

use std::time::Duration;

use quipu_client::{Admin, Client, ClientConfig, ConnectOptions};

/// Timeout for connecting to a local node, and for each request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns an admin client that is pinned to the node at `address`.
///
/// # Errors
/// If the node doesn't respond within two seconds.
pub async fn admin_with(address: &str, login: ConnectOptions) -> anyhow::Result<Admin> {
    let config = ClientConfig {
        connect_timeout: REQUEST_TIMEOUT,
        request_timeout: REQUEST_TIMEOUT,
        retry_timeout: REQUEST_TIMEOUT,
        ..ClientConfig::new([address])
    };
    let client =
        tokio::time::timeout(REQUEST_TIMEOUT, Client::connect_with(config, login)).await??;
    Ok(client.admin().at_address(address))
}

/// Returns the cluster's problems as the node at `address` sees them; empty if it is healthy.
///
/// # Errors
/// If the node doesn't respond within seconds.
pub async fn problems_with(address: &str, login: ConnectOptions) -> anyhow::Result<Vec<String>> {
    let health = admin_with(address, login).await?.health().await?;
    Ok(match (health.healthy, health.problems) {
        (true, _) => Vec::new(),
        (false, problems) if problems.is_empty() => vec!["it doesn't say why".to_owned()],
        (false, problems) => problems,
    })
}
