-- The system tables that describe topics, views and settings. Those that begin with `_` have the
-- facts. The others are those of `datafusion-pg-catalog`.

CREATE VIEW pg_catalog.pg_namespace AS
SELECT oid::int AS oid, nspname, 10::int AS nspowner, NULL::text AS nspacl
FROM (VALUES (11, 'pg_catalog'), (2200, 'public'), (13000, 'information_schema')) n (oid, nspname);

-- With no pages, DuckDB does not split a scan by `ctid`.
CREATE VIEW pg_catalog.pg_class AS
SELECT oid, name AS relname, 2200::int AS relnamespace, 0::int AS reltype, 0::int AS reloftype,
  10::int AS relowner, 0::int AS relam, oid AS relfilenode, 0::int AS reltablespace,
  0::int AS relpages, -1::float8 AS reltuples, 0::int AS relallvisible, 0::int AS reltoastrelid,
  false AS relhasindex, false AS relisshared, 'p' AS relpersistence,
  CASE WHEN query IS NULL THEN 'r' ELSE 'v' END AS relkind, columns::smallint AS relnatts,
  0::smallint AS relchecks, false AS relhasrules, false AS relhastriggers, false AS relhassubclass,
  false AS relrowsecurity, false AS relforcerowsecurity, true AS relispopulated,
  'd' AS relreplident, false AS relispartition, 0::int AS relrewrite, 0::int AS relfrozenxid,
  0::int AS relminmxid, NULL::text AS relacl, NULL::text[] AS reloptions, NULL::text AS relpartbound
FROM pg_catalog._relations;

CREATE VIEW pg_catalog.pg_attribute AS
SELECT relation AS attrelid, c.name AS attname, t.oid AS atttypid, -1::int AS attstattarget,
  typlen AS attlen, position::smallint AS attnum, (typcategory = 'A')::int AS attndims,
  -1::int AS attcacheoff, -1::int AS atttypmod, typbyval AS attbyval, typalign AS attalign,
  typstorage AS attstorage, '' AS attcompression, NOT is_nullable AS attnotnull, false AS atthasdef,
  false AS atthasmissing, '' AS attidentity, '' AS attgenerated, false AS attisdropped,
  true AS attislocal, 0::int AS attinhcount, 0::int AS attcollation, NULL::text AS attacl,
  NULL::text AS attoptions, NULL::text AS attfdwoptions, NULL::text AS attmissingval
FROM pg_catalog._columns c JOIN pg_catalog.pg_type t ON t.oid = c.type;

CREATE VIEW pg_catalog.pg_tables AS
SELECT 'public' AS schemaname, name AS tablename, 'postgres' AS tableowner,
  NULL::text AS tablespace, false AS hasindexes, false AS hasrules, false AS hastriggers,
  false AS rowsecurity
FROM pg_catalog._relations WHERE query IS NULL;

CREATE VIEW pg_catalog.pg_views AS
SELECT 'public' AS schemaname, name AS viewname, 'postgres' AS viewowner, query AS definition
FROM pg_catalog._relations WHERE query IS NOT NULL;

CREATE VIEW pg_catalog.pg_indexes AS
SELECT '' AS schemaname, '' AS tablename, '' AS indexname, '' AS tablespace, '' AS indexdef
WHERE false;

CREATE VIEW pg_catalog.pg_settings AS
SELECT name, setting, NULL::text AS unit, NULL::text AS category, NULL::text AS short_desc,
  NULL::text AS extra_desc, 'user' AS context, 'string' AS vartype, 'session' AS source,
  NULL::text AS min_val, NULL::text AS max_val, NULL::text AS enumvals, NULL::text AS boot_val,
  NULL::text AS reset_val, NULL::text AS sourcefile, NULL::int AS sourceline,
  false AS pending_restart
FROM pg_catalog._settings;

CREATE VIEW pg_catalog.pg_cursors AS SELECT name FROM pg_catalog._cursors;

CREATE VIEW pg_catalog.pg_stat_activity AS
SELECT 'quipu' AS datname, pid, current_user AS usename, state, query FROM pg_catalog._activity;

CREATE VIEW information_schema.schemata AS
SELECT 'quipu' AS catalog_name, 'public' AS schema_name, 'postgres' AS schema_owner;

CREATE VIEW information_schema.tables AS
SELECT 'quipu' AS table_catalog, 'public' AS table_schema, name AS table_name,
  CASE WHEN query IS NULL THEN 'BASE TABLE' ELSE 'VIEW' END AS table_type,
  'NO' AS is_insertable_into, 'NO' AS is_typed
FROM pg_catalog._relations;

CREATE VIEW information_schema.views AS
SELECT 'quipu' AS table_catalog, 'public' AS table_schema, name AS table_name,
  query AS view_definition, 'NONE' AS check_option, 'NO' AS is_updatable
FROM pg_catalog._relations WHERE query IS NOT NULL;

CREATE VIEW information_schema.columns AS
SELECT 'quipu' AS table_catalog, 'public' AS table_schema, r.name AS table_name,
  c.name AS column_name, position AS ordinal_position,
  CASE WHEN is_nullable THEN 'YES' ELSE 'NO' END AS is_nullable,
  CASE WHEN typcategory = 'A' THEN 'ARRAY' ELSE format_type(t.oid, -1) END AS data_type,
  typname AS udt_name, 'quipu' AS udt_catalog, 'pg_catalog' AS udt_schema,
  NULL::text AS column_default, NULL::int AS character_maximum_length,
  NULL::int AS character_octet_length,
  CASE typname WHEN 'int2' THEN 16 WHEN 'int4' THEN 32 WHEN 'int8' THEN 64
    WHEN 'float4' THEN 24 WHEN 'float8' THEN 53 END::int AS numeric_precision,
  CASE WHEN typname = 'numeric' THEN 10 WHEN typcategory = 'N' THEN 2 END::int
    AS numeric_precision_radix,
  CASE WHEN typname LIKE 'int_' THEN 0 END::int AS numeric_scale,
  CASE WHEN typname = 'date' THEN 0 WHEN typcategory IN ('D', 'T') THEN 6 END::int
    AS datetime_precision,
  NULL::text AS character_set_name, NULL::text AS collation_name, NULL::text AS domain_schema,
  NULL::text AS domain_name, 'NO' AS is_identity, NULL::text AS identity_generation,
  'NEVER' AS is_generated, NULL::text AS generation_expression, 'NO' AS is_updatable
FROM pg_catalog._columns c
  JOIN pg_catalog._relations r ON r.oid = c.relation
  JOIN pg_catalog.pg_type t ON t.oid = c.type
ORDER BY table_name, ordinal_position;

CREATE VIEW information_schema.character_sets AS
SELECT 'UTF8' AS character_set_name, 'UCS' AS character_repertoire, 'UTF8' AS form_of_use;

CREATE VIEW information_schema.table_constraints AS
SELECT '' AS constraint_catalog, '' AS constraint_schema, '' AS constraint_name,
  '' AS table_catalog, '' AS table_schema, '' AS table_name, '' AS constraint_type
WHERE false;

CREATE VIEW information_schema.key_column_usage AS
SELECT '' AS constraint_catalog, '' AS constraint_schema, '' AS constraint_name,
  '' AS table_catalog, '' AS table_schema, '' AS table_name, '' AS column_name,
  0::int AS ordinal_position, 0::int AS position_in_unique_constraint
WHERE false;

CREATE VIEW information_schema.constraint_column_usage AS
SELECT '' AS table_catalog, '' AS table_schema, '' AS table_name, '' AS column_name,
  '' AS constraint_catalog, '' AS constraint_schema, '' AS constraint_name
WHERE false;

CREATE VIEW information_schema.referential_constraints AS
SELECT '' AS constraint_catalog, '' AS constraint_schema, '' AS constraint_name,
  '' AS unique_constraint_catalog, '' AS unique_constraint_schema, '' AS unique_constraint_name,
  '' AS match_option, '' AS update_rule, '' AS delete_rule
WHERE false;
