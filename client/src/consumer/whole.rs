//! Follows whole topics: partitions that are added to them are assigned automatically.

use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::{Consumer, Found};
use crate::client::Shared;
use crate::discovery::PARTITIONS_KNOWN_FOR;
use crate::record::TopicPartition;

/// A topic of which all partitions are read.
#[derive(Debug)]
pub(crate) struct WholeTopic {
    topic: String,
    /// The first partition that has not been assigned yet.
    next: u32,
    /// The task that periodically refreshes the topic's metadata.
    watch: AbortHandle,
}

impl Drop for WholeTopic {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

impl Consumer {
    /// Also reads all partitions of the topic above the highest assigned one, from their first
    /// record. That includes partitions added later, which are noticed within a minute. The next
    /// [`Consumer::assign`] or [`Consumer::unassign`] ends this.
    pub fn follow_topic(&mut self, topic: &str) {
        self.whole.retain(|whole| whole.topic != topic);
        let assigned = self.assigned.iter().filter(|it| it.place.topic == topic);
        let next = assigned.map(|it| it.place.partition + 1).max().unwrap_or(0);
        let (shared, news) = (Arc::clone(&self.client.shared), Arc::clone(&self.news));
        let watch = tokio::spawn(watch(shared, topic.to_owned(), news)).abort_handle();
        self.whole.push(WholeTopic { topic: topic.to_owned(), next, watch });
    }

    /// Starts reading the partitions that were discovered since the last call.
    pub(super) fn take_new_partitions(&mut self) {
        let mut found = Vec::new();
        for whole in &mut self.whole {
            let routing = self.client.shared.routing();
            let count = routing.partition_count(&whole.topic).unwrap_or(0);
            let topic_id = routing.topic_id(&whole.topic);
            found.extend((whole.next..count).map(|partition| Found {
                place: TopicPartition { topic: whole.topic.clone(), partition },
                offset: 0,
                topic_id: topic_id.clone(),
            }));
            whole.next = whole.next.max(count);
        }
        // The application may have assigned one of them explicitly in the meantime.
        found.retain(|it| self.index(&it.place.topic, it.place.partition).is_err());
        if !found.is_empty() {
            self.add_found(found);
        }
    }
}

/// Refreshes the topic's metadata periodically, until the task is aborted.
async fn watch(shared: Arc<Shared>, topic: String, news: Arc<Notify>) {
    loop {
        // A failure is retried in the next round.
        let _ = shared.refresh_topic(&topic, Instant::now(), shared.deadline()).await;
        news.notify_one();
        sleep(PARTITIONS_KNOWN_FOR).await;
    }
}
