//! Serves the console's files, which `node/http/build.rs` has embedded.

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;

struct File {
    name: &'static str,
    plain: &'static [u8],
    gzip: &'static [u8],
}

static FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

const NOT_BUILT: &str = "This quipud was built without the console. Install the package, or run \
    `make build` in a clone, on a machine with npm.\nThe HTTP API works: see /openapi.json.\n";

pub(crate) fn routes() -> Router {
    if FILES.is_empty() {
        return Router::new().route("/", get((StatusCode::NOT_IMPLEMENTED, NOT_BUILT)));
    }
    FILES.iter().fold(Router::new(), |routes, file| {
        let path = format!("/{}", file.name.trim_end_matches("index.html"));
        routes.route(&path, get(async |headers: HeaderMap| file.response(&headers)))
    })
}

impl File {
    fn response(&self, request: &HeaderMap) -> Response {
        let media_type = match self.name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/plain; charset=utf-8",
        };
        let media_type = [(header::CONTENT_TYPE, media_type)];
        let codings = request.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
        if codings.is_some_and(|codings| codings.split(',').any(|it| it.trim() == "gzip")) {
            (media_type, [(header::CONTENT_ENCODING, "gzip")], self.gzip).into_response()
        } else {
            (media_type, self.plain).into_response()
        }
    }
}
