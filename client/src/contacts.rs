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
pub(crate) struct Contacts<T> {
    /// The first successful response.
    pub(crate) answer: Option<T>,
    /// The addresses that returned an error or were unreachable, in order of failure.
    pub(crate) failed: Vec<(String, CallError)>,
    /// The addresses that were still pending when another one responded.
    pub(crate) silent: Vec<String>,
}

/// Tries `addresses` in order until one responds successfully.
pub(crate) async fn first_answer<T, F>(
    addresses: Vec<String>,
    ask: impl Fn(String) -> F,
) -> Contacts<T>
where
    F: Future<Output = Result<T, CallError>>,
{
    let mut contacts = Contacts { answer: None, failed: Vec::new(), silent: Vec::new() };
    let mut addresses = addresses.into_iter();
    let mut asked = FuturesUnordered::new();
    loop {
        if let Some(address) = addresses.next() {
            contacts.silent.push(address.clone());
            let asking = ask(address.clone());
            asked.push(async move { (address, asking.await) });
        }
        let is_last = addresses.len() == 0;
        tokio::select! {
            biased;
            ended = asked.next() => match ended {
                None => return contacts,
                Some((address, answer)) => {
                    contacts.silent.retain(|silent| *silent != address);
                    match answer {
                        Ok(answer) => {
                            contacts.answer = Some(answer);
                            return contacts;
                        }
                        Err(error) => contacts.failed.push((address, error)),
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
    async fn ask(address: String) -> Result<String, CallError> {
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
        let Contacts { answer, failed, silent } = first_answer(order, ask).await;
        assert_eq!(answer.as_deref(), Some("good"));
        assert_eq!((failed[0].0.as_str(), failed.len()), ("refuses", 1));
        assert_eq!(silent, ["hangs"]);
        assert_eq!(begun.elapsed(), NEXT_AFTER + Duration::from_millis(10));
    }

    #[tokio::test(start_paused = true)]
    async fn where_all_refuse_each_tells_why() {
        let order = addresses(&["refuses", "refuses"]);
        let Contacts { answer, failed, silent } = first_answer(order, ask).await;
        assert!(answer.is_none() && silent.is_empty());
        assert_eq!(failed.len(), 2);
    }
}
