//! The `Access` service: users, tokens, rules and quotas.

use std::time::Duration;

use node_core::access::{ANY, AccessChange, Rule, TokenRecord};
use quipu_proto::v1;
use quipu_proto::v1::access_server::Access;
use tonic::{Request, Response, Status};

use super::login::context_of;
use super::status::answer;
use crate::status::IntoGrpc as _;
use node_service::access::tables;
use node_service::error::ApiError;
use node_service::{ApiResult, RequestContext};

/// quipu.v1.Access.
pub(super) struct AccessService;

#[tonic::async_trait]
impl Access for AccessService {
    async fn describe_access(
        &self,
        request: Request<v1::DescribeAccessRequest>,
    ) -> Result<Response<v1::DescribeAccessResponse>, Status> {
        answer(
            tables::newest(&context_of(&request))
                .await
                .map(|metadata| described(metadata.access())),
        )
    }

    async fn change_access(
        &self,
        request: Request<v1::ChangeAccessRequest>,
    ) -> Result<Response<v1::ChangeAccessResponse>, Status> {
        let ctx = context_of(&request);
        // Check the permission BEFORE any password is hashed.
        tables::check_admin(&ctx).map_err(ApiError::into_status)?;
        let changes = changes(&ctx, request.into_inner()).await;
        answer(tables::change(&ctx, changes).await.map(|()| v1::ChangeAccessResponse {}))
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        let ctx = context_of(&request);
        let request = request.into_inner();
        let made =
            tables::create_token(&ctx, request.user, Duration::from_millis(request.lifetime_ms));
        answer(made.await.map(|(id, record, text)| v1::CreateTokenResponse {
            token: Some(token((&id, &record))),
            secret: text.expose().to_owned(),
        }))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainRequest>,
    ) -> Result<Response<v1::ExplainResponse>, Status> {
        let ctx = context_of(&request);
        let question = request.into_inner().question.unwrap_or_default();
        let explained = async { tables::explain(&ctx, rule(question)?).await };
        answer(explained.await.map(|(allowed, reason)| v1::ExplainResponse { allowed, reason }))
    }
}

async fn changes(
    ctx: &RequestContext,
    request: v1::ChangeAccessRequest,
) -> ApiResult<Vec<AccessChange>> {
    let mut changes =
        Vec::from_iter(request.remove_users.into_iter().map(AccessChange::RemoveUser));
    for id in request.remove_tokens {
        let wrong = |_| ApiError::invalid("the id of a token has 16 hexadecimal digits");
        changes.push(AccessChange::RemoveToken(u64::from_str_radix(&id, 16).map_err(wrong)?));
    }
    for removed in request.remove_rules {
        changes.push(AccessChange::RemoveRule(rule(removed)?));
    }
    for v1::NewUser { name, password } in request.set_users {
        changes.push(AccessChange::AddUser(name.clone()));
        // A request with too many changes will be rejected, so don't hash for it.
        if !password.is_empty() && changes.len() <= node_core::limits::ACCESS_CHANGES_MAX {
            changes.extend(tables::password(ctx, &name, password.into()).await?);
        }
    }
    for added in request.add_rules {
        changes.push(AccessChange::AddRule(rule(added)?));
    }
    for v1::Quota { holder, bytes_in, bytes_out, requests } in request.set_quotas {
        let holder = holder.parse().map_err(ApiError::invalid)?;
        changes.push(AccessChange::SetQuota(holder, [bytes_in, bytes_out, requests]));
    }
    Ok(changes)
}

fn rule(rule: v1::Rule) -> ApiResult<Rule> {
    Ok(Rule {
        user: rule.user,
        resources: rule.resource.parse().map_err(ApiError::invalid)?,
        operation: rule.operation.parse().map_err(ApiError::invalid)?,
        allows: !rule.deny,
        host: if rule.host.is_empty() { ANY.to_owned() } else { rule.host },
    })
}

fn token((id, record): (&u64, &TokenRecord)) -> v1::Token {
    v1::Token { id: format!("{id:016x}"), user: record.user.clone(), ends_ms: record.ends_ms }
}

fn described(access: &node_core::access::Access) -> v1::DescribeAccessResponse {
    let users = access.users.iter().map(|(name, passwords)| v1::User {
        name: name.clone(),
        mechanisms: passwords.keys().map(|mechanism| mechanism.name().to_owned()).collect(),
    });
    let rules = access.rules().map(|rule| v1::Rule {
        user: rule.user.clone(),
        operation: rule.operation.to_string(),
        resource: rule.resources.to_string(),
        deny: !rule.allows,
        host: rule.host.clone(),
    });
    let quotas = access.quotas.iter().map(|(holder, &[bytes_in, bytes_out, requests])| v1::Quota {
        holder: holder.to_string(),
        bytes_in,
        bytes_out,
        requests,
    });
    v1::DescribeAccessResponse {
        users: users.collect(),
        tokens: access.tokens.iter().map(token).collect(),
        rules: rules.collect(),
        quotas: quotas.collect(),
    }
}
