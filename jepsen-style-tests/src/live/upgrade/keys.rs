//! Checks that versions of keys and unique ids survive each step of an upgrade.

use anyhow::{Context as _, ensure};
use node_core::features::FeatureLevel;
use quipu_batch::Header;
use quipu_client::{
    AppendOptions, AppendRecord, AtomicAppend, Client, Code, ErrorCode, KeyVersion, NewTopic,
    ProduceRecord, ReadKeyOptions,
};

use crate::live::NODES;

const TOPIC: &str = "upgrade-keys";
const KEYS: u64 = 20;

/// A topic with as many of the two features as the old release has.
pub(super) struct KeyedTopic<'a> {
    client: &'a Client,
    has_keys: bool,
    has_ids: bool,
    /// The version of every key.
    version: u64,
}

impl<'a> KeyedTopic<'a> {
    pub(super) async fn create(client: &'a Client) -> anyhow::Result<Self> {
        let level = level(client).await?;
        let has_keys = level >= u32::from(FeatureLevel::KEY_INDEX.0);
        let has_ids = level >= u32::from(FeatureLevel::EVENTS.0);
        let mut topic = NewTopic { replication_factor: 3, ..NewTopic::new(TOPIC, 1) };
        topic.configs.insert("checkpoint.bytes".to_owned(), "4096".to_owned());
        topic.configs.extend(has_keys.then(|| ("keys".to_owned(), "indexed".to_owned())));
        topic.configs.extend(has_ids.then(|| ("ids".to_owned(), "unique".to_owned())));
        if has_keys {
            client.admin().create_topic(topic).await?;
        }
        Ok(Self { client, has_keys, has_ids, version: 0 })
    }

    /// Repeats all earlier events, adds one to each key, and reads each key on every node.
    pub(super) async fn check(&mut self, when: &str) -> anyhow::Result<String> {
        if !self.has_keys {
            return Ok(format!("{when}: the old release has no versions of keys"));
        }
        for key in 0..KEYS {
            self.check_key(&format!("key-{key}")).await.with_context(|| format!("keys {when}"))?;
        }
        self.version += 1;
        let ids = if self.has_ids { ", no repeated id stored" } else { "" };
        Ok(format!("{when}: {KEYS} keys at version {} on every node{ids}", self.version))
    }

    async fn check_key(&self, key: &str) -> anyhow::Result<()> {
        let event = |version: u64| AppendRecord {
            key: Some(key.to_owned().into()),
            headers: vec![Header::new("ce_id", format!("{key}@{version}"))],
            ..AppendRecord::new(version.to_string())
        };
        if self.has_ids && self.version > 0 {
            let repeated = (1..=self.version).map(event).collect();
            self.client.append(TOPIC, 0, repeated, retried(self.client).await?).await?;
        }
        let next = self.version + 1;
        let expect_versions = vec![KeyVersion::new(key.to_owned(), self.version)];
        let options = AppendOptions { expect_versions, ..retried(self.client).await? };
        if !self.append_atomically(key, event(next)).await? {
            self.client.append(TOPIC, 0, vec![event(next)], options).await?;
        }
        for node in 1..=NODES {
            let options = ReadKeyOptions { node: Some(node), ..ReadKeyOptions::default() };
            let read = self.client.read_whole_key(TOPIC, key.to_owned(), options).await?;
            let values = Vec::from_iter(read.records.into_iter().map(|read| read.record.value));
            let expected = Vec::from_iter((1..=next).map(|version| event(version).value));
            ensure!(values == expected, "node {node} has {values:?} for {key}");
            ensure!(read.version == next, "node {node} has version {} of {key}", read.version);
        }
        Ok(())
    }

    /// Returns `false` if the append was refused, as it must be until its level is finalized.
    async fn append_atomically(&self, key: &str, event: AppendRecord) -> anyhow::Result<bool> {
        let level = self.client.admin().describe_features().await?.level;
        let has_level = level >= u32::from(FeatureLevel::TRANSACTIONS.0);
        let record = ProduceRecord::keyed(TOPIC, key.to_owned(), event.value.unwrap_or_default());
        let append = AtomicAppend::new()
            .record(ProduceRecord { headers: event.headers, ..record })
            .expect(TOPIC, key.to_owned(), self.version);
        match self.client.append_atomic(append).await {
            Ok(_) if has_level => Ok(true),
            Err(error) if !has_level && error.code() == Code::Server(ErrorCode::NotSupported) => {
                Ok(false)
            }
            other => anyhow::bail!("an atomic append at level {level}: {other:?}"),
        }
    }
}

pub(super) async fn level(client: &Client) -> anyhow::Result<u32> {
    match client.admin().describe_features().await {
        // Release 0.1 may not know this call.
        Err(error) if error.code() == Code::Server(ErrorCode::NotSupported) => Ok(1),
        features => Ok(features?.level),
    }
}

/// An identity lets the client retry an append while a node restarts.
pub(super) async fn retried(client: &Client) -> anyhow::Result<AppendOptions> {
    Ok(AppendOptions { identity: Some(client.new_producer().await?), ..Default::default() })
}
