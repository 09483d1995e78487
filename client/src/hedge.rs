//! Hedged requests: tries nodes in order, and starts the next while earlier ones are still pending,
//! so that a hung node costs a short delay instead of a timeout.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::error::CallError;

/// Delay before the next node is tried too. A node responds from memory in a millisecond, so this
/// leaves a merely busy node time to respond first.
const NEXT_AFTER: Duration = Duration::from_millis(150);

/// The outcome of a hedged request.
#[derive(Debug)]
pub(crate) struct Hedged<T> {
    /// The first successful response.
    pub(crate) response: Option<T>,
    /// The addresses that returned an error or were unreachable, in order of failure.
    pub(crate) failed: Vec<(String, CallError)>,
    /// The addresses that were still pending when another one responded.
    pub(crate) silent: Vec<String>,
}

/// Tries `addresses` in order until one responds successfully.
pub(crate) async fn first_response<T, F>(
    addresses: Vec<String>,
    send: impl Fn(String) -> F,
) -> Hedged<T>
where
    F: Future<Output = Result<T, CallError>>,
{
    let mut hedged = Hedged { response: None, failed: Vec::new(), silent: Vec::new() };
    let mut addresses = addresses.into_iter();
    let mut pending = FuturesUnordered::new();
    loop {
        if let Some(address) = addresses.next() {
            hedged.silent.push(address.clone());
            let attempt = send(address.clone());
            pending.push(async move { (address, attempt.await) });
        }
        let is_last = addresses.len() == 0;
        tokio::select! {
            biased;
            ended = pending.next() => match ended {
                None => return hedged,
                Some((address, response)) => {
                    hedged.silent.retain(|silent| *silent != address);
                    match response {
                        Ok(response) => {
                            hedged.response = Some(response);
                            return hedged;
                        }
                        Err(error) => hedged.failed.push((address, error)),
                    }
                }
            },
            () = sleep(NEXT_AFTER), if !is_last => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    fn addresses(of: &[&str]) -> Vec<String> {
        of.iter().map(ToString::to_string).collect()
    }

    /// Simulates the nodes "hangs" and "refuses"; any other responds after 10 ms.
    async fn send(address: String) -> Result<String, CallError> {
        match address.as_str() {
            "hangs" => std::future::pending().await,
            "refuses" => Err(CallError::unreachable(&address, "as the test says")),
            _ => {
                sleep(Duration::from_millis(10)).await;
                Ok(address)
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_hangs_costs_a_moment_and_one_that_refuses_nothing() {
        let begun = Instant::now();
        let order = addresses(&["refuses", "hangs", "good", "unasked"]);
        let Hedged { response, failed, silent } = first_response(order, send).await;
        assert_eq!(response.as_deref(), Some("good"));
        assert_eq!((failed[0].0.as_str(), failed.len()), ("refuses", 1));
        assert_eq!(silent, ["hangs"]);
        assert_eq!(begun.elapsed(), NEXT_AFTER + Duration::from_millis(10));
    }

    #[tokio::test(start_paused = true)]
    async fn if_all_nodes_fail_each_error_is_returned() {
        let order = addresses(&["refuses", "refuses"]);
        let Hedged { response, failed, silent } = first_response(order, send).await;
        assert!(response.is_none() && silent.is_empty());
        assert_eq!(failed.len(), 2);
    }
}
