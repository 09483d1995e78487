//! The calls that any node answers, wherever the partitions are (docs/adr/0015-the-gateway.md).
//!
//! The gateway calls the leaders through the client library, with its caller's login. So the
//! service layer of the executing node applies every rule, as it does for any client.
//!
//! - `session`: the node's client, and one request's use of it; `error` converts its errors.
//! - `append`: places records in partitions, and makes retries safe; `atomic`: all or nothing.
//! - `reader`: reads many partitions from a `cursor`; `watermarks` wakes readers that wait.
//! - `ordered`: reads several topics in one order, and waits for a partition that holds it back.
//! - `backward`: reads them from the newest event on.
//! - `member`: consumes in a group, without state on this node.
//! - `letters`: a group's dead letters; `handler` keeps them for a member.
//! - `queries`: get, trace, state, history and diff; `event` decodes what they return.
//! - `monitoring`: the health of handlers and rules, and the metrics of the whole cluster.
//! - `rules`: their flow; `sql`: passes statements to `quipu-sql`.

mod append;
mod atomic;
mod backward;
mod cursor;
mod error;
mod event;
mod handler;
mod letters;
mod member;
mod monitoring;
mod ordered;
mod queries;
mod reader;
mod rules;
mod session;
mod sql;
mod watermarks;

pub use append::{Append, Appended, IdempotencyKey, Placed};
pub use atomic::AtomicPart;
pub use cursor::Cursor;
pub use error::IntoApiError;
pub use event::Event;
pub use handler::{Handler, Step};
pub use letters::LetterAction;
pub use member::{Poll, Polled};
pub use monitoring::TopicUsage;
pub use ordered::OrderedReader;
pub use queries::{FoldResult, Found, History, KeyFold, Revision, Search, SearchKind};
pub use reader::{Page, Read, Reader};
pub use session::{Gateway, Session, Topic, concurrently};
pub use sql::SqlResult;
