//! The topic of a benchmark: a named one, which is kept, or a temporary one.

use std::time::Duration;

use anyhow::{Context as _, bail};
use quipu_client::{AdminError, Client, NewTopic, Topic};
use tokio::time::Instant;

use super::target::Target;
use crate::args::TopicArgs;

/// Time allowed for all partitions to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(120);

/// Interval between checks for leaders.
const POLL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct BenchTopic {
    pub(super) name: String,
    /// The topic was created for this run, so it is empty.
    pub(super) is_new: bool,
    /// The topic is temporary, because the user named none.
    is_temporary: bool,
}

impl BenchTopic {
    /// Opens the named topic, creating it if needed, or else creates a temporary one.
    pub(super) async fn open(client: &Client, args: &TopicArgs) -> anyhow::Result<BenchTopic> {
        match &args.topic {
            None => BenchTopic::create(client, args.partitions, args.replicas).await,
            Some(name) => {
                let is_new = create(client, name, args.partitions, args.replicas).await?;
                Ok(BenchTopic { name: name.clone(), is_new, is_temporary: false })
            }
        }
    }

    /// Creates a temporary topic with a random name.
    pub(super) async fn create(
        client: &Client,
        partitions: u32,
        replicas: u32,
    ) -> anyhow::Result<BenchTopic> {
        let name = format!("bench-{:08x}", fastrand::u32(..));
        create(client, &name, partitions, replicas).await?;
        Ok(BenchTopic { name, is_new: true, is_temporary: true })
    }

    /// Changes one of the topic's settings.
    pub(super) async fn set(
        &self,
        client: &Client,
        name: &str,
        value: String,
    ) -> anyhow::Result<()> {
        let altered = client.admin().alter_topic(&self.name, [(name.to_owned(), value)]).await;
        altered.map(drop).with_context(|| format!("can't set {name} of the topic {}", self.name))
    }

    /// Waits until each partition has a leader.
    pub(super) async fn wait_for_leaders(&self, client: &Client) -> anyhow::Result<Topic> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let topic = client.admin().describe_topic(&self.name).await?;
            if topic.partitions.iter().all(|partition| partition.leader.is_some()) {
                return Ok(topic);
            }
            if Instant::now() >= deadline {
                let seconds = LEADER_TIMEOUT.as_secs();
                bail!("partitions of {} have no leader after {seconds} s", self.name);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Deletes a temporary topic, unless its whole cluster is about to be deleted.
    pub(super) async fn end(self, client: &Client, target: &Target) -> anyhow::Result<()> {
        if self.is_temporary && !target.is_temporary() {
            let deleted = client.admin().delete_topic(&self.name).await;
            deleted.with_context(|| format!("can't delete the topic {}", self.name))?;
        }
        Ok(())
    }
}

/// Creates a topic. Returns `false` if it already exists.
async fn create(
    client: &Client,
    name: &str,
    partitions: u32,
    replicas: u32,
) -> anyhow::Result<bool> {
    let topic = NewTopic { replication_factor: replicas, ..NewTopic::new(name, partitions) };
    match client.admin().create_topic(topic).await {
        Ok(_) => Ok(true),
        Err(AdminError::TopicExists { .. }) => Ok(false),
        Err(error) => Err(error).context(format!("can't create the topic {name}")),
    }
}
