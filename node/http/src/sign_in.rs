//! Tells the console how users can sign in. The browser gets its token from the issuer by the code
//! flow with PKCE, so the node keeps no session and has no client secret.

use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use serde_json::{Value, json};

use crate::extract::Json;
use node_runtime::config::LoginMethod;
use node_service::RequestContext;

pub(crate) fn routes(ctx: &Arc<RequestContext>) -> Router {
    let ctx = ctx.clone();
    Router::new().route("/sign-in.json", get(async move || Json(methods(&ctx))))
}

/// The URLs that the console's script calls for its tokens.
pub(crate) fn token_endpoints(ctx: &RequestContext) -> impl Iterator<Item = String> {
    let offered = ctx.issuers.all().iter().filter(|issuer| issuer.config().client_id.is_some());
    offered.filter_map(|issuer| Some(issuer.endpoints()?.token_endpoint))
}

fn methods(ctx: &RequestContext) -> Value {
    let has = |method| ctx.node_ctx.config.security.logins.api.has(method);
    let issuers =
        ctx.issuers.all().iter().filter(|_| has(LoginMethod::Oidc)).filter_map(|issuer| {
            let config = issuer.config();
            Some(json!({
                "name": config.name,
                "url": config.url,
                "client_id": config.client_id.as_ref()?,
                "scope": config.scope,
                "endpoints": issuer.endpoints(),
            }))
        });
    json!({
        "password": has(LoginMethod::Password),
        "token": has(LoginMethod::Token),
        "issuers": Vec::from_iter(issuers),
    })
}
