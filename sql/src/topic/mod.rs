//! Topics as tables.
//!
//! - `pushdown` turns conditions into what the nodes can use, and `reader` reads by that.
//! - `columns` makes rows of events, and `state` rows of their keys' states.
//! - `copy` keeps older rows as Parquet, with the columns that `fields` gives the fields of `data`.
//! - `scan` is their operator in a plan, and `erasures` ends the cursors that have read them.

mod columns;
mod copy;
mod erasures;
mod fields;
mod pushdown;
mod reader;
mod scan;
mod state;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{Result as PlanResult, project_schema};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quipu_client::event::Mapping;
use quipu_client::{Client, Position};
use tokio::sync::OnceCell;

pub use self::columns::OPTIONAL;
pub use self::copy::{Copier, CopyAccess};
pub use self::erasures::ErasureCheck;
pub use self::fields::push_into_scans;
use self::pushdown::Pushdown;
use self::scan::{Rows, Scan};
pub use self::state::StateFunction;
use crate::error::{Result, SqlState};
use crate::limits;

/// The cluster as one statement sees it. All scans of a topic in it have the same ends.
#[derive(Debug)]
pub struct Snapshot {
    pub client: Client,
    pub warning: Arc<Warning>,
    pub time_zone: Arc<str>,
    pub pushes_down: bool,
    pub copy: Option<CopyAccess>,
    pub topics: Topics,
    /// Those of the transaction, if its statements must all have the same ends.
    pub earlier: Option<Arc<Topics>>,
}

pub type Topics = Mutex<BTreeMap<String, Arc<Topic>>>;

#[derive(Debug)]
pub struct Topic {
    description: quipu_client::Topic,
    /// By partition. They are looked up BEFORE the statement reads any event.
    offsets: OnceCell<Vec<Range<u64>>>,
}

/// A statement's first warning.
#[derive(Debug, Default)]
pub struct Warning(Mutex<Option<String>>);

#[derive(Debug, Clone)]
pub struct TopicTable {
    pub snapshot: Arc<Snapshot>,
    pub name: String,
    /// Whether it has the [optional](OPTIONAL) columns.
    pub is_whole: bool,
    /// Further columns, for the fields of `data` that an optimized plan uses.
    pub fields: Vec<Field>,
}

impl Snapshot {
    pub async fn topic(&self, name: &str) -> Result<Arc<Topic>> {
        if let Some(topic) = self.topics.lock().get(name) {
            return Ok(topic.clone());
        }
        let description = self.client.admin().describe_topic(name).await?;
        let id = description.topic_id.clone();
        let mut topic = Arc::new(Topic { description, offsets: OnceCell::new() });
        if let Some(earlier) = &self.earlier {
            topic = earlier.lock().entry(name.into()).or_insert(topic).clone();
        }
        if topic.description.topic_id != id {
            return Err(SqlState::CONFLICT.error(format!("the topic {name} was created again")));
        }
        Ok(self.topics.lock().entry(name.into()).or_insert(topic).clone())
    }

    fn scanned_topics(&self) -> Vec<String> {
        let topics = self.topics.lock();
        topics.iter().filter(|(_, it)| it.offsets.initialized()).map(|it| it.0.clone()).collect()
    }
}

impl Topic {
    fn indexes(&self, what: &str) -> bool {
        self.description.configs.get(what).is_some_and(|mode| mode == "indexed")
    }

    async fn offsets(&self, client: &Client) -> Result<&Vec<Range<u64>>> {
        let numbers = (0..).take(self.description.partitions.len());
        let each = stream::iter(numbers).map(|number| async move {
            let found =
                client.list_offsets(&self.description.name, number, Position::Latest).await?;
            Ok(found.log_start_offset..found.high_watermark)
        });
        self.offsets.get_or_try_init(|| each.buffered(limits::LOOKUPS_MAX).try_collect()).await
    }
}

/// The paths by which the attributes of a topic's events are found.
fn mapping_of(topic: &quipu_client::Topic) -> Arc<Mapping> {
    Arc::new(Mapping::of_settings(|name| topic.configs.get(name).map(String::as_str)))
}

impl Warning {
    pub fn note(&self, topic: &str, partition: u32, offset: u64, why: impl std::fmt::Display) {
        self.set(|| format!("the event at offset {offset} of {topic}/{partition}: {why}"));
    }

    pub fn set(&self, text: impl FnOnce() -> String) {
        self.0.lock().get_or_insert_with(text);
    }

    pub fn take(&self) -> Option<String> {
        self.0.lock().take()
    }
}

#[async_trait]
impl TableProvider for TopicTable {
    fn schema(&self) -> SchemaRef {
        let schema = if self.is_whole { columns::whole_schema } else { columns::schema };
        let own = schema(&self.snapshot.time_zone);
        let own = own.fields().iter().map(|field| Field::clone(field));
        Arc::new(Schema::new(Vec::from_iter(own.chain(self.fields.iter().cloned()))))
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    /// DataFusion checks each condition again, so the nodes may return more than what matches.
    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> PlanResult<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    async fn scan(
        &self,
        session: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _limit: Option<usize>,
    ) -> PlanResult<Arc<dyn ExecutionPlan>> {
        let schema = project_schema(&self.schema(), projection)?;
        Ok(Scan::plan(session, &self.snapshot, &self.name, filters, Rows::Events, schema).await?)
    }
}
