//! Users, tokens, rules and quotas. The audit is read like any topic, from `_audit`.

use std::time::Duration;

use axum::http::StatusCode;
use futures::FutureExt as _;
use quipu_client::access::{self, Changes, Role};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Caller;
use crate::extract::Json;
use crate::problem::{Problem, Reply};
use node_service::access::{requests, tables};

#[derive(Serialize, ToSchema)]
pub(super) struct Access {
    /// The setting `security` of the node that answers.
    security: String,
    users: Vec<User>,
    tokens: Vec<Token>,
    rules: Vec<Rule>,
    quotas: Vec<Quota>,
}

#[derive(Serialize, ToSchema)]
struct User {
    name: String,
    has_password: bool,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Token {
    id: String,
    user: String,
    ends_ms: u64,
    /// Only of a new token.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Rule {
    user: String,
    /// A change also takes a role: `producer`, `consumer`, or for the resource `cluster`,
    /// `operator` or `admin`.
    #[schema(example = "read")]
    operation: String,
    #[schema(example = "topic:flights")]
    resource: String,
    /// An IP address. Default: `*`.
    #[serde(default)]
    host: String,
    #[serde(default)]
    deny: bool,
}

/// In a second; 0 is no limit.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Quota {
    /// `user:NAME`, `client:ID` or `default`.
    holder: String,
    #[serde(default)]
    bytes_in: u64,
    #[serde(default)]
    bytes_out: u64,
    #[serde(default)]
    requests: u64,
}

/// Applied atomically, in this order.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AccessChange {
    /// With their tokens, rules and quotas.
    #[serde(default)]
    remove_users: Vec<String>,
    /// By their ids.
    #[serde(default)]
    remove_tokens: Vec<String>,
    #[serde(default)]
    remove_rules: Vec<Rule>,
    #[serde(default)]
    set_users: Vec<NewUser>,
    #[serde(default)]
    add_rules: Vec<Rule>,
    /// One without any limit is removed.
    #[serde(default)]
    set_quotas: Vec<Quota>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewUser {
    name: String,
    /// Without it, a new user has none, and another keeps its own.
    password: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewToken {
    user: String,
    /// Until it ends. Default: 90.
    days: Option<u16>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Login {
    /// Absent without a login, and for a node's certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    /// The groups in the token of an issuer, as rules name them.
    groups: Vec<String>,
}

/// Say as whom the caller is logged in.
#[utoipa::path(get, path = "/v1/login", tag = "cluster", responses((status = 200, body = Login)))]
pub(super) async fn describe_login(session: Caller) -> Json<Login> {
    let ctx = &session.ctx;
    Json(Login { user: ctx.user().map(str::to_owned), groups: ctx.groups().to_vec() })
}

/// List users, tokens, rules and quotas.
#[utoipa::path(get, path = "/v1/access", tag = "cluster", responses((status = 200, body = Access)))]
pub(super) async fn describe_access(session: Caller) -> Reply<Json<Access>> {
    let tables = session.client.access().tables().boxed().await?;
    let users = tables
        .users
        .into_iter()
        .map(|user| User { name: user.name, has_password: !user.mechanisms.is_empty() });
    let rules = tables.rules.into_iter().map(|rule| {
        let access::Rule { user, operation, resource, host, deny } = rule;
        Rule { user, operation, resource, host, deny }
    });
    let quotas = tables.quotas.into_iter().map(|quota| {
        let access::Quota { holder, bytes_in, bytes_out, requests } = quota;
        Quota { holder, bytes_in, bytes_out, requests }
    });
    let tokens = tables.tokens.into_iter().map(|access::Token { id, user, ends_ms }| Token {
        id,
        user,
        ends_ms,
        secret: None,
    });
    Ok(Json(Access {
        security: session.ctx.security_mode().to_string(),
        users: users.collect(),
        tokens: tokens.collect(),
        rules: rules.collect(),
        quotas: quotas.collect(),
    }))
}

/// Change users, rules and quotas, or revoke tokens.
#[utoipa::path(post, path = "/v1/access", tag = "cluster", request_body = AccessChange,
    responses((status = 204)))]
pub(super) async fn change_access(
    session: Caller,
    Json(change): Json<AccessChange>,
) -> Reply<StatusCode> {
    let user = |NewUser { name, password }| access::NewUser {
        name,
        password: password.unwrap_or_default(),
    };
    let quota = |Quota { holder, bytes_in, bytes_out, requests }| access::Quota {
        holder,
        bytes_in,
        bytes_out,
        requests,
    };
    let changes = Changes {
        remove_users: change.remove_users,
        remove_tokens: change.remove_tokens,
        remove_rules: without_roles(change.remove_rules)?,
        set_users: change.set_users.into_iter().map(user).collect(),
        add_rules: without_roles(change.add_rules)?,
        set_quotas: change.set_quotas.into_iter().map(quota).collect(),
    };
    // Not through the gateway's client: only the caller's own connection tells if it has TLS.
    requests::change(&session.ctx, changes).boxed().await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Make a token for a user. Only this answer has its secret.
#[utoipa::path(post, path = "/v1/tokens", tag = "cluster", request_body = NewToken,
    responses((status = 201, body = Token)))]
pub(super) async fn create_token(
    session: Caller,
    Json(NewToken { user, days }): Json<NewToken>,
) -> Reply<(StatusCode, Json<Token>)> {
    let lifetime = Duration::from_hours(24) * days.unwrap_or(90).into();
    let (id, record, secret) = tables::create_token(&session.ctx, user, lifetime).boxed().await?;
    let (id, secret) = (format!("{id:016x}"), Some(secret.expose().to_owned()));
    Ok((
        StatusCode::CREATED,
        Json(Token { id, user: record.user, ends_ms: record.ends_ms, secret }),
    ))
}

/// Replaces each role by its rules.
fn without_roles(rules: Vec<Rule>) -> Reply<Vec<access::Rule>> {
    let mut all = Vec::new();
    for Rule { user, operation, resource, host, deny } in rules {
        let rules = match (&*operation, &*resource) {
            ("admin", "cluster") => Role::Admin.rules(&user, &[]),
            ("operator", "cluster") => Role::Operator.rules(&user, &[]),
            ("admin" | "operator", _) => {
                return Err(Problem::invalid(format!("the role {operation} is for the `cluster`")));
            }
            ("producer", _) => Role::Producer.rules(&user, &[&resource]),
            ("consumer", _) => Role::Consumer.rules(&user, &[&resource]),
            _ => vec![access::allow(&user, &operation, &resource)],
        };
        all.extend(rules.into_iter().map(|rule| access::Rule { host: host.clone(), deny, ..rule }));
    }
    Ok(all)
}
