//! Reaches nodes from outside their network.
//!
//! If a node's advertised address is unreachable and a configured address leads to the same node,
//! as a container's published port does, the client uses that address as an alias.

use crate::client::Shared;
use crate::connections::Connection;
use crate::error::CallError;
use crate::hedge::first_response;

impl Shared {
    /// Returns the connection to a node of this cluster, and records if the node is unreachable.
    ///
    /// # Errors
    /// Always definite: nothing has been sent. `WRONG_CLUSTER` if the address belongs to another
    /// cluster.
    pub(crate) async fn connection(&self, address: &str) -> Result<Connection, CallError> {
        let error = match self.identified(address).await {
            Ok((connection, node)) => {
                let mut routing = self.routing();
                let is_advertised = routing.advertises(node, address);
                routing.reaches_advertised |= is_advertised && !connection.is_alias;
                if is_advertised || !connection.is_alias {
                    return Ok(connection);
                }
                CallError::unreachable(address, "the address used for it leads to another node")
            }
            Err(error) => error,
        };
        self.connections.set_alias(address, None);
        Box::pin(self.through_seed(address, error)).await
    }

    /// Tries to reach the node through a seed address. `error` is why `address` itself failed.
    async fn through_seed(&self, address: &str, error: CallError) -> Result<Connection, CallError> {
        let seeds = self.routing().seeds_instead_of(address);
        if seeds.is_empty() {
            return Err(error);
        }
        let reach = |seed: String| async move {
            let (connection, node) = self.identified(&seed).await?;
            let is_same = self.routing().advertises(node, address);
            if is_same {
                Ok((connection, seed))
            } else {
                Err(CallError::unreachable(&seed, "it leads to another node"))
            }
        };
        let Some((connection, seed)) = first_response(seeds, reach).await.response else {
            let hint =
                "a node advertises this address, and no configured address reaches that node";
            return Err(CallError { message: format!("{} ({hint})", error.message), ..error });
        };
        self.connections.set_alias(address, Some(seed));
        self.routing().on_reachable(address);
        Ok(connection)
    }
}
