//! `pg_catalog` and `information_schema`, from which tools learn the tables and their columns.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int32Array, RecordBatch, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::DataType;
use datafusion::catalog::{CatalogProvider, CatalogProviderList, MemTable, MemoryCatalogProvider};
use datafusion::catalog::{MemoryCatalogProviderList, MemorySchemaProvider, SchemaProvider};
use datafusion::datasource::TableProvider;
use datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;
use datafusion_pg_catalog::pg_catalog::{
    PgCatalogSchemaProvider, PgCatalogStaticTables, PgCatalogTable,
};
use futures::TryStreamExt;

use super::{DATABASE, SCHEMA};
use crate::error::Result;
use crate::rows;

/// Those of one session, in which a table keeps its OID.
pub struct SystemTables {
    described: Arc<dyn CatalogProviderList>,
    pg_catalog: PgCatalogSchemaProvider<Arc<dyn CatalogProviderList>, EmptyContextProvider>,
}

impl SystemTables {
    pub fn new(fixed: Arc<PgCatalogStaticTables>) -> Result<Self> {
        let described: Arc<dyn CatalogProviderList> = Arc::new(MemoryCatalogProviderList::new());
        let pg_catalog =
            PgCatalogSchemaProvider::try_new(described.clone(), fixed, EmptyContextProvider)?;
        Ok(Self { described, pg_catalog })
    }

    /// Adds to `database` the two schemas that describe `tables`.
    pub async fn describe(
        &self,
        tables: Arc<dyn SchemaProvider>,
        database: &MemoryCatalogProvider,
    ) -> Result<()> {
        let described = MemoryCatalogProvider::new();
        described.register_schema(SCHEMA, tables.clone())?;
        // The real one would refer to itself, and never be freed.
        described.register_schema("pg_catalog", Arc::new(MemorySchemaProvider::new()))?;
        self.described.register_catalog(DATABASE.into(), Arc::new(described));
        database.register_schema("pg_catalog", Arc::new(self.pg_catalog(&*tables).await?))?;
        database
            .register_schema("information_schema", Arc::new(information_schema(&*tables).await?))?;
        Ok(())
    }

    /// The library's tables, with the types that the columns have in results. It knows no JSON.
    async fn pg_catalog(&self, described: &dyn SchemaProvider) -> Result<MemorySchemaProvider> {
        let schema = MemorySchemaProvider::new();
        for name in self.pg_catalog.table_names() {
            let table = match self.pg_catalog.build_table_by_name(&name)? {
                Some(PgCatalogTable::Dynamic(rows)) if name == "pg_attribute" => {
                    let batch = rows.execute(Arc::default()).try_next().await?;
                    let batch =
                        batch.unwrap_or_else(|| RecordBatch::new_empty(rows.schema().clone()));
                    with_types(&batch, described).await?
                }
                Some(table) => table.try_into_table_provider()?,
                None => continue,
            };
            schema.register_table(name, table)?;
        }
        Ok(schema)
    }
}

/// The library lists the columns in the order of the tables' names.
async fn with_types(
    attributes: &RecordBatch,
    described: &dyn SchemaProvider,
) -> Result<Arc<dyn TableProvider>> {
    let mut oids = Vec::new();
    for name in described.table_names() {
        let Some(table) = described.table(&name).await? else { continue };
        oids.extend(table.schema().fields().iter().map(|it| rows::pg_type(it).oid().cast_signed()));
    }
    let mut columns = attributes.columns().to_vec();
    columns[attributes.schema().index_of("atttypid")?] = Arc::new(Int32Array::from(oids));
    table_of(RecordBatch::try_new(attributes.schema(), columns)?)
}

fn table_of(batch: RecordBatch) -> Result<Arc<dyn TableProvider>> {
    Ok(Arc::new(MemTable::try_new(batch.schema(), vec![vec![batch]])?))
}

/// DataFusion's own has Arrow's names for the types.
async fn information_schema(all: &dyn SchemaProvider) -> Result<MemorySchemaProvider> {
    let (mut tables, mut views, mut columns) = (Vec::new(), Vec::new(), Vec::new());
    for name in all.table_names() {
        let Some(table) = all.table(&name).await? else { continue };
        let row = |rest: &[&str]| {
            Vec::from_iter([DATABASE, SCHEMA, &name].iter().chain(rest).map(|it| it.to_string()))
        };
        let query = table.get_table_definition();
        tables.push(row(&[query.map_or("BASE TABLE", |_| "VIEW")]));
        views.extend(query.map(|query| row(&[query])));
        for (position, field) in (1..).zip(table.schema().fields()) {
            let pg_type = rows::pg_type(field);
            let is_nullable = if field.is_nullable() { "YES" } else { "NO" };
            let types = (standard_name(pg_type.name()), pg_type.name());
            columns.push(row(&[
                field.name(),
                &position.to_string(),
                is_nullable,
                types.0,
                types.1,
            ]));
        }
    }
    let schema = MemorySchemaProvider::new();
    let add = |table: &str, names: &str, rows: Vec<Vec<String>>| -> Result<()> {
        let mut arrays = Vec::new();
        for (index, name) in names.split(' ').enumerate() {
            let texts: ArrayRef =
                Arc::new(StringArray::from_iter_values(rows.iter().map(|row| &row[index])));
            arrays.push((
                name,
                if name == "ordinal_position" { cast(&texts, &DataType::Int32)? } else { texts },
            ));
        }
        schema.register_table(table.into(), table_of(RecordBatch::try_from_iter(arrays)?)?)?;
        Ok(())
    };
    let of_table = |rest| format!("table_catalog table_schema table_name {rest}");
    add("schemata", "catalog_name schema_name", vec![vec![DATABASE.into(), SCHEMA.into()]])?;
    add("tables", &of_table("table_type"), tables)?;
    add("views", &of_table("view_definition"), views)?;
    add(
        "columns",
        &of_table("column_name ordinal_position is_nullable data_type udt_name"),
        columns,
    )?;
    Ok(schema)
}

fn standard_name(pg_name: &str) -> &str {
    match pg_name {
        "bool" => "boolean",
        "int2" => "smallint",
        "int4" => "integer",
        "int8" => "bigint",
        "float4" => "real",
        "float8" => "double precision",
        "timestamp" => "timestamp without time zone",
        "timestamptz" => "timestamp with time zone",
        _ if pg_name.starts_with('_') => "ARRAY",
        _ => pg_name,
    }
}
