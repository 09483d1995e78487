//! Reads a scan's part of one partition from the copy, and from the log whatever the copy lacks or
//! fails to give.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::array::{AsArray, RecordBatch};
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::{Field, Int64Type, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::DFSchema;
use datafusion::common::cast::as_boolean_array;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::utils::conjunction;
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};
use datafusion::physical_plan::metrics::Count;
use futures::future::try_join_all;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::CopyAccess;
use super::files::{self, File, Part};
use super::folder::{Folder, Source};
use super::format::Footer;
use crate::error::Result;
use crate::limits;
use crate::topic::fields::{self, DATA, FieldColumn};
use crate::topic::{OPTIONAL, Pushdown, Scan, Snapshot, Topic, columns};

type Batches = BoxStream<'static, Result<RecordBatch>>;
/// A row group's number, its chunks, and those of its offsets that are wanted.
type Fetched = (usize, anyhow::Result<Vec<(usize, Bytes)>>, Range<u64>);

/// How a scan reads the copy.
pub struct CopyScan {
    access: CopyAccess,
    source: Source,
    /// The scan's columns, and then those that only `filter` needs.
    schema: SchemaRef,
    /// The conditions that the nodes check for the log. They keep the same rows from casts here.
    filter: Option<Arc<dyn PhysicalExpr>>,
    /// The rows that were read from files.
    row_count: Count,
}

#[derive(Clone)]
struct PartitionScan {
    scan: Arc<Scan>,
    copy: Arc<CopyScan>,
    partition: u32,
    /// When the nodes last said that the folder is valid.
    checked: Arc<Mutex<Instant>>,
}

struct OpenFile {
    folder: Arc<Folder>,
    file: File,
    footer: Footer,
}

impl CopyScan {
    /// `None` if the copy can't serve the scan, or an index serves it better.
    pub fn plan(
        session: &dyn Session,
        (snapshot, topic): (&Snapshot, &Topic),
        (pushdown, schema): (&Pushdown, &Schema),
        row_count: impl FnOnce() -> Count,
    ) -> Option<Arc<Self>> {
        let access = snapshot.copy.clone().filter(|_| pushdown.index.is_none())?;
        let filter = conjunction(pushdown.filtered.iter().cloned());
        let filter = filter.map(|it| fields::with_columns(it, DATA)).transpose().ok()?;
        let table = columns::schema(&snapshot.time_zone);
        let mut all = Vec::from_iter(schema.fields().iter().map(|field| Field::clone(field)));
        for name in fields::used_columns(filter.as_slice()) {
            if schema.index_of(&name).is_err() {
                all.push(table.field_with_name(&name).ok().cloned().or(fields::field(&name))?);
            }
        }
        if all.iter().any(|field| OPTIONAL.contains(&field.name().as_str())) {
            return None;
        }
        let schema = Arc::new(Schema::new(all));
        let (input, context) =
            (DFSchema::try_from(schema.clone()).ok()?, PhysicalPlanningContext::default());
        let planned = |it| create_physical_expr(&it, &input, session.execution_props(), &context);
        let filter = filter.map(planned).transpose().ok()?;
        let source = Source::of(&topic.description);
        Some(Arc::new(Self { access, source, schema, filter, row_count: row_count() }))
    }

    pub fn read(self: Arc<Self>, scan: Arc<Scan>, partition: u32, offsets: Range<u64>) -> Batches {
        let checked = Arc::new(Mutex::new(Instant::now()));
        let own = PartitionScan { scan, copy: self, partition, checked };
        let parts = async move {
            let folder =
                own.folder(&offsets).await.inspect_err(|it| own.log(it)).unwrap_or_default();
            let Some(folder) = folder.map(Arc::new) else { return own.of_log(offsets) };
            // The log has the warning for what retention has deleted since the statement began.
            let start = folder.copy.log_start_offset.clamp(offsets.start, offsets.end);
            let deleted = (offsets.start..start, None);
            let parts =
                [deleted].into_iter().chain(files::parts(&folder.files, start..offsets.end));
            let parts = stream::iter(parts);
            parts.flat_map(move |part| own.clone().of_part(folder.clone(), part)).boxed()
        };
        stream::once(parts).flatten().boxed()
    }
}

impl PartitionScan {
    async fn folder(&self, offsets: &Range<u64>) -> anyhow::Result<Option<Folder>> {
        let (CopyScan { access, source, .. }, client) = (&*self.copy, &self.scan.snapshot.client);
        if offsets.end.saturating_sub(offsets.start) < access.copier.length_min {
            return Ok(None);
        }
        let Some(copy) = source.describe(client, self.partition).await? else { return Ok(None) };
        access.follow(&source.topic);
        Folder::list(&access.copier, client, (source, self.partition), copy).await.map(Some)
    }

    fn of_log(&self, offsets: Range<u64>) -> Batches {
        self.scan.clone().events(self.partition, offsets)
    }

    fn of_part(self, folder: Arc<Folder>, (offsets, file): Part) -> Batches {
        let Some(file) = file else { return self.of_log(offsets) };
        if !files::overlap(&file.timestamps_ms, &self.scan.pushdown.timestamps_ms) {
            return stream::empty().boxed();
        }
        let groups = async move {
            let bytes = folder.read(&file, file.footer.clone()).await;
            match bytes.and_then(|bytes| Footer::decode(&bytes, file.footer_checksum)) {
                Ok(footer) => self.of_file(Arc::new(OpenFile { folder, file, footer }), &offsets),
                Err(error) => self.instead((folder, file), offsets, &error),
            }
        };
        stream::once(groups).flatten().boxed()
    }

    fn of_file(self, open: Arc<OpenFile>, offsets: &Range<u64>) -> Batches {
        let groups = open.footer.groups.iter().enumerate().filter_map(|(index, group)| {
            let own = offsets.start.max(group.offsets.start)..offsets.end.min(group.offsets.end);
            let is_wanted = files::overlap(&group.timestamps_ms, &self.scan.pushdown.timestamps_ms);
            (is_wanted && !own.is_empty()).then_some((index, own))
        });
        let (groups, copy, fetched) = (Vec::from_iter(groups), self.copy.clone(), open.clone());
        let names = copy.schema.fields().iter().map(|field| field.name().as_str());
        let bytes: u64 = open.footer.chunks(0, names).iter().map(|(_, it)| it.end - it.start).sum();
        let ahead = (limits::COPY_BYTES_AHEAD / bytes.max(1)).clamp(1, 8) as usize;
        let fetches = stream::iter(groups).map(move |(group, offsets)| {
            let (copy, open) = (copy.clone(), fetched.clone());
            async move { (group, open.fetch(group, &copy.schema, &offsets).await, offsets) }
        });
        let each = move |fetched| self.clone().of_group(open.clone(), fetched);
        fetches.buffered(ahead).then(each).flatten().boxed()
    }

    async fn of_group(self, open: Arc<OpenFile>, (group, chunks, offsets): Fetched) -> Batches {
        if !self.is_still_valid(&open.folder, offsets.start).await {
            return self.of_log(offsets);
        }
        let timestamps_ms = &self.scan.pushdown.timestamps_ms;
        match chunks.and_then(|chunks| open.footer.rows(group, chunks, timestamps_ms)) {
            Ok(rows) => match self.matching(&open, (group, &offsets), &rows) {
                Ok(rows) => stream::iter(rows).map(Ok).boxed(),
                // The nodes' filter may keep that row from the cast that has failed.
                Err(_) => self.of_log(offsets),
            },
            Err(error) => self.instead((open.folder.clone(), open.file.clone()), offsets, &error),
        }
    }

    /// A long statement or a cursor must obey later erasures, trims and permissions too.
    async fn is_still_valid(&self, folder: &Folder, offset: u64) -> bool {
        let now = Instant::now();
        if now < *self.checked.lock() + limits::ROWS_VALID_FOR {
            return true;
        }
        let described = self.copy.source.describe(&self.scan.snapshot.client, self.partition).await;
        let is_valid = matches!(described, Ok(Some(copy))
            if folder.is_named_in(&copy) && copy.log_start_offset <= offset);
        if is_valid {
            *self.checked.lock() = now;
        }
        is_valid
    }

    /// The rows of a group that have these offsets and pass the filter, with the scan's columns.
    fn matching(
        &self,
        open: &OpenFile,
        (group, offsets): (usize, &Range<u64>),
        stored: &[RecordBatch],
    ) -> Result<Vec<RecordBatch>> {
        let (CopyScan { schema, filter, row_count, .. }, scan) = (&*self.copy, &self.scan);
        let (own, mut count) = (Vec::from_iter(0..scan.schema.fields().len()), 0);
        let each = stored.iter().map(|stored| {
            let stored = within(stored, offsets);
            count += stored.num_rows();
            let rows = fields::derive(&stored, schema)?;
            let Some(filter) = filter else { return Ok(rows) };
            let passes = filter.evaluate(&rows)?.into_array(rows.num_rows())?;
            Ok(filter_record_batch(&rows.project(&own)?, as_boolean_array(&passes)?)?)
        });
        let rows = each.collect::<Result<_>>()?;
        row_count.add(count);
        let is_of_data = |name: &str| name == DATA || FieldColumn::of(name).is_some();
        if let Some((offset, why)) = &open.footer.groups[group].warning
            && offsets.contains(offset)
            && schema.fields().iter().any(|field| is_of_data(field.name()))
        {
            scan.snapshot.warning.note(&scan.topic, self.partition, *offset, why);
        }
        Ok(rows)
    }

    /// Reads the log in place of a file. A damaged one is deleted, so that it is written again.
    fn instead(
        &self,
        (folder, file): (Arc<Folder>, File),
        offsets: Range<u64>,
        error: &anyhow::Error,
    ) -> Batches {
        self.log(error);
        if Folder::is_damage(error) {
            tracing::warn!(file = file.name(), %error, "a file of the columnar copy is deleted");
            self.copy.access.copier.writes.spawn(async move { folder.delete([file.name()]).await });
        }
        self.of_log(offsets)
    }

    fn log(&self, error: &anyhow::Error) {
        let (topic, partition) = (&self.scan.topic, self.partition);
        tracing::debug!(topic, partition, %error, "a scan reads the log instead of the copy");
    }
}

impl OpenFile {
    async fn fetch(
        &self,
        group: usize,
        schema: &Schema,
        offsets: &Range<u64>,
    ) -> anyhow::Result<Vec<(usize, Bytes)>> {
        let is_cut = self.footer.groups[group].offsets != *offsets;
        let names = schema.fields().iter().map(|field| field.name().as_str());
        let chunks = self.footer.chunks(group, names.chain(is_cut.then_some("offset")));
        let read = |(column, bytes)| async move {
            anyhow::Ok((column, self.folder.read(&self.file, bytes).await?))
        };
        try_join_all(chunks.into_iter().map(read)).await
    }
}

/// Rows without the column `offset` are all within.
fn within(rows: &RecordBatch, offsets: &Range<u64>) -> RecordBatch {
    let Some(column) = rows.column_by_name("offset") else { return rows.clone() };
    let values = column.as_primitive::<Int64Type>().values();
    let [start, end] = [offsets.start, offsets.end]
        .map(|bound| values.partition_point(|offset| offset.cast_unsigned() < bound));
    rows.slice(start, end - start)
}

impl std::fmt::Debug for CopyScan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CopyScan")
    }
}
