//! Follows whole topics: partitions that are added to them are assigned automatically.

use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::{Consumer, StartOffset};
use crate::client::Shared;
use crate::discovery::PARTITIONS_KNOWN_FOR;
use crate::record::TopicPartition;

/// A topic of which all partitions are read.
#[derive(Debug)]
pub(crate) struct FollowedTopic {
    topic: String,
    /// The first partition that has not been assigned yet.
    next: u32,
    /// The task that periodically refreshes the topic's metadata.
    watch: AbortHandle,
}

impl Drop for FollowedTopic {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

impl Consumer {
    /// Also reads all partitions of the topic above the highest assigned one, from their first
    /// record. That includes partitions added later, which are noticed within a minute. The next
    /// [`Consumer::assign`] or [`Consumer::unassign`] ends this.
    pub fn follow_topic(&mut self, topic: &str) {
        self.followed.retain(|followed| followed.topic != topic);
        let assigned =
            self.assigned.iter().filter(|assigned| assigned.topic_partition.topic == topic);
        let next =
            assigned.map(|assigned| assigned.topic_partition.partition + 1).max().unwrap_or(0);
        let shared = Arc::clone(&self.client.shared);
        let ready = Arc::clone(&self.ready);
        let watch = tokio::spawn(watch(shared, topic.to_owned(), ready)).abort_handle();
        self.followed.push(FollowedTopic { topic: topic.to_owned(), next, watch });
    }

    /// Starts reading the partitions that were discovered since the last call.
    pub(super) fn take_new_partitions(&mut self) {
        let mut found = Vec::new();
        for followed in &mut self.followed {
            let routing = self.client.shared.routing();
            let count = routing.partition_count(&followed.topic).unwrap_or(0);
            let topic_id = routing.topic_id(&followed.topic);
            found.extend((followed.next..count).map(|partition| StartOffset {
                topic_partition: TopicPartition { topic: followed.topic.clone(), partition },
                offset: 0,
                topic_id: topic_id.clone(),
            }));
            followed.next = followed.next.max(count);
        }
        // The application may have assigned one of them explicitly in the meantime.
        found.retain(|start| {
            self.index(&start.topic_partition.topic, start.topic_partition.partition).is_err()
        });
        if !found.is_empty() {
            self.add_resolved(found);
        }
    }
}

/// Refreshes the topic's metadata periodically, until the task is aborted.
async fn watch(shared: Arc<Shared>, topic: String, ready: Arc<Notify>) {
    loop {
        // A failure is retried in the next round.
        let _ = shared.refresh_topic(&topic, Instant::now(), shared.deadline()).await;
        ready.notify_one();
        sleep(PARTITIONS_KNOWN_FOR).await;
    }
}
