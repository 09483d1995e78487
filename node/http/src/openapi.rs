//! Serves the OpenAPI document of the routes, with what all of them share: logins and problems.

use axum::Router;
use axum::http::header;
use axum::routing::get;
use bytes::Bytes;
use serde_json::{Value, json};
use utoipa::PartialSchema as _;
use utoipa::openapi::OpenApi;

use crate::problem::{self, Problem};
use node_runtime::version::VERSION;

pub(crate) fn routes(document: OpenApi) -> Router {
    let mut document = json!(document);
    document["info"] = json!({
        "title": "Quipu",
        "version": VERSION,
        "description": "Any node answers any call. docs/http.md is the manual.",
        "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
    });
    document["security"] = json!([{}, { "password": [] }, { "token": [] }]);
    document["components"]["securitySchemes"] = json!({
        "password": { "type": "http", "scheme": "basic" },
        "token": { "type": "http", "scheme": "bearer" },
    });
    document["components"]["schemas"]["Problem"] = json!(Problem::schema());
    for operation in members(&mut document["paths"]).flat_map(members) {
        members(&mut operation["responses"]).for_each(|it| it["description"] = "Success.".into());
        let schema = json!({ "$ref": "#/components/schemas/Problem" });
        let content = json!({ problem::MEDIA_TYPE: { "schema": schema } });
        operation["responses"]["default"] =
            json!({ "description": "An error.", "content": content });
    }
    let text = Bytes::from(format!("{document:#}\n"));
    Router::new().route("/openapi.json", get(([(header::CONTENT_TYPE, "application/json")], text)))
}

fn members(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    object.as_object_mut().into_iter().flat_map(|members| members.values_mut())
}
