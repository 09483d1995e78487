//! Records as events (docs/events.md).
//!
//! - `new` builds an event and links it to its cause.
//! - `reader` reads the attributes and data of an event, in any format.
//! - `select` reads through a filter.
//! - `find` searches the indexes of partitions.
//! - `trace` follows the links from one event.
//! - `typed` converts between events and an enum of the application.

mod find;
pub(crate) mod json;
mod new;
mod reader;
mod select;
mod sql_copy;
mod trace;
mod typed;

use std::ops::Range;

use quipu_batch::Header;
use quipu_proto::v1::data_client::DataClient;
use quipu_proto::v1::events_client::EventsClient;
use quipu_proto::{MESSAGE_BYTES_MAX, v1};

use crate::connections::Connection;
use crate::error::ReadError;
use crate::record::ConsumedRecord;

pub use find::{Events, FindOptions, Found, Sought};
pub use new::{Cause, NewEvent};
pub use reader::EventReader;
pub(crate) use reader::Parts;
pub use select::LeftOut;
pub(crate) use select::LeftOutListener;
#[doc(hidden)]
pub use sql_copy::SqlCopy;
pub use trace::Trace;
pub use typed::{ShapeError, TypedEvent, Upcast};

fn events_client(connection: Connection) -> EventsClient<crate::connections::Channel> {
    EventsClient::new(connection.channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn data_client(connection: Connection) -> DataClient<crate::connections::Channel> {
    DataClient::new(connection.channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Converts the events of a response, and checks that they are in order and within `offsets`.
pub(crate) fn records_of(
    topic: &str,
    partition: u32,
    offsets: Range<u64>,
    events: Vec<v1::Event>,
) -> Result<Vec<ConsumedRecord>, ReadError> {
    let bounds = events.iter().flat_map(|event| [event.offset, event.offset.saturating_add(1)]);
    if ![offsets.start].into_iter().chain(bounds).chain([offsets.end]).is_sorted() {
        let reason = "its events are not in order".to_owned();
        return Err(ReadError::Corrupt { offset: offsets.start, reason });
    }
    let header = |v1::EventHeader { name, value }| Header { name, value };
    let records = events.into_iter().map(|event| ConsumedRecord {
        topic: topic.to_owned(),
        partition,
        offset: event.offset,
        timestamp_ms: event.timestamp_ms,
        key: event.key,
        value: event.value,
        headers: event.headers.into_iter().map(header).collect(),
        leader_epoch: event.leader_epoch,
    });
    Ok(records.collect())
}
