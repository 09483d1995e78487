//! Shows users, rules and quotas. The audit is read like any topic, from `_audit`.

use futures::FutureExt as _;
use serde::Serialize;
use utoipa::ToSchema;

use super::Caller;
use crate::extract::Json;
use crate::problem::Reply;

#[derive(Serialize, ToSchema)]
pub(super) struct Access {
    /// The setting `security` of the node that answers.
    security: String,
    users: Vec<User>,
    rules: Vec<Rule>,
    quotas: Vec<Quota>,
}

#[derive(Serialize, ToSchema)]
struct User {
    name: String,
    has_password: bool,
}

#[derive(Serialize, ToSchema)]
struct Rule {
    user: String,
    operation: String,
    resource: String,
    host: String,
    deny: bool,
}

/// In a second; 0 is no limit.
#[derive(Serialize, ToSchema)]
struct Quota {
    holder: String,
    bytes_in: u64,
    bytes_out: u64,
    requests: u64,
}

/// List users, rules and quotas.
#[utoipa::path(get, path = "/v1/access", tag = "cluster", responses((status = 200, body = Access)))]
pub(super) async fn describe_access(session: Caller) -> Reply<Json<Access>> {
    let tables = session.client.access().tables().boxed().await?;
    let users = tables
        .users
        .into_iter()
        .map(|user| User { name: user.name, has_password: !user.mechanisms.is_empty() });
    let rules = tables.rules.into_iter().map(|rule| {
        let quipu_client::access::Rule { user, operation, resource, host, deny } = rule;
        Rule { user, operation, resource, host, deny }
    });
    let quotas = tables.quotas.into_iter().map(|quota| {
        let quipu_client::access::Quota { holder, bytes_in, bytes_out, requests } = quota;
        Quota { holder, bytes_in, bytes_out, requests }
    });
    Ok(Json(Access {
        security: session.ctx.security_mode().to_string(),
        users: users.collect(),
        rules: rules.collect(),
        quotas: quotas.collect(),
    }))
}
