//! Asks one node of a local cluster, and no other, whether it is well.

use std::time::Duration;

use quipu_client::{Admin, Client, ClientConfig, ConnectOptions};

/// For one question to a node on this machine.
const ASK_WITHIN: Duration = Duration::from_secs(2);

/// The node at this address.
///
/// # Errors
/// If it doesn't answer within seconds.
pub async fn admin_at(address: &str) -> anyhow::Result<Admin> {
    admin_with(address, ConnectOptions::default()).await
}

/// The same with a login.
///
/// # Errors
/// The same.
pub async fn admin_with(address: &str, login: ConnectOptions) -> anyhow::Result<Admin> {
    let config = ClientConfig {
        connect_timeout: ASK_WITHIN,
        request_timeout: ASK_WITHIN,
        retry_timeout: ASK_WITHIN,
        ..ClientConfig::new([address])
    };
    let client = tokio::time::timeout(ASK_WITHIN, Client::connect_with(config, login)).await??;
    Ok(client.admin().at_address(address))
}

/// What the node at this address finds wrong with the cluster. Empty if nothing is.
///
/// # Errors
/// If it doesn't answer within seconds.
pub async fn problems_at(address: &str) -> anyhow::Result<Vec<String>> {
    problems_with(address, ConnectOptions::default()).await
}

/// The same with a login.
///
/// # Errors
/// The same.
pub async fn problems_with(address: &str, login: ConnectOptions) -> anyhow::Result<Vec<String>> {
    let health = admin_with(address, login).await?.health().await?;
    Ok(match (health.healthy, health.problems) {
        (true, _) => Vec::new(),
        (false, problems) if problems.is_empty() => vec!["it doesn't say why".to_owned()],
        (false, problems) => problems,
    })
}
