//! Appends the events of one command, and checks that a topic with `ids=unique` has all of them.
//!
//! Such a topic leaves out each event whose id it knows, and appends the others. That is a success
//! only for a repeat of the whole command.

use std::collections::BTreeSet;

use bytes::Bytes;
use quipu_batch::names;

use super::{Aggregate, Done, Repository, RepositoryError};
use crate::{AppendError, AppendOptions, AppendRecord, FetchOptions, KeyVersion, ReadError};

impl<A: Aggregate> Repository<A> {
    /// Appends records of the expected key.
    pub(super) async fn append_command(
        &self,
        partition: u32,
        records: Vec<AppendRecord>,
        expected: KeyVersion,
    ) -> Done<(), A> {
        let (event_count, key) = (records.len(), expected.key.clone());
        let only = |appended_count| RepositoryError::DuplicateIds { appended_count, event_count };
        if has_an_id_twice(&records) {
            let shared = &self.client.shared;
            let metadata = shared.topic_metadata(&self.topic, shared.deadline()).await;
            if metadata.map_err(AppendError::from)?.ids_unique {
                return Err(only(0));
            }
        }
        let options = AppendOptions { expect_versions: vec![expected], ..AppendOptions::default() };
        let response = self.client.append_raw(&self.topic, partition, records, options).await?;
        if response.repeats.is_empty() {
            return Ok(());
        }
        let appended_count = event_count.saturating_sub(response.repeats.len());
        let first_copies = BTreeSet::from_iter(response.offsets);
        let is_repeat = appended_count == 0
            && first_copies.len() == event_count
            && Box::pin(self.are_of_key(partition, first_copies, &key)).await?;
        if is_repeat { Ok(()) } else { Err(only(appended_count)) }
    }

    /// Whether the partition has a record of the key at each of these offsets.
    async fn are_of_key(
        &self,
        partition: u32,
        mut offsets: BTreeSet<u64>,
        key: &Bytes,
    ) -> Result<bool, ReadError> {
        while let Some(&first) = offsets.first() {
            let fetch = self.client.fetch(&self.topic, partition, first, FetchOptions::default());
            let records = match fetch.await {
                Err(ReadError::OffsetOutOfRange { .. }) => return Ok(false),
                fetched => fetched?.records,
            };
            for record in records.iter().filter(|record| record.key.as_ref() == Some(key)) {
                offsets.remove(&record.offset);
            }
            if offsets.contains(&first) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Sees only ids in headers. The node's response shows the others, after the append.
fn has_an_id_twice(records: &[AppendRecord]) -> bool {
    let mut seen = BTreeSet::new();
    records.iter().any(|record| {
        let header = |name: &str| record.headers.iter().rfind(|it| it.name == name)?.value.clone();
        header(names::ID).is_some_and(|id| !seen.insert((header(names::SOURCE), id)))
    })
}
