//! Producer configuration: batching, pipelining and timeouts.

use std::time::Duration;

use quipu_batch::BATCH_BYTES_MAX;

use crate::compression::Compression;
use crate::error::ConnectError;
use crate::producer::batcher::BatcherConfig;

/// Limit on the batches in flight for one partition. A partition remembers the last 64 batches of
/// each producer, so it recognises a retry of any of them.
pub(crate) const IN_FLIGHT_MAX: u32 = 32;
/// Far below the 7 days after which a partition forgets an idle producer, and so could no longer
/// deduplicate a retry.
const DELIVERY_TIMEOUT_MAX: Duration = Duration::from_hours(24);
/// Represents "no timeout" where a deadline must be computed: about a hundred years.
const FOREVER: Duration = Duration::from_hours(24 * 365 * 100);
/// The buffer is counted in 32 bits.
const BUFFER_BYTES_MAX: usize = 1 << 30;

/// Configuration of a [`Producer`](crate::Producer).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerConfig {
    /// How long a batch that is not full waits for more records. Default: 1 ms. With zero, batches
    /// still form while earlier ones are in flight.
    pub linger: Duration,
    /// Size limit of a batch before compression, unless the topic's limit is lower. A larger record
    /// is sent in a batch of its own. Default: 256 KiB. At most 32 MiB.
    pub batch_bytes: usize,
    /// Number of batches that may be in flight for each partition, 1 to 32. Default: 5.
    pub in_flight: u32,
    /// Compression of the records. Default: none.
    pub compression: Compression,
    /// Gives batches sequence numbers, so that retries write no duplicates. Default: true. If
    /// false, each partition has one batch in flight, and a batch with an unknown outcome fails
    /// instead of being retried.
    pub idempotent: bool,
    /// A record fails if it is not acknowledged this long after `send`. Default: 120 s. At most 24
    /// h, or [`Duration::MAX`] for no limit. Even then, a batch that was sent without a response
    /// fails after 24 h, because a later retry could write a duplicate.
    pub delivery_timeout: Duration,
    /// Bytes of records that may be buffered or in flight; beyond that, `send` waits. Default: 32
    /// MiB. At most 1 GiB.
    pub buffer_bytes: usize,
}

impl Default for ProducerConfig {
    fn default() -> ProducerConfig {
        ProducerConfig {
            linger: Duration::from_millis(1),
            batch_bytes: 256 << 10,
            in_flight: 5,
            compression: Compression::None,
            idempotent: true,
            delivery_timeout: Duration::from_secs(120),
            buffer_bytes: 32 << 20,
        }
    }
}

impl ProducerConfig {
    pub(crate) fn batcher(&self) -> BatcherConfig {
        BatcherConfig {
            linger: self.linger,
            batch_bytes: self.batch_bytes,
            compression: self.compression.into(),
            delivery_timeout: self.delivery_timeout_capped(),
        }
    }

    /// Returns `delivery_timeout`, capped so that it can be added to an instant.
    pub(crate) fn delivery_timeout_capped(&self) -> Duration {
        self.delivery_timeout.min(FOREVER)
    }

    /// How long a batch may be retried after its first attempt.
    pub(crate) fn retry_window(&self) -> Duration {
        self.delivery_timeout.min(DELIVERY_TIMEOUT_MAX)
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`] names the first invalid field.
    pub fn validate(&self) -> Result<(), ConnectError> {
        let invalid = |reason: String| Err(ConnectError::InvalidConfig(reason));
        if !(1..=BATCH_BYTES_MAX).contains(&self.batch_bytes) {
            return invalid(format!("batch_bytes: outside 1..={BATCH_BYTES_MAX}"));
        }
        if !(1..=IN_FLIGHT_MAX).contains(&self.in_flight) {
            return invalid(format!("in_flight: outside 1..={IN_FLIGHT_MAX}"));
        }
        let is_limited = self.delivery_timeout != Duration::MAX;
        if self.delivery_timeout.is_zero()
            || (is_limited && self.delivery_timeout > DELIVERY_TIMEOUT_MAX)
        {
            return invalid(format!("delivery_timeout: outside 0..={DELIVERY_TIMEOUT_MAX:?}"));
        }
        if self.linger >= self.delivery_timeout {
            return invalid("linger: not below delivery_timeout".to_owned());
        }
        if !(self.batch_bytes..=BUFFER_BYTES_MAX).contains(&self.buffer_bytes) {
            return invalid(format!("buffer_bytes: outside batch_bytes..={BUFFER_BYTES_MAX}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivery_may_take_a_day_or_have_no_limit() {
        let config = |delivery_timeout| ProducerConfig { delivery_timeout, ..Default::default() };
        assert_eq!(config(DELIVERY_TIMEOUT_MAX).validate(), Ok(()));
        assert!(config(DELIVERY_TIMEOUT_MAX + Duration::from_secs(1)).validate().is_err());
        let unlimited = config(Duration::MAX);
        assert_eq!(unlimited.validate(), Ok(()));
        assert_eq!(unlimited.retry_window(), DELIVERY_TIMEOUT_MAX);
        assert!(
            tokio::time::Instant::now().checked_add(unlimited.delivery_timeout_capped()).is_some()
        );
    }
}
