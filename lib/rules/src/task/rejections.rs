//! Erases the rejected events and outputs whose commit has overtaken the erasure of their key.
//!
//! An erasure reaches only the copies that exist by then. So a task notes what each rejection is
//! made of, and asks for erasures AFTER the commit.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quipu_client::{Client, Original, ProduceRecord};

use crate::engine::originals::COPY_OF;
use crate::erased::{Erased, key_of_copies};
use crate::error::RunError;
use crate::rule::Rule;

/// What an output is made of.
pub(super) enum Source {
    /// An event, once for each key by which it can be erased.
    Event(Vec<Original>),
    /// The state of a timer, which had followed the erasures up to this id.
    State { erasure_id: u64 },
}

/// The rejections of one commit.
#[derive(Default)]
pub(super) struct Rejections {
    /// By the topic of their copies.
    events: BTreeMap<String, Vec<Original>>,
    /// The topic of the copy and its original as `TOPIC/KEY`, by the state's erasure id.
    states: BTreeMap<u64, BTreeSet<(String, Bytes)>>,
}

impl Rejections {
    pub(super) fn add(&mut self, copy: &ProduceRecord, source: Option<Source>) {
        match source {
            Some(Source::Event(originals)) => {
                self.events.entry(copy.topic.clone()).or_default().extend(originals);
            }
            Some(Source::State { erasure_id }) => {
                let headers = copy.headers.iter().filter(|header| header.name == COPY_OF);
                for original in headers.filter_map(|header| header.value.clone()) {
                    self.states
                        .entry(erasure_id)
                        .or_default()
                        .insert((copy.topic.clone(), original));
                }
            }
            None => {}
        }
    }

    /// Call it AFTER the commit. Returns whether it could check and erase all of them.
    pub(super) async fn erase_late(self, client: &Client, rule: &Rule) -> bool {
        let mut is_done = true;
        for (topic, events) in self.events {
            is_done &= client.erase_late_copies(&topic, events).await.is_ok();
        }
        for (erasure_id, copies) in self.states {
            is_done &= erase_of_states(client, rule, erasure_id, copies).await.unwrap_or(false);
        }
        is_done
    }
}

/// Returns `false` if the cluster has forgotten the key of an erasure after `erasure_id`.
async fn erase_of_states(
    client: &Client,
    rule: &Rule,
    erasure_id: u64,
    copies: BTreeSet<(String, Bytes)>,
) -> Result<bool, RunError> {
    let inputs = Vec::from_iter(rule.from.iter().map(String::as_str));
    let erased = Erased::after(client, &inputs, erasure_id).await?.unwrap_or_default();
    for (topic, original) in copies {
        if erased.has_original(&original) {
            Box::pin(client.admin().erase(&topic, key_of_copies(&original), false)).await?;
        }
    }
    Ok(!erased.is_incomplete)
}
