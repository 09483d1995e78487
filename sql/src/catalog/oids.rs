//! The numbers by which the system tables refer to tables, types and functions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{AsArray, Int32Array, StringArray};
use datafusion::arrow::datatypes::{DataType, Int32Type};
use datafusion::logical_expr::ScalarUDF;
use datafusion_pg_catalog::pg_catalog::{ArrowTable, PgCatalogStaticTables};

use crate::functions::function;

/// Lower numbers are those of PostgreSQL's own objects.
const FIRST: i32 = 1 << 16;
/// The system tables that tools name to find comments and dependencies.
const OF_SYSTEM: [(&str, i32); 6] = [
    ("pg_type", 1247),
    ("pg_attribute", 1249),
    ("pg_proc", 1255),
    ("pg_class", 1259),
    ("pg_constraint", 2606),
    ("pg_namespace", 2615),
];

pub static BUILT_IN: LazyLock<Arc<PgCatalogStaticTables>> = LazyLock::new(|| {
    Arc::new(PgCatalogStaticTables::try_new().expect("the library's own files are whole"))
});

#[derive(Debug, Clone)]
pub struct Oids(Arc<BTreeMap<String, i32>>);

impl Oids {
    /// A table's OID is a hash of its name, so all sessions and servers agree on it. Of two names
    /// with the same hash, the later one gets the next free number.
    pub fn of_tables(names: Vec<String>) -> Self {
        let mut taken = BTreeSet::new();
        let each = BTreeSet::from_iter(names).into_iter().map(|name| {
            let mut oid = FIRST + (crc32c::crc32c(name.as_bytes()) >> 2).cast_signed();
            while !taken.insert(oid) {
                oid += 1;
            }
            (name, oid)
        });
        Self(Arc::new(each.collect()))
    }

    /// The first two columns of such a table are the OID and the name.
    fn built_in(table: &ArrowTable) -> Self {
        let each = table.data().iter().flat_map(|batch| {
            let oids = batch.column(0).as_primitive::<Int32Type>().values().iter().copied();
            batch.column(1).as_string::<i32>().iter().flatten().map(str::to_owned).zip(oids)
        });
        Self(Arc::new(each.collect()))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, i32)> {
        self.0.iter().map(|(name, oid)| (name.as_str(), *oid))
    }

    /// `to_regclass` and its inverse `regclass_name`, for these tables; the same for the built-in
    /// types and functions.
    pub fn functions(&self) -> impl Iterator<Item = ScalarUDF> + use<> {
        static TYPES: LazyLock<Oids> = LazyLock::new(|| Oids::built_in(&BUILT_IN.pg_type));
        static FUNCTIONS: LazyLock<Oids> = LazyLock::new(|| Oids::built_in(&BUILT_IN.pg_proc));
        let tables = self.iter().chain(OF_SYSTEM).map(|(name, oid)| (name.to_owned(), oid));
        let tables = Self(Arc::new(tables.collect()));
        [
            tables.clone().lookup("to_regclass"),
            TYPES.clone().lookup("to_regtype"),
            FUNCTIONS.clone().lookup("to_regproc"),
            function("regclass_name", &[DataType::Int32], DataType::Utf8, move |arrays| {
                let names = BTreeMap::from_iter(tables.iter().map(|(name, oid)| (oid, name)));
                let oids = arrays[0].as_primitive::<Int32Type>();
                Ok(StringArray::from_iter(oids.iter().map(|oid| names.get(&oid?))))
            }),
        ]
        .into_iter()
    }

    fn lookup(self, name: &str) -> ScalarUDF {
        function(name, &[DataType::Utf8], DataType::Int32, move |arrays| {
            Ok(Int32Array::from_iter(arrays[0].as_string::<i32>().iter().map(|it| self.find(it?))))
        })
    }

    /// `text` is a number, `-` for none, or a name as in SQL.
    fn find(&self, text: &str) -> Option<i32> {
        let schemas = ["public.", "\"public\".", "pg_catalog."];
        let name = schemas.iter().find_map(|schema| text.strip_prefix(schema)).unwrap_or(text);
        match name.strip_prefix('"').and_then(|name| name.strip_suffix('"')) {
            Some(quoted) => self.0.get(&quoted.replace("\"\"", "\"")).copied(),
            None if name == "-" => Some(0),
            None => name.parse().ok().or_else(|| self.0.get(&name.to_ascii_lowercase()).copied()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_keeps_its_oid_when_others_come() {
        let oid = |names: &[&str]| {
            Oids::of_tables(names.iter().map(|&it| it.into()).collect()).find("public.\"b\"")
        };
        assert!(oid(&["b"]) >= Some(FIRST));
        assert_eq!(oid(&["b"]), oid(&["c", "a", "b"]));
    }
}
