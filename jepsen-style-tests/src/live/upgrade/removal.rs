//! Checks erasure and compaction of records that the old release has stored.

use std::time::Duration;

use anyhow::{bail, ensure};
use node_core::features::FeatureLevel;
use quipu_client::{AppendRecord, Client, Code, ErrorCode, FetchOptions, NewTopic};

use super::Operator;
use super::keys::{level, retried};
use crate::live::NODES;

const TOPIC: &str = "upgrade-removal";
const ERASED: &str = "zq7-erased-key";
const POLL: Duration = Duration::from_millis(200);
const POLLS_MAX: usize = 300;

pub(super) struct OldRecords<'a> {
    client: &'a Client,
    /// Whether the old release has accepted `cleanup.policy=compact` without compacting.
    has_policy: bool,
    old_can_erase: bool,
}

impl<'a> OldRecords<'a> {
    /// Stores two keys in turns, in small entries and then in large ones.
    pub(super) async fn append(client: &'a Client) -> anyhow::Result<Self> {
        let level = level(client).await?;
        let old_can_erase = level >= u32::from(FeatureLevel::BLOCKS.0);
        let has_policy = level >= u32::from(FeatureLevel::KAFKA.0) && !old_can_erase;
        let mut topic = NewTopic { replication_factor: 3, ..NewTopic::new(TOPIC, 1) };
        topic.configs.extend(has_policy.then(|| ("cleanup.policy".into(), "compact".into())));
        client.admin().create_topic(topic).await?;
        for (key, bytes) in [("kept", 1), (ERASED, 1), ("kept", 20_000), (ERASED, 20_000)] {
            let record =
                AppendRecord { key: Some(key.into()), ..AppendRecord::new(vec![7; bytes]) };
            client.append(TOPIC, 0, vec![record], retried(client).await?).await?;
        }
        Ok(Self { client, has_policy, old_can_erase })
    }

    pub(super) async fn check_before_finalizing(&self) -> anyhow::Result<()> {
        if self.old_can_erase {
            return Ok(());
        }
        match self.client.admin().erase(TOPIC, ERASED, true).await {
            Err(error) if error.code() == Code::Server(ErrorCode::NotSupported) => Ok(()),
            other => bail!("an erasure before its level: {other:?}"),
        }
    }

    pub(super) async fn erase_and_compact(&self, operator: &Operator<'_>) -> anyhow::Result<()> {
        let files = async || {
            let mut grep = tokio::process::Command::new("grep");
            let found = grep.args(["-rlF", ERASED]).arg(&operator.dir).output().await?;
            anyhow::Ok(String::from_utf8(found.stdout)?)
        };
        ensure!(!files().await?.is_empty(), "no file has the key before its erasure");
        operator.quipu(&["erase", TOPIC, "--key", ERASED, "--now", "--yes"]).await?;
        let left = files().await?;
        ensure!(left.is_empty(), "an erased key is in {left}");
        // The erasure's pass has not compacted by the old policy.
        self.wait_for_offsets(&[0, 2]).await?;
        let findings = self.client.admin().cluster_health().await?.findings;
        let is_listed = findings.iter().any(|finding| finding.trouble == "not_compacted");
        ensure!(is_listed == self.has_policy, "health has {findings:?}");

        let set = ["topic", "set", TOPIC, "cleanup.policy=compact", "max.compaction.lag.ms=1"];
        operator.quipu(&set).await?;
        self.wait_for_offsets(&[2]).await
    }

    async fn wait_for_offsets(&self, expected: &[u64]) -> anyhow::Result<()> {
        let mut found = Vec::new();
        for _ in 0..POLLS_MAX {
            found.clear();
            for node in 1..=NODES {
                let options = FetchOptions { node: Some(node), ..FetchOptions::default() };
                let records = self.client.fetch(TOPIC, 0, 0, options).await?.records;
                found.push(Vec::from_iter(records.iter().map(|record| record.offset)));
            }
            if found.iter().all(|offsets| offsets == expected) {
                return Ok(());
            }
            tokio::time::sleep(POLL).await;
        }
        bail!("the nodes have the offsets {found:?} of {TOPIC}, instead of {expected:?}")
    }
}
