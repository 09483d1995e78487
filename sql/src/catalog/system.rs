//! `pg_catalog` and `information_schema`, from which tools learn the tables and their columns.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::DataType;
use datafusion::catalog::{CatalogProvider, CatalogProviderList, MemTable, MemoryCatalogProvider};
use datafusion::catalog::{MemoryCatalogProviderList, MemorySchemaProvider, SchemaProvider};
use datafusion_pg_catalog::pg_catalog::context::EmptyContextProvider;
use datafusion_pg_catalog::pg_catalog::{PgCatalogSchemaProvider, PgCatalogStaticTables};

use super::{DATABASE, SCHEMA};
use crate::error::Result;
use crate::rows;

/// Those of one session, in which a table keeps its OID.
pub struct SystemTables {
    described: Arc<dyn CatalogProviderList>,
    pg_catalog: Arc<dyn SchemaProvider>,
}

impl SystemTables {
    pub fn new(fixed: Arc<PgCatalogStaticTables>) -> Result<Self> {
        let described: Arc<dyn CatalogProviderList> = Arc::new(MemoryCatalogProviderList::new());
        let pg_catalog =
            PgCatalogSchemaProvider::try_new(described.clone(), fixed, EmptyContextProvider)?;
        Ok(Self { described, pg_catalog: Arc::new(pg_catalog) })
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
        database.register_schema("pg_catalog", self.pg_catalog.clone())?;
        database
            .register_schema("information_schema", Arc::new(information_schema(&*tables).await?))?;
        Ok(())
    }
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
        let batch = RecordBatch::try_from_iter(arrays)?;
        schema.register_table(
            table.into(),
            Arc::new(MemTable::try_new(batch.schema(), vec![vec![batch]])?),
        )?;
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
