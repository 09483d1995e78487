//! The limits of transactions that replicas need not share.

use std::time::Duration;

/// How often timeouts are checked, and delivered markers are logged if nothing else is.
pub const TRANSACTIONS_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Commands that wait for one coordinator's next entry; further ones get OVERLOADED.
pub const TRANSACTION_COMMANDS_QUEUED_MAX: usize = 8_192;
/// Markers that one coordinator sends at the same time.
pub const MARKERS_IN_FLIGHT_MAX: usize = 1_024;
/// The time for one call to another group's leader, which may hang.
pub const TRANSACTION_CALL_WITHIN: Duration = Duration::from_secs(3);
/// The pause before such a call is repeated.
pub const TRANSACTION_RETRY: Duration = Duration::from_millis(50);
/// A participant asks for the abort of an atomic append that has had no marker for this long.
pub const ATOMIC_APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a participant checks that the coordinator still knows an open Kafka transaction.
pub const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long an append waits for a locked key, before it is refused.
pub const LOCK_WAIT: Duration = Duration::from_secs(2);
/// How long a read that can answer "not yet" waits for a marker that may be on its way.
pub const MARKER_WAIT: Duration = Duration::from_millis(200);
/// Health names a transaction that has held readers back for this long.
pub const TRANSACTION_REPORTED_AFTER: Duration = Duration::from_secs(10);
/// From this age on it is a warning: five times the default timeout of Kafka's clients.
pub const TRANSACTION_WARNING_AFTER: Duration = Duration::from_secs(300);
/// The oldest such transactions that one node reports.
pub const TRANSACTIONS_REPORTED_MAX: usize = 5;
/// Rows of aborted transactions in one scan of the store.
pub const ABORTED_SCANNED_MAX: usize = 256;
