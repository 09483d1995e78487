//! How a producer gathers, sends and gives up.

use std::time::Duration;

use quipu_batch::BATCH_BYTES_MAX;

use crate::compression::Compression;
use crate::error::ConnectError;
use crate::producer::batcher::BatcherConfig;

/// Batches of one partition that may be unanswered at once. A partition remembers the last 64 of
/// each producer, so that a repetition of any of them is recognised.
pub(crate) const IN_FLIGHT_MAX: u32 = 32;
/// Far below the time after which a partition forgets an idle producer (7 days), because a batch
/// that is sent again after that could not be recognised.
const DELIVERY_TIMEOUT_MAX: Duration = Duration::from_hours(24);
/// Stands for no limit where an end has to be computed: about a hundred years.
const FOREVER: Duration = Duration::from_hours(24 * 365 * 100);
/// The buffer is counted in 32 bits.
const BUFFER_BYTES_MAX: usize = 1 << 30;

/// How a [`Producer`](crate::Producer) behaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerConfig {
    /// How long a batch that is not full waits for more records. Default: 1 ms. Zero: not at all;
    /// batches still form while earlier ones are on their way.
    pub linger: Duration,
    /// Most bytes of a batch before compression, where the topic does not allow less. A record
    /// that is greater is a batch of its own. Default: 256 KiB. At most 32 MiB.
    pub batch_bytes: usize,
    /// Batches of one partition that may be unanswered at once, 1 to 32. Default: 5.
    pub in_flight: u32,
    /// Default: none.
    pub compression: Compression,
    /// Number the batches, so that one sent twice is written once. Default: true. Without it one
    /// batch of a partition is in flight at a time, and one of unknown outcome is not sent again
    /// but fails.
    pub idempotent: bool,
    /// A record that is not acknowledged so long after it was handed over has failed.
    /// Default: 120 s. At most 24 h, or [`Duration::MAX`]: as long as it takes. What was sent and
    /// not answered has failed after 24 h even then: sent again later, it could be written twice.
    pub delivery_timeout: Duration,
    /// Bytes of records that may wait or be on their way; beyond, `send` waits. Default: 32 MiB.
    /// At most 1 GiB.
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
            delivery_timeout: self.patience(),
        }
    }

    /// How long a record may wait.
    pub(crate) fn patience(&self) -> Duration {
        self.delivery_timeout.min(FOREVER)
    }

    /// How long a batch may be sent again after it was sent for the first time.
    pub(crate) fn repeated_for(&self) -> Duration {
        self.delivery_timeout.min(DELIVERY_TIMEOUT_MAX)
    }

    /// Checks that the configuration makes sense.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`] names the first field that does not.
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
        assert_eq!(unlimited.repeated_for(), DELIVERY_TIMEOUT_MAX);
        assert!(tokio::time::Instant::now().checked_add(unlimited.patience()).is_some());
    }
}
