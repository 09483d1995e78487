//! Reading a partition's records as events: through a filter, or by their ids and links.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use node_core::event_index::Role;
use tokio::time::Instant;

use super::{Fetch, Level, Reservation, Source, counted};
use crate::limits;
use crate::partition::FindQuery;
pub(crate) use crate::partition::{Found, Picked, Selected};
use crate::service::access::Meter;
use crate::service::names::PartitionName;
use crate::service::refusal::Refusal;
use crate::service::{Asked, Door, route};

/// A search in the event index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Find {
    pub(crate) partition: PartitionName,
    /// An event with any of these is wanted.
    pub(crate) terms: Vec<(Role, Bytes)>,
    pub(crate) offset: u64,
    /// Offsets of events that are not wanted.
    pub(crate) except: Vec<u64>,
    /// For an index that is behind; cut to [`limits::FETCH_WAIT_MAX`].
    pub(crate) wait: Duration,
    pub(crate) level: Level,
}

/// Reads once, and returns what `filter` wants.
pub(crate) async fn select(
    door: &Door,
    asked: Asked<Fetch>,
    filter: &str,
    memory: &mut Reservation,
) -> Result<Selected, Refusal> {
    let selected = async {
        let (source, query) = Source::of_fetch(door, asked).await?;
        let filter = door.filters.checked(filter).await?;
        let selected =
            source.partition.select(query, &filter, source.name.number, memory).boxed().await;
        let selected = selected.map_err(|failure| source.refused(&failure))?;
        source.hand_out(door, query.level, selected.picking.bytes)?;
        Ok(selected)
    };
    counted(door, door.unless_stopped(selected).await)
}

/// Finds events by their ids and links.
pub(crate) async fn find(
    door: &Door,
    asked: Asked<Find>,
    memory: &mut Reservation,
) -> Result<Found, Refusal> {
    let found = async {
        door.member()?;
        let Find { partition, mut terms, offset, except, wait, level } = asked?;
        let (count, most) = (terms.len(), limits::FIND_TERMS_MAX);
        if count > most {
            return Err(Refusal::invalid(format!(
                "a search has at most {most} values, not {count}"
            )));
        }
        terms.sort_unstable();
        door.pace(Meter::BytesOut, 0).await?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let source = Source::open(door, partition, deadline).await?;
        source.check_indexed(deadline).await?;
        let wait_until = Instant::now() + wait.min(limits::FETCH_WAIT_MAX);
        let query = FindQuery { terms, offset, except, wait_until, level, deadline };
        let found = source.partition.find(&query, memory).boxed().await;
        let found = found.map_err(|failure| source.refused(&failure))?;
        source.hand_out(door, level, found.picking.bytes)?;
        Ok(found)
    };
    counted(door, door.unless_stopped(found).await)
}

impl Source {
    /// Only the newest metadata can say that a topic has no index.
    async fn check_indexed(&self, deadline: Instant) -> Result<(), Refusal> {
        if self.partition.config().events.indexed {
            return Ok(());
        }
        let (topic, metadata) = (&self.name.topic, route::fresh_metadata(&self.member, deadline));
        match metadata.await?.topics().get(topic).is_some_and(|it| it.config.events.indexed) {
            true => Ok(()),
            false => Err(Refusal::invalid(format!(
                "topic {topic} does not index its events; give it the setting events=indexed"
            ))),
        }
    }
}
