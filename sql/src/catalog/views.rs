//! The stored views: a compacted topic with a view's name as the key and its query as the value.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_client::{AdminError, AppendError, AppendOptions, AppendRecord, Client};
use quipu_client::{FetchOptions, NewTopic, Position};

use crate::error::{Result, SqlState};
use crate::limits;

pub const TOPIC: &str = "_sql_views";

#[derive(Default)]
pub struct Views {
    pub queries: BTreeMap<String, String>,
    /// `None` if the topic does not exist.
    end_offset: Option<u64>,
}

impl Views {
    pub async fn load(client: &Client) -> Result<Self> {
        match client.admin().describe_topic(TOPIC).await {
            Err(AdminError::UnknownTopic { .. }) => return Ok(Self::default()),
            described => described?,
        };
        let first = client.list_offsets(TOPIC, 0, Position::Earliest).await?;
        let (mut offsets, mut queries) = (first.offset..first.high_watermark, BTreeMap::new());
        let options =
            FetchOptions { min_bytes: 1, max_wait: Duration::from_secs(1), ..<_>::default() };
        while !offsets.is_empty() {
            let page = client.fetch(TOPIC, 0, offsets.start, options.clone()).await?;
            for record in page.records {
                let name = String::from_utf8_lossy(&record.key.unwrap_or_default()).into_owned();
                match record.value {
                    Some(query) => {
                        queries.insert(name, String::from_utf8_lossy(&query).into_owned())
                    }
                    None => queries.remove(&name),
                };
            }
            // A compaction may replace a view's old record by one after the first end.
            offsets = page.next_offset..page.high_watermark;
        }
        Ok(Self { queries, end_offset: Some(offsets.end) })
    }

    /// Stores these views as they are in `queries` now, unless any was changed since the load.
    pub async fn store(&self, client: &Client, names: &[String]) -> Result<()> {
        let mut queries = names.iter().filter_map(|name| self.queries.get(name));
        if queries
            .any(|it| it.len() > limits::VIEW_BYTES_MAX || self.queries.len() > limits::VIEWS_MAX)
        {
            let (count, bytes) = (limits::VIEWS_MAX, limits::VIEW_BYTES_MAX);
            return Err(SqlState::LIMIT_EXCEEDED
                .error(format!("the limit is {count} views of {bytes} bytes")));
        }
        if self.end_offset.is_none() {
            let configs = [("cleanup.policy".into(), "compact".into())].into();
            match client.admin().create_topic(NewTopic { configs, ..NewTopic::new(TOPIC, 1) }).await
            {
                Ok(_) | Err(AdminError::TopicExists { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let records = Vec::from_iter(names.iter().map(|name| AppendRecord {
            key: Some(name.clone().into()),
            value: self.queries.get(name).cloned().map(Into::into),
            ..<_>::default()
        }));
        let options =
            AppendOptions { expect_end_offset: self.end_offset.or(Some(0)), ..<_>::default() };
        match client.append(TOPIC, 0, records, options).await {
            Err(AppendError::EndOffsetConflict { .. }) => {
                Err(SqlState::CONFLICT.error("another statement has changed a view; try again"))
            }
            appended => Ok(appended.map(drop)?),
        }
    }
}
