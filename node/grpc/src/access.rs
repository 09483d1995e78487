//! The `Access` service: users, tokens, rules and quotas.

use std::time::Duration;

use node_core::access::TokenRecord;
use quipu_proto::v1;
use quipu_proto::v1::access_server::Access;
use tonic::{Request, Response, Status};

use super::login::context_of;
use super::status::answer;
use node_service::access::{requests, tables};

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
        let changed = requests::change(&ctx, request.into_inner()).await;
        answer(changed.map(|()| v1::ChangeAccessResponse {}))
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
        let explained = async { tables::explain(&ctx, requests::rule(question)?).await };
        answer(explained.await.map(|(allowed, reason)| v1::ExplainResponse { allowed, reason }))
    }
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
