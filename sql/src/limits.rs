//! The limits of statements and connections.

use std::time::Duration;

/// A message from a client, and so a statement with its parameters.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The words and operators of a message. They bound the depth of its syntax tree.
pub const TOKENS_MAX: usize = 20_000;
/// The levels of an expression, in which each `OR` of a chain is one.
pub const EXPRESSION_DEPTH_MAX: usize = 500;
/// The queries and tables of a statement, in which a `WITH` query counts for each use.
pub const RELATIONS_MAX: usize = 4_000;
/// What `repeat`, `generate_series` and the like may return for one batch of rows.
pub const VALUES_BYTES_MAX: usize = 128 << 20;
/// Enough for recursion over the deepest syntax tree. Only used pages take memory.
pub const STACK_BYTES: usize = 256 << 20;

pub const VIEWS_MAX: usize = 10_000;
pub const VIEW_BYTES_MAX: usize = 64 << 10;
pub const VIEW_DEPTH_MAX: usize = 16;
/// The nodes of a view's plan, which can double with each level of views.
pub const VIEW_PLAN_NODES_MAX: usize = 2_000;

/// Of one connection.
pub const STATEMENTS_MAX: usize = 1_000;
pub const PORTALS_MAX: usize = 16;

pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Connections beyond the limit that may still cancel a query, or be told of the limit.
pub const SPARE_CONNECTIONS: usize = 256;

/// Calls that a query has in flight to find the ends of a topic, or to use its indexes.
pub const LOOKUPS_MAX: usize = 16;
/// Partitions that each thread of a scan reads at once, so that it does not wait for the nodes.
pub const FETCHES_MAX: usize = 4;

/// A file of the columnar copy ends with the row group that reaches this size. It is one upload.
pub const COPY_FILE_BYTES: usize = 32 << 20;
/// What a scan fetches of one partition at once, but at least one row group.
pub const COPY_BYTES_AHEAD: u64 = 2 << 20;
/// The threads that read and write a directory's files. Each keeps the memory of its buffers.
pub const COPY_FILE_THREADS: usize = 4;
/// After this, a scan asks again whether its files are valid, and a cursor for erasures.
pub const ROWS_VALID_FOR: Duration = Duration::from_secs(1);
/// After this, a query reads the log instead.
pub const COPY_READ_WITHIN: Duration = Duration::from_secs(5);
pub const COPY_RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long a topic is copied with the login of a query that has read it.
pub const COPY_FOLLOWS_FOR: Duration = Duration::from_secs(10 * 60);
/// The pause between two rounds over a topic's partitions, and the least for each of them.
pub const COPY_INTERVAL: Duration = Duration::from_secs(2);
pub const COPY_INTERVAL_EACH: Duration = Duration::from_millis(10);

/// What one query may use.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct QueryLimits {
    /// Seconds that a statement may take; 0 is unlimited [default: 300 for `serve`, else 0]
    #[arg(long, global = true, env = "QUIPU_SQL_QUERY_SECONDS", value_name = "N")]
    pub query_seconds: Option<u32>,
    /// Memory of a query's sorts, groups and joins
    #[arg(long, global = true, env = "QUIPU_SQL_QUERY_MEMORY_MIB", value_name = "N")]
    #[arg(default_value_t = 512, value_parser = clap::value_parser!(u32).range(16..))]
    pub query_memory_mib: u32,
    /// What a query may spill to $TMPDIR
    #[arg(long, global = true, env = "QUIPU_SQL_QUERY_DISK_MIB", value_name = "N")]
    #[arg(default_value_t = 10_240)]
    pub query_disk_mib: u32,
}
