//! The limits of the HTTP API, and of the calls that a node makes for its callers.

use std::time::Duration;

/// How long a node retries a call to a leader: several elections, but less than a proxy waits.
pub const GATEWAY_RETRY_FOR: Duration = Duration::from_secs(10);
/// Partitions that one request calls at once.
pub const GATEWAY_CALLS_AT_ONCE: usize = 16;
/// The buffer of a node's connection to itself, in each direction.
pub const GATEWAY_PIPE_BYTES: usize = 256 << 10;
/// Folds that run at once, and as many gets and traces; others wait.
pub const QUERIES_AT_ONCE_MAX: usize = 8;
/// Time for a get, trace or fold, with its wait.
pub const QUERY_WITHIN: Duration = Duration::from_secs(20);
/// SQL calls that a node passes on at once; others get OVERLOADED.
pub const SQL_AT_ONCE_MAX: usize = 16;
/// Time for such a call: more than the server's default limit, whose error says more.
pub const SQL_WITHIN: Duration = Duration::from_secs(310);
pub const SQL_WARNINGS_MAX: usize = 10;
/// JSON values in a state, where 16 bytes of text count as one: 8 MB of text.
pub const STATE_VALUES_MAX: usize = 500_000;
/// Lines of a fold. Each rule is compiled for each request.
pub const FOLD_LINES_MAX: usize = 200;

/// Events or other items in a page, unless the request says otherwise.
pub const PAGE_ITEMS_DEFAULT: u32 = 1_000;
pub const PAGE_ITEMS_MAX: u32 = 10_000;
/// A page ends with the event that reaches this size.
pub const PAGE_BYTES_MAX: usize = 4 << 20;
/// Pages that are fetched at once; others wait.
pub const PAGES_AT_ONCE_MAX: usize = 64;
/// The same for one topic, so that the readers of an unavailable topic delay no others.
pub const TOPIC_PAGES_AT_ONCE_MAX: usize = 16;
/// Events in a page of a backward read, which keeps up to twice as many positions a partition.
pub const BACKWARD_EVENTS_MAX: usize = 500;

/// How long a filtered read goes on to fill its page.
pub const PAGE_FILLED_WITHIN: Duration = Duration::from_secs(2);
/// Partitions in a cursor, which travels in a URL or a header.
pub const CURSOR_PARTITIONS_MAX: usize = 1_024;
/// The long poll by which a node learns of a partition's new records.
pub const WATERMARK_POLL: Duration = Duration::from_secs(5);
/// A waiting poll sends its member's heartbeat this often.
pub const POLL_HEARTBEAT: Duration = Duration::from_millis(500);
/// The session of a member that polls. It must cover the handling of one page.
pub const POLL_SESSION_DEFAULT_MS: u32 = 30_000;

pub const API_CONNECTIONS_MAX: usize = 20_000;
/// The request line and headers, and hyper's buffers of a connection.
pub const API_HEAD_BYTES_MAX: usize = 128 << 10;
/// The body of an append; as large as the largest batch.
pub const API_BODY_BYTES_MAX: usize = 32 << 20;
/// Any other body.
pub const API_JSON_BYTES_MAX: usize = 1 << 20;
/// Events in one append.
pub const API_EVENTS_MAX: usize = 100_000;
/// Bodies of requests in progress, and as much again of responses that are not sent yet.
pub const API_MEMORY_BYTES: usize = 128 << 20;
/// A smaller body needs no share of that memory, so large ones can't crowd it out.
pub const API_SMALL_BODY_BYTES: usize = 8 << 10;
/// Time to send a body, and the longest pause in taking a response.
pub const API_TRANSFER_WITHIN: Duration = Duration::from_secs(60);
/// An idle event stream sends a comment this often, so that proxies keep it open.
pub const API_KEEP_ALIVE: Duration = Duration::from_secs(5);
/// Events that a stream reads at once.
pub const API_STREAM_EVENTS: u32 = 256;
