//! The `Follow` call: a stream that tails a partition.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use quipu_proto::v1;
use tokio::time::Instant;

use super::convert::{self, FollowOptions};
use super::delivery::Message;
use super::with_permit;
use crate::status::IntoGrpc as _;
use node_runtime::limits;
use node_service::RequestContext;
use node_service::error::ApiError;
use node_service::read::{FetchQuery, Isolation, Level, Reservation, Source, counted};

/// The responses of a `Follow` call.
pub(super) type Following = BoxStream<'static, Message<v1::FetchResponse>>;

/// Opens the partition and returns the stream.
pub(super) async fn follow(
    ctx: &Arc<RequestContext>,
    request: &v1::FollowRequest,
) -> Result<Following, ApiError> {
    let begun = async {
        ctx.local_node()?;
        let FollowOptions { partition, offset, bytes_max, level } = convert::follow(request)?;
        let permit = ctx.streams.take()?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let source = Source::open(ctx, partition, deadline).await?;
        let ctx = ctx.clone();
        let follower = Follower { ctx, source, bytes_max, level, offset, last_sent_at: None };
        Ok((follower, permit))
    };
    let (follower, permit) = counted(ctx, begun.await)?;
    // HTTP/2 drives the stream, so the log is read only as fast as the client reads. An error ends
    // the stream.
    let messages = futures::stream::unfold(Some(follower), |follower| async move {
        let mut follower = follower?;
        let mut memory = follower.ctx.read_memory.reservation(limits::READ_WAIT_MAX);
        match follower.next(&mut memory).await {
            Ok(message) => Some((Ok((message, memory)), Some(follower))),
            Err(error) => Some((Err(follower.ctx.redirect(error).into_status()), None)),
        }
    });
    Ok(with_permit(permit, messages))
}

/// The state of one `Follow` call.
struct Follower {
    ctx: Arc<RequestContext>,
    source: Source,
    bytes_max: usize,
    level: Level,
    /// The next offset to send.
    offset: u64,
    /// When the last message was sent; `None` before the first.
    last_sent_at: Option<Instant>,
}

impl Follower {
    /// Returns the next message. The first is sent at once, even if empty, to confirm that the read
    /// level is met. Later ones are sent when there is data, or periodically to detect a dead
    /// client.
    async fn next(&mut self, memory: &mut Reservation) -> Result<v1::FetchResponse, ApiError> {
        let message = self.ctx.clone().unless_stopped(self.read(memory)).await;
        counted(&self.ctx, message)
    }

    async fn read(&mut self, memory: &mut Reservation) -> Result<v1::FetchResponse, ApiError> {
        loop {
            self.ctx.throttle_stream().await;
            let now = Instant::now();
            let (level, wait) = match self.last_sent_at {
                None => (self.level, Duration::ZERO),
                Some(_) => self.later_level(),
            };
            let query = FetchQuery {
                offset: self.offset,
                bytes_max: self.ctx.cap_response_bytes(self.bytes_max),
                bytes_min: 1,
                isolation: Isolation::Native,
                wait_until: now + wait,
                level,
                deadline: now + limits::CALL_WITHIN,
            };
            let fetched = self.source.read(&self.ctx, query, memory).await?;
            let is_due = self.last_sent_at.is_none_or(|at| at.elapsed() >= limits::FETCH_WAIT_MAX);
            if is_due || !fetched.record_set.is_empty() {
                self.offset = fetched.next_offset;
                self.last_sent_at = Some(Instant::now());
                return Ok(convert::fetched(fetched, self.ctx.node_ctx.label.0));
            }
        }
    }

    /// Returns the read level and the wait for each message after the first. A bounded follow waits
    /// briefly, to check often that its staleness bound still holds.
    fn later_level(&self) -> (Level, Duration) {
        match self.level {
            Level::Linearizable | Level::Committed => (Level::Committed, limits::FETCH_WAIT_MAX),
            Level::Bounded(lag) => {
                let often = lag.clamp(limits::FOLLOW_RECHECK_INTERVAL_MIN, limits::FETCH_WAIT_MAX);
                (self.level, often)
            }
        }
    }
}
