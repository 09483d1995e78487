//! Wakes readers when a partition has new records. All readers of a partition on this node share
//! one long poll, so a waiting reader holds no call on the leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use node_core::ids::GroupId;
use parking_lot::Mutex;
use quipu_client::{FetchOptions, ReadLevel};
use tokio::sync::watch;

use crate::session::{Session, Topic};
use node_runtime::{env, limits};

/// The high watermarks of the partitions that are being polled.
#[derive(Default, Clone)]
pub(crate) struct Watermarks(Arc<Mutex<BTreeMap<GroupId, watch::Sender<u64>>>>);

impl Watermarks {
    /// Returns the high watermark of a partition that has reached `offset`. The channel closes if
    /// the poll fails; the reader's own fetch then reports why.
    pub(crate) fn watch(
        &self,
        session: &Session,
        topic: &Topic,
        partition: u32,
        offset: u64,
    ) -> watch::Receiver<u64> {
        let group = topic.record().partitions[partition as usize];
        let mut all = self.0.lock();
        if let Some(watermark) = all.get(&group) {
            return watermark.subscribe();
        }
        let (watermark, receiver) = watch::channel(offset);
        all.insert(group, watermark.clone());
        let (all, client) = (self.0.clone(), session.node_client().clone());
        let topic = topic.name().to_owned();
        let poll = Box::pin(async move {
            let options = FetchOptions {
                // A deposed leader would answer any weaker read with its old end for ever.
                level: ReadLevel::Linearizable,
                max_bytes: 1,
                min_bytes: 1,
                max_wait: limits::WATERMARK_POLL,
                node: None,
            };
            while !watermark.is_closed() {
                let offset = *watermark.borrow();
                // With a filter, the leader sends one record instead of its whole batch.
                let fetched =
                    client.fetch_where((&topic, partition), offset, "true", options.clone());
                let Ok(fetched) = fetched.await else {
                    tokio::time::sleep(client.config().backoff.max).await;
                    break;
                };
                watermark.send_replace(fetched.high_watermark.max(offset));
            }
            all.lock().remove(&group);
        });
        let stop = session.ctx.node_ctx.stop.clone();
        env::spawn(async move { stop.run_until_cancelled(poll).await.unwrap_or_default() });
        receiver
    }
}
