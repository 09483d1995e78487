//! `pg_catalog` and `information_schema`, from which tools learn the tables and their columns.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{
    ArrayRef, AsArray, BooleanArray, Int32Array, RecordBatch, StringArray,
};
use datafusion::arrow::datatypes::{DataType, Int32Type};
use datafusion::catalog::{CatalogProvider, CatalogProviderList, MemTable, MemoryCatalogProvider};
use datafusion::catalog::{MemoryCatalogProviderList, MemorySchemaProvider, SchemaProvider};
use datafusion::datasource::TableProvider;
use datafusion::logical_expr::ScalarUDF;
use datafusion::sql::sqlparser::ast::{Query, Statement};
use datafusion_pg_catalog::pg_catalog::PgCatalogSchemaProvider;
use datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;

use super::DATABASE;
use super::oids::{BUILT_IN, Oids};
use crate::error::Result;
use crate::functions::function;
use crate::server::ServerSession;
use crate::session::Session;
use crate::{dialect, rows};

/// By name, with its schema.
static VIEWS: LazyLock<BTreeMap<String, Box<Query>>> = LazyLock::new(|| {
    let statements = dialect::parse(include_str!("system.sql")).expect("a test parses it");
    let each = statements.into_iter().filter_map(|statement| match statement {
        Statement::CreateView(view) => Some((view.name.to_string(), view.query)),
        _ => None,
    });
    each.collect()
});

/// The tables that are the same for each user and statement.
pub struct SystemTables(
    PgCatalogSchemaProvider<Arc<dyn CatalogProviderList>, EmptyContextProvider>,
);

impl SystemTables {
    pub fn new() -> Result<Self> {
        let databases: Arc<dyn CatalogProviderList> = Arc::new(MemoryCatalogProviderList::new());
        databases.register_catalog(DATABASE.into(), Arc::new(MemoryCatalogProvider::new()));
        Ok(Self(PgCatalogSchemaProvider::try_new(
            databases,
            BUILT_IN.clone(),
            EmptyContextProvider,
        )?))
    }

    pub async fn get(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        Ok(self.0.table(name).await?)
    }
}

pub fn view(schema: &str, name: &str) -> Option<&'static Query> {
    VIEWS.get(&format!("{schema}.{name}")).map(|query| &**query)
}

/// Adds the two schemas to `database`, with the facts about `tables` that [`view`]s read.
/// Returns the functions that look tables and sessions up.
pub async fn describe(
    tables: &dyn SchemaProvider,
    Session { settings, cursors, of_server, .. }: &Session,
    database: &MemoryCatalogProvider,
) -> Result<Vec<ScalarUDF>> {
    let oids = Oids::of_tables(tables.table_names());
    let (mut relations, mut columns) = (Vec::new(), Vec::new());
    for (name, oid) in oids.iter() {
        let Some(table) = tables.table(name).await? else { continue };
        let (first, schema) = (columns.len(), table.schema());
        columns.extend((1..).zip(schema.fields()).map(|(at, field)| (oid, at, field.clone())));
        let count = columns[first..].last().map_or(0, |it| it.1);
        relations.push((oid, name, count, table.get_table_definition().map(str::to_owned)));
    }
    let schema = MemorySchemaProvider::new();
    let add = |name: &str, columns: Vec<(&str, ArrayRef)>| -> Result<_> {
        let batch = RecordBatch::try_from_iter(columns)?;
        let table = MemTable::try_new(batch.schema(), vec![vec![batch]])?;
        Ok(schema.register_table(name.into(), Arc::new(table))?)
    };
    add(
        "_relations",
        vec![
            ("oid", numbers(relations.iter().map(|it| it.0))),
            ("name", texts(relations.iter().map(|it| Some(it.1)))),
            ("columns", numbers(relations.iter().map(|it| it.2))),
            ("query", texts(relations.iter().map(|it| it.3.as_deref()))),
        ],
    )?;
    let (names, values) =
        (settings.all().map(|it| Some(it.0)), settings.all().map(|it| Some(it.1)));
    add("_settings", vec![("name", texts(names)), ("setting", texts(values))])?;
    add("_cursors", vec![("name", texts(cursors.iter().map(|name| Some(&**name))))])?;
    let activities = Vec::from_iter(of_server.iter().flat_map(ServerSession::activities));
    let states = activities.iter().map(|it| Some(if it.is_active { "active" } else { "idle" }));
    add(
        "_activity",
        vec![
            ("pid", numbers(activities.iter().map(|it| it.pid))),
            ("state", texts(states)),
            ("query", texts(activities.iter().map(|it| Some(&*it.query)))),
        ],
    )?;
    let fields = || columns.iter().map(|it| &it.2);
    add(
        "_columns",
        vec![
            ("relation", numbers(columns.iter().map(|it| it.0))),
            ("position", numbers(columns.iter().map(|it| it.1))),
            ("name", texts(fields().map(|it| Some(dialect::column_name(it.name()))))),
            ("type", numbers(fields().map(|it| rows::pg_type(it).oid().cast_signed()))),
            ("is_nullable", Arc::new(BooleanArray::from_iter(fields().map(|it| it.is_nullable())))),
        ],
    )?;
    database.register_schema("pg_catalog", Arc::new(schema))?;
    database.register_schema("information_schema", Arc::new(MemorySchemaProvider::new()))?;
    let queries = BTreeMap::from_iter(relations.into_iter().filter_map(|it| Some((it.0, it.3?))));
    let view_query = function("view_query", &[DataType::Int32], DataType::Utf8, move |arrays| {
        let oids = arrays[0].as_primitive::<Int32Type>();
        Ok(StringArray::from_iter(oids.iter().map(|oid| queries.get(&oid?))))
    });
    let signals = of_server.iter().flat_map(ServerSession::signal_functions);
    Ok(oids.functions().chain([view_query]).chain(signals).collect())
}

fn numbers(values: impl Iterator<Item = i32>) -> ArrayRef {
    Arc::new(Int32Array::from_iter_values(values))
}

fn texts<'a>(values: impl Iterator<Item = Option<&'a str>>) -> ArrayRef {
    Arc::new(StringArray::from_iter(values))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_views_parse() {
        assert!(super::view("information_schema", "referential_constraints").is_some());
    }
}
