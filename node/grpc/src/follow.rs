//! Follow: one stream that reads a partition on and on.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use quipu_proto::v1;
use tokio::time::Instant;

use super::convert::{self, FollowWish};
use super::delivery::Message;
use super::kept_with;
use crate::status::IntoGrpc as _;
use node_runtime::limits;
use node_service::RequestContext;
use node_service::error::ApiError;
use node_service::read::{FetchQuery, Level, Reservation, Source, counted};

/// The messages of a follow.
pub(super) type Following = BoxStream<'static, Message<v1::FetchResponse>>;

/// Begins to read on and on.
pub(super) async fn follow(
    ctx: &Arc<RequestContext>,
    request: &v1::FollowRequest,
) -> Result<Following, ApiError> {
    let begun = async {
        ctx.member()?;
        let FollowWish { partition, offset, bytes_max, level } = convert::follow(request)?;
        let room = ctx.streams.take()?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let source = Source::open(ctx, partition, deadline).await?;
        let ctx = ctx.clone();
        let follower = Follower { ctx, source, bytes_max, level, offset, told: None };
        Ok((follower, room))
    };
    let (follower, room) = counted(ctx, begun.await)?;
    // Pulled by HTTP/2: what the client does not take is not read from the log either. An error
    // is the last message.
    let messages = futures::stream::unfold(Some(follower), |follower| async move {
        let mut follower = follower?;
        let mut memory = follower.ctx.read_memory.reservation(limits::READ_WAIT_MAX);
        match follower.next(&mut memory).await {
            Ok(message) => Some((Ok((message, memory)), Some(follower))),
            Err(api_error) => Some((Err(follower.ctx.redirect(api_error).into_status()), None)),
        }
    });
    Ok(kept_with(room, messages))
}

/// One follow.
struct Follower {
    ctx: Arc<RequestContext>,
    source: Source,
    bytes_max: usize,
    level: Level,
    /// The next offset to send.
    offset: u64,
    /// When the last message went; `None` before the first.
    told: Option<Instant>,
}

impl Follower {
    /// The next message. The first comes at once, also where it is empty: it says that the level
    /// is met. Later ones come with data, or now and then, so that a dead client is found out.
    async fn next(&mut self, memory: &mut Reservation) -> Result<v1::FetchResponse, ApiError> {
        let message = self.ctx.clone().unless_stopped(self.read(memory)).await;
        counted(&self.ctx, message)
    }

    async fn read(&mut self, memory: &mut Reservation) -> Result<v1::FetchResponse, ApiError> {
        loop {
            self.ctx.pace_stream().await;
            let now = Instant::now();
            let (level, wait) = match self.told {
                None => (self.level, Duration::ZERO),
                Some(_) => self.later_level(),
            };
            let query = FetchQuery {
                offset: self.offset,
                bytes_max: self.ctx.portion(self.bytes_max),
                bytes_min: 1,
                wait_until: now + wait,
                level,
                deadline: now + limits::CALL_WITHIN,
            };
            let fetched = self.source.read(&self.ctx, query, memory).await?;
            let is_due = self.told.is_none_or(|at| at.elapsed() >= limits::FETCH_WAIT_MAX);
            if is_due || !fetched.record_set.is_empty() {
                self.offset = fetched.next_offset;
                self.told = Some(Instant::now());
                return Ok(convert::fetched(fetched, self.ctx.node_ctx.label.0));
            }
        }
    }

    /// The level of all messages after the first, and how long to wait for one. A bounded follow
    /// looks often whether its bound still holds.
    fn later_level(&self) -> (Level, Duration) {
        match self.level {
            Level::Linearizable | Level::Committed => (Level::Committed, limits::FETCH_WAIT_MAX),
            Level::Bounded(lag) => {
                let often = lag.clamp(limits::FOLLOW_LOOK_MIN, limits::FETCH_WAIT_MAX);
                (self.level, often)
            }
        }
    }
}
