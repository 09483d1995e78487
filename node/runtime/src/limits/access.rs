//! The bounds of logins, quotas and the audit.

use std::time::Duration;

/// For a new connection to finish TLS, and then again to log in where that is required.
pub const LOGIN_WITHIN: Duration = Duration::from_secs(10);

/// Read from a connection until it has logged in.
pub const BYTES_BEFORE_LOGIN_MAX: usize = 64 << 10;

/// Connections from one address that have not logged in yet.
pub const UNAUTHENTICATED_PER_ADDRESS_MAX: usize = 256;

/// Handshakes under way on one port; each has a buffer of 64 KiB.
pub const HANDSHAKES_MAX: usize = 4_096;

/// Of PBKDF2 for a new password, as in Kafka.
pub const PASSWORD_ITERATIONS: u32 = 4_096;

/// Bytes of a new password.
pub const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 8..=1_024;

/// Threads that check passwords, so that a flood of logins leaves the other processors free.
pub const PASSWORDS_AT_WORK_MAX: usize = 1;

/// Between two logins of one user from one address after the first failure, and at most.
pub const LOGIN_PAUSE: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(1);

/// Failures of all users from one address after which all its logins get the least pause.
pub const LOGIN_FAILURES_FREE: u32 = 20;

/// Failed logins are forgotten after so long without another.
pub const LOGIN_FAILURES_KEPT_FOR: Duration = Duration::from_secs(60);

/// Addresses and users whose failures are remembered, and holders whose use of a quota is.
pub const CALLERS_REMEMBERED_MAX: usize = 100_000;

/// Ten years.
pub const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(3_653 * 24 * 60 * 60);

/// A node serves users only by tables that were the newest so long ago. The promise is 5 s; the
/// rest is for clocks that drift.
pub const ACCESS_TRUSTED_FOR: Duration = Duration::from_millis(4_500);

/// Between two confirmations of the tables.
pub const ACCESS_CONFIRMED_EVERY: Duration = Duration::from_millis(250);

/// For a question about access to another node.
pub const ACCESS_CALL_WITHIN: Duration = Duration::from_secs(1);

/// Between two reports to the other nodes of what was used of quotas.
pub const USAGE_SHARED_EVERY: Duration = Duration::from_millis(50);

/// What is unused of a quota can be saved up for so long.
pub const QUOTA_BURST: Duration = Duration::from_millis(200);

/// A call by gRPC is held back so long at most, well within its time-out; then it is told to come
/// again.
pub const QUOTA_HOLD_MAX: Duration = Duration::from_secs(2);

/// Calls of one holder that are held back at once. They take the room of other calls.
pub const QUOTA_HELD_MAX: usize = 128;

/// Events of the audit that wait in a node's memory.
pub const AUDIT_WAITING_MAX: usize = 10_000;

/// Logins and refusals that a node records in a second; more are only counted.
pub const AUDIT_NOTES_PER_S_MAX: u32 = 200;

/// Of a text in such an event: room for the largest change of rules.
pub const AUDIT_TEXT_BYTES_MAX: usize = 320 << 10;

/// The answer to an administrative act waits so long for its event to be stored.
pub const AUDIT_STORED_WITHIN: Duration = Duration::from_secs(1);

/// Health warns so long before a certificate ends.
pub const CERTIFICATE_WARNING_DAYS: u64 = 30;
