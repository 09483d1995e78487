//! Handles the sender's events: append responses, closed streams, new producer ids and refreshed
//! topic metadata.

use std::sync::Arc;

use quipu_batch::ProducerIdentity;
use quipu_proto::v1::{self, append_stream_response};
use tokio::time::Instant;

use super::{Event, Partition, Sender};
use crate::error::{CallError, ErrorCode};
use crate::producer::queue::Attempt;
use crate::producer::stream::{InFlight, StreamEvent, StreamUpdate};
use crate::routing::Lookup;

impl Sender {
    pub(super) fn on_event(&mut self, event: Event) {
        let now = Instant::now();
        match event {
            Event::Stream(StreamEvent { address, number, what }) => {
                // Ignore events of a stream that was replaced: its end has been handled already.
                if self.streams.get(&address).is_some_and(|stream| stream.number == number) {
                    match what {
                        StreamUpdate::Response(response) => {
                            self.on_response(&address, response, now)
                        }
                        StreamUpdate::Ended(why) => self.on_stream_end(&address, &why, now),
                    }
                }
            }
            Event::Identity(response) => self.on_identity(response, now),
            Event::Topic(topic, response) => self.on_topic_refreshed(&topic, response.err(), now),
        }
    }

    fn on_response(&mut self, address: &str, response: v1::AppendStreamResponse, now: Instant) {
        let Some(stream) = self.streams.get_mut(address) else { return };
        let Some(in_flight) = stream.answered(response.request_id, now) else {
            tracing::warn!(address, request = response.request_id, "answer to no request of ours");
            return;
        };
        for lane in std::mem::take(&mut stream.blocked_lanes) {
            self.timers.mark(lane);
        }
        let InFlight { lane, batch, .. } = in_flight;
        self.timers.mark(lane);
        let queue = &mut self.partitions[lane].queue;
        let error = match response.result {
            Some(append_stream_response::Result::Appended(appended)) => {
                self.client.shared.learn_window(appended.window_bytes);
                let settled = queue.on_appended(batch, appended);
                self.settle(lane, settled);
                return;
            }
            Some(append_stream_response::Result::Error(error)) => CallError::of_node(error),
            None => CallError::bad_response(address, "neither an append nor an error"),
        };
        self.learn_from(lane, address, &error, now);
        let attempt = Attempt { batch, request: response.request_id };
        if error.is(ErrorCode::BatchTooLarge) && self.split(lane, attempt, &error) {
            return;
        }
        let queue = &mut self.partitions[lane].queue;
        let error = error.retry_if_unknown_topic();
        let ended = queue.on_failed(attempt, error, now, &mut self.rng);
        self.settle(lane, ended);
    }

    fn learn_from(&self, lane: usize, address: &str, error: &CallError, now: Instant) {
        let Partition { topic, partition, .. } = &self.partitions[lane];
        let mut routing = self.client.shared.routing();
        if error.is_about_leadership() || error.is(ErrorCode::Stopping) {
            routing.on_refused((topic, *partition), address, error.leader_address(), now);
        } else if error.is_about_existence() {
            routing.forget_topic(topic);
        } else if let Some(bytes_max) = error.batch_bytes_max() {
            routing.limit_batches(topic, bytes_max);
        }
    }

    fn on_stream_end(&mut self, address: &str, why: &CallError, now: Instant) {
        let Some(mut stream) = self.streams.remove(address) else { return };
        tracing::debug!(address, %why, unanswered = stream.unanswered.len(), "stream ended");
        for lane in std::mem::take(&mut stream.blocked_lanes) {
            self.timers.mark(lane);
        }
        for (request, in_flight) in std::mem::take(&mut stream.unanswered) {
            let InFlight { lane, batch, .. } = in_flight;
            self.timers.mark(lane);
            let queue = &mut self.partitions[lane].queue;
            let ended =
                queue.on_failed(Attempt { batch, request }, why.clone(), now, &mut self.rng);
            self.settle(lane, ended);
        }
    }

    fn on_identity(&mut self, response: Result<ProducerIdentity, CallError>, now: Instant) {
        self.is_fetching_identity = false;
        let error = match response {
            Ok(identity) => {
                self.identity = Some(identity);
                None
            }
            Err(error) => Some(error),
        };
        for lane in 0..self.partitions.len() {
            if self.partitions[lane].queue.needs_producer_id() {
                match &error {
                    Some(error) => self.block(lane, error, now),
                    None => self.timers.mark(lane),
                }
            }
        }
    }

    fn on_topic_refreshed(&mut self, topic: &Arc<str>, error: Option<CallError>, now: Instant) {
        self.refreshing_topics.remove(topic);
        self.close_streams_to_former_leaders(topic);
        let unknown = CallError {
            retriable: true,
            ..CallError::rejected_locally(
                ErrorCode::LeaderUnknown,
                "the partition has no leader known".to_owned(),
            )
        };
        let error = error.unwrap_or(unknown);
        for lane in 0..self.partitions.len() {
            let Partition { topic: of, partition, queue } = &self.partitions[lane];
            if of != topic || !queue.can_send(now) {
                continue;
            }
            let lookup = self.client.shared.routing().leader(topic, *partition);
            match lookup {
                Lookup::Leader(_) | Lookup::NoSuchPartition(_) => self.timers.mark(lane),
                Lookup::LeaderUnknown | Lookup::TopicUnknown => self.block(lane, &error, now),
            }
        }
    }
}
