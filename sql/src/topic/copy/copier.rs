//! Extends the copy of the topics that queries read, and merges its small files.

use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quipu_client::event::Encoded;
use quipu_client::{Client, FetchOptions, RecordView, SqlCopy};
use tokio::time::{Instant, sleep};

use super::files::{self, File};
use super::folder::{Folder, Source};
use super::format::{Page, Writer, Written};
use super::{Copier, CopyAccess};
use crate::limits;
use crate::topic::columns;

struct PartitionCopier<'a> {
    copier: &'a Copier,
    client: &'a Client,
    source: &'a Source,
    partition: u32,
}

impl CopyAccess {
    /// Keeps the topic's copy current for a while.
    pub(super) fn follow(&self, topic: &str) {
        if self.copier.followed.lock().insert(topic.into(), true).is_some() {
            return;
        }
        let (access, topic) = (self.clone(), topic.to_owned());
        self.copier.writes.spawn(async move {
            if let Err(error) = access.copy_rounds(&topic).await {
                tracing::warn!(
                    topic,
                    error = format!("{error:#}"),
                    "can't write the columnar copy"
                );
                sleep(limits::COPY_RETRY_AFTER).await;
            }
            access.copier.followed.lock().remove(&topic);
        });
    }

    async fn copy_rounds(&self, topic: &str) -> Result<()> {
        let (copier, began) = (&*self.copier, Instant::now());
        let client = &copier.cluster.connect(self.login.clone()).await?;
        let mut seen: Vec<Option<SqlCopy>> = Vec::new();
        while began.elapsed() < limits::COPY_FOLLOWS_FOR {
            // A query may have missed a file.
            if copier.followed.lock().insert(topic.into(), false) == Some(true) {
                seen.clear();
            }
            let description = client.admin().describe_topic(topic).await?;
            let (source, mut failure) = (&Source::of(&description), Ok(()));
            seen.resize(description.partitions.len(), None);
            for (partition, seen) in (0..).zip(&mut seen) {
                let copied =
                    PartitionCopier { copier, client, source, partition }.round(seen).await;
                failure = failure.and(copied.with_context(|| format!("partition {partition}")));
            }
            failure?;
            let partitions = seen.len().try_into().unwrap_or(u32::MAX);
            sleep(limits::COPY_INTERVAL.max(limits::COPY_INTERVAL_EACH * partitions)).await;
        }
        Ok(())
    }
}

impl PartitionCopier<'_> {
    /// Does nothing unless the partition has changed enough since it was `seen`.
    async fn round(&self, seen: &mut Option<SqlCopy>) -> Result<()> {
        let Self { copier, client, source, partition } = *self;
        let Some(copy) = source.describe(client, partition).await? else { return Ok(()) };
        let state = |it: &SqlCopy| (it.folder.clone(), it.stable_offset / copier.length_min);
        let (mut start, end) = (copy.log_start_offset, copy.stable_offset);
        if seen.replace(copy.clone()).as_ref().map(state) == Some(state(&copy))
            || end - start < copier.length_min
        {
            return Ok(());
        }
        let mut folder = Folder::list(copier, client, (source, partition), copy).await?;
        let others = std::mem::take(&mut folder.others);
        folder.delete(others).await?;
        while let Some((gap, first)) =
            files::next_file(&files::parts(&folder.files, start..end), copier.length_min)
        {
            let _writing = copier.writing.lock().await;
            folder.check_shared().await?;
            match self.make_file(first..gap.end, folder.rules).await? {
                Some((file, bytes)) if file.offsets.end > gap.start => {
                    if !self.put(&folder, &file, bytes).await? {
                        *seen = None;
                        return Ok(());
                    }
                    folder.files.push(file);
                }
                // Only markers and removed records are there, or values that can't be decoded.
                None => start = gap.end,
                // The files to be merged have filled this one.
                Some(_) => start = gap.start,
            }
        }
        let used = files::parts(&folder.files, 0..u64::MAX);
        let is_unused = |file: &&File| used.iter().all(|(_, it)| it.as_ref() != Some(*file));
        folder.delete(Vec::from_iter(folder.files.iter().filter(is_unused).map(File::name))).await
    }

    /// Returns false if the folder has become invalid. The nodes may have emptied it already, so a
    /// file that comes later is deleted here, or else at their next collection.
    async fn put(&self, folder: &Folder, file: &File, bytes: Bytes) -> Result<bool> {
        let is_valid = || async {
            let now = self.source.describe(self.client, self.partition).await?;
            anyhow::Ok(now.is_some_and(|now| folder.is_named_in(&now)))
        };
        if !is_valid().await? {
            return Ok(false);
        }
        folder.put(file, bytes).await?;
        let is_valid = is_valid().await;
        if !matches!(is_valid, Ok(true)) {
            folder.delete([file.name()]).await?;
        }
        is_valid
    }

    /// Reads `offsets` from the log until the file is full. `None` if they have no records.
    async fn make_file(&self, offsets: Range<u64>, rules: u32) -> Result<Option<(File, Bytes)>> {
        let (mut writer, mut next, mut last) = (None::<Writer>, offsets.start, 0);
        let is_full = |writer: &Writer| writer.size_bytes() >= limits::COPY_FILE_BYTES;
        while next < offsets.end && !writer.as_ref().is_some_and(is_full) {
            let at = (self.source.topic.as_str(), self.partition);
            let fetched = self.client.fetch_batches(at, next, FetchOptions::default()).await?;
            ensure!(fetched.next_offset > next, "the log ends at {next}");
            let (records, end) =
                (fetched.records(offsets.end)?, offsets.end.min(fetched.next_offset));
            if let Some(record) = records.last() {
                let offset = record.offset;
                let start = if writer.is_some() { next } else { offsets.start };
                let Some(page) = self.page(records, start..end).await? else { break };
                last = offset;
                match &mut writer {
                    Some(writer) => writer.push(page)?,
                    None => writer.insert(Writer::new(&page.rows)?).push(page)?,
                }
            }
            next = end;
        }
        let Some(writer) = writer else { return Ok(None) };
        let Written { bytes, timestamps_ms, footer, footer_checksum } = writer.finish()?;
        let appended_ms = self.source.appended_ms(self.client, (self.partition, last)).await?;
        let last = (last, appended_ms.context("a record was removed while it was copied")?);
        let offsets = offsets.start..next;
        Ok(Some((File { offsets, timestamps_ms, last, footer, footer_checksum, rules }, bytes)))
    }

    /// `None` if a value can't be decoded: its row changes when the registry gets its schema.
    async fn page(
        &self,
        records: Vec<RecordView<'_>>,
        offsets: Range<u64>,
    ) -> Result<Option<Page>> {
        let reader = self.client.view_reader(&self.source.topic, &records).await?;
        let reader = reader.with_mapping(self.source.mapping.clone());
        let mut rows = columns::Builder::new(&columns::schema(&Arc::from("UTC")), &records, &[]);
        let (mut earliest, mut latest, mut warning) = (i64::MAX, i64::MIN, None);
        for record in records {
            earliest = earliest.min(record.timestamp_ms);
            latest = latest.max(record.timestamp_ms);
            let event = reader.event_of_view(self.partition, record);
            rows.push(&event);
            let (Some(why), offset) = (event.error(), event.record.offset) else { continue };
            if event.record.value.and_then(Encoded::of).is_some() {
                return Ok(None);
            }
            warning.get_or_insert_with(|| (offset, why.to_string()));
        }
        Ok(Some(Page { rows: rows.finish()?, offsets, timestamps_ms: earliest..=latest, warning }))
    }
}
