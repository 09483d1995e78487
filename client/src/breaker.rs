//! The circuit breaker, which stops calls from repeatedly waiting for an unresponsive node.
//!
//! Only new connections that time out count as failures: a refused connection costs no time, and a
//! node that returns an error is alive. So a call that fails here was never sent, and may be
//! retried.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// Configures when calls to an unresponsive node fail immediately instead of waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CircuitBreaker {
    /// The circuit opens after this many consecutive connection timeouts. Default: 3.
    pub failures: u32,
    /// How long the circuit stays open before one connection is tried. Zero disables the breaker.
    /// Default: 1 s.
    pub pause: Duration,
}

impl Default for CircuitBreaker {
    fn default() -> Self {
        Self { failures: 3, pause: Duration::from_secs(1) }
    }
}

/// For each address: the number of consecutive failures, and the time of the last one.
#[derive(Debug, Default)]
pub(crate) struct Circuits(BTreeMap<String, (u32, Instant)>);

impl Circuits {
    pub(crate) fn is_open(&self, rule: CircuitBreaker, address: &str) -> bool {
        self.0
            .get(address)
            .is_some_and(|(count, at)| *count >= rule.failures && at.elapsed() < rule.pause)
    }

    pub(crate) fn timed_out(&mut self, address: &str) {
        let count = self.0.get(address).map_or(1, |(count, _)| count.saturating_add(1));
        self.0.insert(address.to_owned(), (count, Instant::now()));
    }

    pub(crate) fn answered(&mut self, address: &str) {
        self.0.remove(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::Connections;
    use crate::{ClientConfig, ConnectOptions, Connector, Outcome};

    #[tokio::test(start_paused = true)]
    async fn after_three_silent_connections_calls_fail_at_once_until_the_next_trial() {
        let silent = |_| std::future::pending::<std::io::Result<tokio::io::DuplexStream>>();
        let config = ClientConfig { connector: Some(Connector::new(silent)), ..Default::default() };
        let connections = Connections::new(&config, &ConnectOptions::default()).unwrap();
        let waited_s = async |address| {
            let begun = Instant::now();
            let (one, _) = tokio::join!(connections.get(address), connections.get(address));
            let error = one.unwrap_err();
            assert!(error.retriable && error.outcome == Outcome::Definite);
            begun.elapsed().as_secs()
        };
        for (address, seconds) in
            [("a:1", 2), ("a:1", 2), ("a:1", 2), ("a:1", 0), ("b:1", 2), ("a:1", 2), ("a:1", 0)]
        {
            assert_eq!(waited_s(address).await, seconds);
        }
        connections.circuits().answered("a:1");
        assert_eq!(waited_s("a:1").await, 2);
    }
}
