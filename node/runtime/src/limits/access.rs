//! The limits of logins, quotas and the audit log.

use std::time::Duration;

/// Timeout for each first step of a new connection: TLS, the first byte, a required login.
pub const LOGIN_WITHIN: Duration = Duration::from_secs(10);

/// Bytes read from a connection before it has logged in.
pub const BYTES_BEFORE_LOGIN_MAX: usize = 64 << 10;

/// Connections from one address that have not logged in yet.
pub const UNAUTHENTICATED_PER_ADDRESS_MAX: usize = 256;

/// Concurrent TLS handshakes on one port; each has a buffer of 64 KiB.
pub const HANDSHAKES_MAX: usize = 4_096;

/// PBKDF2 iterations for a new password, as in Kafka.
pub const PASSWORD_ITERATIONS: u32 = 4_096;

/// Bytes of a new password.
pub const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 8..=1_024;

/// Threads that check passwords, so that a flood of logins leaves the other processors free.
pub const PASSWORD_THREADS_MAX: usize = 1;

/// The pause between logins of one user from one address: after the first failure, and at most.
pub const LOGIN_PAUSE: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(1);

/// Failures from one address, over all users, after which all its logins get the minimum pause.
pub const LOGIN_FAILURES_FREE: u32 = 20;

/// Failed logins are forgotten after so long without another.
pub const LOGIN_FAILURES_KEPT_FOR: Duration = Duration::from_secs(60);

/// Addresses and users whose login failures are tracked, and likewise holders of quotas.
pub const CALLERS_REMEMBERED_MAX: usize = 100_000;

/// Maximum lifetime of a token: ten years.
pub const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(3_653 * 24 * 60 * 60);

/// A node serves users only if its access tables were confirmed as current within this time. The
/// guarantee is 5 s; the difference allows for clock drift.
pub const ACCESS_TRUSTED_FOR: Duration = Duration::from_millis(4_500);

/// How often a node confirms that its access tables are current.
pub const ACCESS_CONFIRMED_EVERY: Duration = Duration::from_millis(250);

/// Timeout of an access control request to another node.
pub const ACCESS_CALL_WITHIN: Duration = Duration::from_secs(1);

/// How often a node reports quota usage to its peers.
pub const USAGE_SHARED_EVERY: Duration = Duration::from_millis(50);

/// How much unused quota can accumulate, as time at the quota's rate.
pub const QUOTA_BURST: Duration = Duration::from_millis(200);

/// The longest that a throttled gRPC request is delayed, well within its timeout; then the client
/// must retry.
pub const QUOTA_HOLD_MAX: Duration = Duration::from_secs(2);

/// Throttled requests of one quota holder that may wait at once. They hold request permits.
pub const QUOTA_HELD_MAX: usize = 128;

/// Audit events queued in a node's memory.
pub const AUDIT_WAITING_MAX: usize = 10_000;

/// Logins and denials that a node records per second; further ones are only counted.
pub const AUDIT_NOTES_PER_S_MAX: u32 = 200;

/// Size of a text in an audit event: enough for the largest change of access rules.
pub const AUDIT_TEXT_BYTES_MAX: usize = 320 << 10;

/// How long the response to an administrative request waits for its audit event to be stored.
pub const AUDIT_STORED_WITHIN: Duration = Duration::from_secs(1);

/// The health check warns this many days before a certificate expires.
pub const CERTIFICATE_WARNING_DAYS: u64 = 30;

/// OpenID Connect issuers that a node trusts.
pub const ISSUERS_MAX: usize = 16;

/// Signing keys of one issuer. A token without a `kid` is tried with each.
pub const ISSUER_KEYS_MAX: usize = 100;

/// An issuer's configuration or key set. Entra's keys have about 15 KiB.
pub const ISSUER_ANSWER_BYTES_MAX: usize = 1 << 20;

/// How often a node fetches an issuer's keys, which is how long a removed key still logs in.
pub const ISSUER_FETCHED_EVERY: Duration = Duration::from_secs(60);

/// The same after a failure.
pub const ISSUER_RETRIED_EVERY: Duration = Duration::from_secs(10);

/// The least time between two fetches, however many tokens no key verifies.
pub const ISSUER_FETCH_PAUSE_MIN: Duration = Duration::from_secs(1);

/// Timeout of one fetch of an issuer's configuration and keys.
pub const ISSUER_FETCH_WITHIN: Duration = Duration::from_secs(10);

/// How long a login waits for a fetch, well within [`LOGIN_WITHIN`].
pub const ISSUER_AWAITED_FOR: Duration = Duration::from_secs(4);

/// An issuer's token without its signature. Entra's have about 12 KiB with 200 groups.
pub const ISSUED_TOKEN_BYTES_MAX: usize = 24 << 10;

/// Groups in such a token. Each is looked up for each permission.
pub const ISSUED_GROUPS_MAX: usize = 1_000;

/// The metadata of a gRPC call. It fits the largest token, also if that is sent as a password.
pub const GRPC_METADATA_BYTES_MAX: u32 = 40 << 10;
