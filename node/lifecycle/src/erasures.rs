//! The first step of an [erasure](node_core::metadata::Erasure): each partition's leader hides the
//! key from reads. The cleaner then removes its records, and `sweeps` ends the erasure.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use node_core::metadata::{Erasure, MetadataState};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Lifecycle;
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

pub(super) struct Hiding {
    lifecycle: Arc<Lifecycle>,
    changes: watch::Receiver<Arc<MetadataState>>,
}

impl Hiding {
    pub(super) fn new(lifecycle: &Arc<Lifecycle>) -> Self {
        Self { lifecycle: lifecycle.clone(), changes: lifecycle.host.watch_metadata() }
    }
}

impl Job for Hiding {
    fn name(&self) -> &'static str {
        "erasure"
    }

    async fn tick(&mut self) -> Tick {
        let metadata = self.changes.borrow_and_update().clone();
        let mut by_topic: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, Erasure { request, .. }) in metadata.open_erasures() {
            by_topic.entry((&request.topic, request.topic_id)).or_default().push((id, request));
        }
        let mut proposals = Vec::new();
        for ((name, topic_id), erasures) in by_topic {
            let topic = metadata.any_topic(name).filter(|topic| topic.id == topic_id);
            let Some(topic) = topic else { continue };
            for (number, group) in (0..).zip(&topic.partitions) {
                let led =
                    self.lifecycle.host.registry().partition(*group).filter(|open| open.leads());
                let Some(partition) = led else { continue };
                let hidden_id = partition.view().erasure_id();
                let keys: Vec<_> = erasures[erasures.partition_point(|(id, _)| *id <= hidden_id)..]
                    .iter()
                    .filter(|(_, request)| number < request.partitions)
                    .map(|(id, request)| (*id, request.key))
                    .collect();
                if !keys.is_empty() {
                    let salt = topic.salt();
                    proposals.push(async move {
                        let hidden = partition.cleaner().hide(salt, keys);
                        let error = match timeout(limits::CLEANER_INTERVAL, hidden).await {
                            Ok(hidden) => hidden.err()?.to_string(),
                            Err(_) => "no majority has the erasure yet".to_owned(),
                        };
                        // Otherwise the next leader does it.
                        partition.leads().then(|| format!("{name}/{number}: {error}"))
                    });
                }
            }
        }
        // The next tick repeats what has failed, or has not ended.
        let first_error = join_all(proposals).await.into_iter().flatten().next();
        self.lifecycle.host.metrics().erasures_overdue.set(self.lifecycle.overdue_erasures().len());
        first_error.map_or(Ok(()), |error| Err(error.into()))
    }

    fn pause(&self) -> Pause {
        Pause::up_to(limits::CLEANER_INTERVAL)
    }

    async fn wakeup(&mut self) {
        drop(self.changes.changed().await);
    }
}

/// An erasure that hurries has the same deadline as the others.
pub(super) fn due_ms(metadata: &MetadataState, Erasure { request, .. }: &Erasure) -> u64 {
    let within_ms = Some(request.within_ms).filter(|ms| *ms > 0);
    request.requested_ms.saturating_add(within_ms.unwrap_or(metadata.settings().erase_within_ms()))
}
