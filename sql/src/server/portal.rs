//! A statement with its parameters, whose rows a client takes in parts: a portal or a cursor.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::execution::SendableRecordBatchStream as Batches;
use datafusion::sql::sqlparser::ast::{FetchDirection, Statement};
use futures::TryStreamExt;
use pgwire::api::results::FieldInfo;

use crate::error::{Result, not_supported};
use crate::topic::{ErasureCheck, Snapshot};

pub type Fields = Arc<Vec<FieldInfo>>;

pub enum Portal {
    Empty,
    Command(Box<Statement>),
    Rows(Fields, Rows),
    /// Takes up to `count` more rows from another portal.
    Fetch {
        fields: Fields,
        cursor: String,
        count: usize,
    },
}

pub struct Rows {
    pub schema: SchemaRef,
    /// Whether it is a cursor that outlives its transaction.
    pub is_held: bool,
    /// Only rows that are taken in parts are checked.
    pub erasures: ErasureCheck,
    /// `None` after the last one.
    batches: Option<Batches>,
    unsent: Option<RecordBatch>,
}

impl Portal {
    pub fn fields(&self) -> Option<Fields> {
        match self {
            Self::Rows(fields, _) | Self::Fetch { fields, .. } => Some(fields.clone()),
            Self::Empty | Self::Command(_) => None,
        }
    }
}

impl Rows {
    pub fn new(batches: Batches, snapshot: Arc<Snapshot>) -> Self {
        let (schema, erasures) = (batches.schema(), ErasureCheck::new(snapshot));
        Self { schema, is_held: false, erasures, batches: Some(batches), unsent: None }
    }

    pub async fn next(&mut self, rows_max: usize) -> Result<Option<RecordBatch>> {
        if let (None, Some(batches)) = (&self.unsent, &mut self.batches) {
            self.unsent = batches.try_next().await?;
        }
        let Some(batch) = self.unsent.take() else {
            self.batches = None;
            return Ok(None);
        };
        let (count, all) = (rows_max.min(batch.num_rows()), batch.num_rows());
        self.unsent = (count < all).then(|| batch.slice(count, all - count));
        Ok(Some(batch.slice(0, count)))
    }
}

/// The rows that a `FETCH` asks for.
pub fn count_of(direction: &FetchDirection) -> Result<usize> {
    let count = match direction {
        FetchDirection::Next | FetchDirection::Forward { limit: None } => Some(1),
        FetchDirection::All | FetchDirection::ForwardAll => Some(usize::MAX),
        FetchDirection::Count { limit } | FetchDirection::Forward { limit: Some(limit) } => {
            limit.to_string().parse().ok().filter(|count| *count > 0)
        }
        _ => None,
    };
    count.ok_or_else(|| not_supported(format!("FETCH {direction}")))
}
