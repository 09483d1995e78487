//! SQL, which the node passes to `quipu-sql`.

use axum::http::{HeaderMap, header};
use quipu_secure::Credentials;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::Caller;
use crate::extract::{self, Json};
use crate::problem::Reply;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SqlRequest {
    /// One or more statements, in PostgreSQL's dialect.
    #[schema(example = "SELECT type, count(*) FROM flights GROUP BY type")]
    sql: String,
    /// The values of `$1`, `$2`, …, for one statement. Each gets the type that its place needs.
    /// An array is an array of SQL, and an object is JSON.
    #[serde(default)]
    parameters: Vec<Value>,
    /// The most rows: 1,000 by default, and up to 10,000.
    limit: Option<u32>,
}

/// The result of the last statement that ran.
#[derive(Serialize, ToSchema)]
pub(super) struct SqlAnswer {
    columns: Vec<SqlColumn>,
    /// Each value is text, as psql prints it, or `null`.
    rows: Vec<Vec<Option<String>>>,
    /// Rows were left out, and later statements may not have run.
    more: bool,
    /// Such as `SELECT 3` or `CREATE VIEW`.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    /// Names events that could not be read.
    warnings: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct SqlColumn {
    name: String,
    /// `number`, `boolean`, `time`, `json` or `text`.
    kind: &'static str,
}

/// Run SQL on the server that the cluster's setting `sql.address` names. Closing the connection
/// cancels it.
#[utoipa::path(post, path = "/v1/sql", tag = "events", request_body = SqlRequest,
    responses((status = 200, body = SqlAnswer)))]
pub(super) async fn sql(
    session: Caller,
    headers: HeaderMap,
    Json(body): Json<SqlRequest>,
) -> Reply<Json<SqlAnswer>> {
    let login =
        headers.get(header::AUTHORIZATION).and_then(|it| Credentials::of_header(it.as_bytes()));
    let parameters = Vec::from_iter(body.parameters.iter().map(text));
    let rows_max = extract::limit(body.limit)? as usize;
    let result = session.sql(&body.sql, &parameters, login, rows_max).await?;
    let columns = result.columns.into_iter().map(|(name, oid)| SqlColumn { name, kind: kind(oid) });
    Ok(Json(SqlAnswer {
        columns: columns.collect(),
        rows: result.rows,
        more: result.has_more,
        command: result.command,
        warnings: result.warnings,
    }))
}

/// A parameter in PostgreSQL's text format.
fn text(value: &Value) -> Option<String> {
    let element = |value: &Value| match text(value) {
        Some(text) if value.is_array() => text,
        Some(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
        None => "NULL".to_owned(),
    };
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        Value::Array(all) => {
            Some(format!("{{{}}}", Vec::from_iter(all.iter().map(element)).join(",")))
        }
        other => Some(other.to_string()),
    }
}

/// The OIDs are those of PostgreSQL's table `pg_type`.
fn kind(oid: u32) -> &'static str {
    match oid {
        20 | 21 | 23 | 700 | 701 | 1700 => "number",
        16 => "boolean",
        1082 | 1114 | 1184 => "time",
        114 => "json",
        _ => "text",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::text;

    #[test]
    fn the_texts_of_an_array_stay_one_element_each() {
        let array = json!([1.5, "a\",\\", null, "NULL", [true]]);
        assert_eq!(text(&array).unwrap(), r#"{"1.5","a\",\\",NULL,"NULL",{"true"}}"#);
    }
}
