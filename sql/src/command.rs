//! `quipu-sql query`: runs statements on the user's own machine, and prints or exports their rows.

use std::fs::Permissions;
use std::io::{BufWriter, Write, stdout};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use datafusion::arrow::array::{ArrayRef, RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, FieldRef, Schema};
use datafusion::arrow::util::pretty::pretty_format_batches;
use datafusion::execution::SendableRecordBatchStream as Batches;
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::basic::Compression;
use datafusion::parquet::file::properties::WriterProperties;
use futures::TryStreamExt;
use serde_json::Value;

use crate::error::SqlError;
use crate::export::{Export, Format};
use crate::json::JSON;
use crate::session::{Outcome, Session};
use crate::topic::Warning;
use crate::{dialect, rows};

/// A longer result is printed as several tables, so that it is never in memory as a whole.
const TABLE_ROWS: usize = 10_000;
const ROW_GROUP_BYTES: usize = 64 << 20;

pub async fn run(mut session: Session, sql: &str, as_json: bool) -> Result<()> {
    for statement in dialect::parse(sql)? {
        let timeout = session.timeout();
        let work = async {
            match session.run(statement).await? {
                Outcome::Rows(batches, _) if as_json => print_json(batches).await?,
                Outcome::Rows(batches, _) => print_tables(batches).await?,
                Outcome::Export(export, batches) => {
                    eprintln!("# COPY {}", copy(&export, batches, &session.warning).await?)
                }
                Outcome::Done(tag) => eprintln!("# {tag}"),
            }
            anyhow::Ok(())
        };
        tokio::select! {
            done = work => done?,
            error = timeout => return Err(error.into()),
        }
        session.warning.take().inspect(|warning| eprintln!("# warning: {warning}"));
    }
    Ok(())
}

async fn next(batches: &mut Batches) -> Result<Option<RecordBatch>, SqlError> {
    Ok(batches.try_next().await?)
}

async fn print_tables(mut batches: Batches) -> Result<()> {
    let mut rows = Vec::new();
    while let Some(batch) = next(&mut batches).await? {
        if rows.len() >= TABLE_ROWS {
            print_table(&batches.schema(), &std::mem::take(&mut rows))?;
        }
        rows.extend(rows::texts(&batch)?);
    }
    print_table(&batches.schema(), &rows)
}

fn print_table(schema: &Schema, rows: &[Vec<Option<String>>]) -> Result<()> {
    // An event must not send commands to the terminal.
    let printable =
        |text: &String| text.replace(|it: char| it.is_control() && it != '\n', "\u{fffd}");
    let columns = schema.fields().iter().enumerate().map(|(index, field)| {
        let texts =
            StringArray::from_iter(rows.iter().map(|row| row[index].as_ref().map(printable)));
        (printable(field.name()), Arc::new(texts) as ArrayRef)
    });
    Ok(writeln!(stdout(), "{}", pretty_format_batches(&[RecordBatch::try_from_iter(columns)?])?)?)
}

async fn print_json(mut batches: Batches) -> Result<()> {
    let (schema, mut out) = (batches.schema(), BufWriter::new(stdout()));
    while let Some(batch) = next(&mut batches).await? {
        for row in rows::texts(&batch)? {
            let members = schema.fields().iter().zip(row).map(|(field, text)| {
                let value = text.map_or("null".into(), |text| json_of(field.data_type(), text));
                format!("{}:{value}", Value::from(field.name().as_str()))
            });
            writeln!(out, "{{{}}}", Vec::from_iter(members).join(","))?;
        }
    }
    Ok(out.flush()?)
}

fn json_of(data_type: &DataType, text: String) -> String {
    let is_json = || serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok();
    match data_type {
        DataType::Boolean => (text == "t").to_string(),
        _ if (data_type.is_numeric() || *data_type == JSON) && is_json() => {
            text.replace(['\n', '\r'], " ")
        }
        _ => Value::from(text).to_string(),
    }
}

/// Returns the number of rows. A file is replaced only when all are written.
async fn copy(export: &Export, batches: Batches, warning: &Warning) -> Result<usize> {
    let Some(path) = &export.file else { return write(export, batches, warning, stdout()).await };
    let failed = || format!("can't write {}", path.display());
    let path = path.canonicalize().unwrap_or(path.clone());
    let old = path.metadata().ok();
    anyhow::ensure!(
        old.as_ref().is_none_or(|it| it.is_file()),
        "{}: it is no regular file",
        failed()
    );
    let permissions = old.map_or(Permissions::from_mode(0o666), |old| old.permissions());
    let folder = path.parent().unwrap_or(Path::new("."));
    let file = tempfile::Builder::new()
        .permissions(permissions)
        .tempfile_in(folder)
        .with_context(failed)?;
    let count = write(export, batches, warning, file.as_file()).await?;
    file.as_file().sync_all().with_context(failed)?;
    file.persist(&path).with_context(failed)?;
    Ok(count)
}

async fn write(
    export: &Export,
    mut batches: Batches,
    warning: &Warning,
    mut out: impl Write + Send,
) -> Result<usize> {
    let mut count = 0;
    if export.format == Format::Parquet {
        let schema = batches.schema();
        let is_interval = |it: &&FieldRef| matches!(it.data_type(), DataType::Interval(_));
        if let Some(name) = schema.fields().iter().find(is_interval).map(|it| it.name()) {
            anyhow::bail!("intervals in Parquet are not supported; use extract(epoch FROM {name})");
        }
        let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
        let mut writer = ArrowWriter::try_new(&mut out, schema, Some(properties))?;
        while let Some(batch) = next(&mut batches).await? {
            count += batch.num_rows();
            writer.write(&batch)?;
            if writer.memory_size() > ROW_GROUP_BYTES {
                writer.flush()?;
            }
        }
        writer.close()?;
    } else {
        out.write_all(&export.header(&batches.schema()))?;
        while let Some(batch) = next(&mut batches).await? {
            count += batch.num_rows();
            out.write_all(&export.rows(&batch, warning)?.concat())?;
        }
        out.write_all(export.trailer())?;
    }
    out.flush()?;
    Ok(count)
}
