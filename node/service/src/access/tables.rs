//! Reads and changes the access tables: users, tokens, rules and quotas.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use node_core::access::{
    AccessChange, AccessChanges, IssuedName, Mechanism, Rule, SecretBytes, TokenRecord, Verifier,
};
use node_core::metadata::{MetadataCommand, MetadataOutcome, MetadataState};
use quipu_secure::{Secret, Token};
use tokio::time::Instant;

use super::login::hash_of;
use super::{Operation, Resource, findings, issued, random_bytes};
use crate::error::ApiError;
use crate::topics::{Repeat, propose};
use crate::{ApiResult, RequestContext, route};
use node_runtime::env::{WorkClass, random_u64, run_in_place};
use node_runtime::limits;

/// Checks that the caller may see the access tables, and returns up-to-date metadata.
pub async fn newest(ctx: &RequestContext) -> Result<Arc<MetadataState>, ApiError> {
    ctx.allow(Operation::Describe, Resource::CLUSTER)?;
    fresh(ctx).await
}

/// Checks that the caller may change the access tables.
pub fn check_admin(ctx: &RequestContext) -> Result<(), ApiError> {
    ctx.allow(Operation::Alter, Resource::CLUSTER)
}

/// Applies the changes atomically. On return, they are in effect on every reachable node.
pub async fn change(
    ctx: &RequestContext,
    request: ApiResult<Vec<AccessChange>>,
) -> Result<(), ApiError> {
    let cluster_node = ctx.cluster_node()?;
    check_admin(ctx)?;
    let command =
        AccessChanges { pepper: SecretBytes(random_bytes().to_vec().into()), changes: request? };
    command.check().map_err(ApiError::invalid)?;
    check_subjects(ctx, &command.changes).await?;
    command.changes.iter().try_for_each(|change| check_issuer(ctx, change))?;
    let what = Vec::from_iter(command.changes.iter().map(ToString::to_string)).join("; ");
    let changed = async {
        let command = MetadataCommand::ChangeAccess(command);
        let now = Instant::now();
        // Not retried: a late duplicate could restore access that someone else has just revoked.
        match propose(&cluster_node, command, Repeat::Harmful, now + limits::CALL_WITHIN).await? {
            MetadataOutcome::AccessChanged => drop(findings::of_all(ctx, &cluster_node).await),
            other => return Err(ApiError::of_outcome(other, "")),
        }
        Ok(())
    };
    ctx.run_audited(Operation::Alter, Resource::CLUSTER, what, changed.boxed()).await
}

/// Hashes a password, and returns the changes that set it for both SCRAM mechanisms.
pub async fn password(
    ctx: &RequestContext,
    user: &str,
    password: Secret,
) -> ApiResult<[AccessChange; 2]> {
    ctx.check_encrypted()?;
    let (least, most) = limits::PASSWORD_BYTES.into_inner();
    if !limits::PASSWORD_BYTES.contains(&password.expose().len()) {
        return Err(ApiError::invalid(format!("a password has {least} to {most} bytes")));
    }
    let set = |mechanism| {
        let hash = hash_of(mechanism);
        let iterations = limits::PASSWORD_ITERATIONS;
        let salt = random_bytes();
        let keys = SecretBytes(hash.keys(&hash.salted(&password, &salt, iterations)).into());
        let verifier = Verifier { salt: salt.to_vec().into(), iterations, keys };
        AccessChange::SetPassword(user.to_owned(), mechanism, Some(verifier))
    };
    Ok(run_in_place(WorkClass::Password, || Mechanism::ALL.map(set)).await)
}

/// Creates a token, and returns its id, stored record and secret. Also removes some expired tokens.
pub async fn create_token(
    ctx: &RequestContext,
    user: String,
    lifetime: Duration,
) -> Result<(u64, TokenRecord, Secret), ApiError> {
    check_admin(ctx)?;
    ctx.check_encrypted()?;
    if lifetime.is_zero() || lifetime > limits::TOKEN_LIFETIME_MAX {
        return Err(ApiError::invalid("a token needs a lifetime, of at most ten years"));
    }
    let text = Token::text(random_u64(), random_bytes());
    let now_ms = ctx.node_ctx.clock.now_ms();
    let Token { id, hash } = Token::of(&text).expect("it was just made");
    let ends_ms = now_ms + u64::try_from(lifetime.as_millis()).expect("ten years fit");
    let record = TokenRecord { user, hash: SecretBytes(hash.to_vec().into()), ends_ms };
    let metadata = ctx.cluster_node()?.metadata();
    let ended = metadata.access().tokens.iter().filter(|(_, token)| token.ends_ms < now_ms);
    let mut changes = Vec::from_iter(ended.take(10).map(|(id, _)| AccessChange::RemoveToken(*id)));
    changes.push(AccessChange::AddToken(id, record.clone()));
    change(ctx, Ok(changes)).await.map(|()| (id, record, text))
}

/// Returns whether the access described by `question` is allowed, and the reason.
pub async fn explain(ctx: &RequestContext, question: Rule) -> Result<(bool, String), ApiError> {
    let Rule { user, resources, operation, host, .. } = question;
    let is_own = ctx.caller.user() == Some(&user);
    let metadata = if is_own { fresh(ctx).await? } else { newest(ctx).await? };
    let access = metadata.access();
    let resource = Resource(resources.kind, &resources.name);
    let issued = IssuedName::parse(&user);
    let groups = match ctx.caller.issued() {
        Some(own) if is_own => own.rule_names.clone(),
        _ => Vec::from_iter(issued.map(|it| issued::all_users_of(it.issuer()))),
    };
    let subject = (user.as_str(), &groups[..], host.as_str());
    if let Some(origin) = super::denied_origin(&metadata, subject, operation, resource) {
        return Ok((false, format!("it has copies of topic:{origin}, which {user} may not read")));
    }
    // Only a token says in which groups its user is.
    let unless = match issued {
        Some(IssuedName::User { .. }) if !is_own => ", apart from the rules of the user's groups",
        _ => "",
    };
    Ok(match access.deciding_with_groups(subject, operation, resource) {
        _ if issued.is_none() && !access.users.contains_key(&user) => {
            (false, format!("there is no user {user}"))
        }
        _ if ctx.modifies_audit(operation, resource) => {
            (false, "only nodes write the audit".to_owned())
        }
        Some(rule) if rule.allows => (true, format!("{rule}{unless}")),
        Some(rule) => (false, rule.to_string()),
        None => (false, format!("no rule allows it{unless}")),
    })
}

/// Rejects a rule for a certificate's whole subject, as Kafka's ACLs have it, unless a user has
/// that name. Such a rule would never apply, so a deny rule would silently have no effect.
async fn check_subjects(ctx: &RequestContext, changes: &[AccessChange]) -> Result<(), ApiError> {
    let is_subject = |user: &str| {
        let has_value = |(_, value): (&str, &str)| value.starts_with(|first| first != '=');
        user.split_once('=').is_some_and(has_value) && IssuedName::parse(user).is_none()
    };
    let mut subjects = Vec::new();
    for change in changes {
        if let AccessChange::AddRule(Rule { user, .. }) = change
            && is_subject(user)
            && !changes.contains(&AccessChange::AddUser(user.clone()))
        {
            subjects.push(user);
        }
    }
    if subjects.is_empty() {
        return Ok(());
    }
    let metadata = fresh(ctx).await?;
    match subjects.into_iter().find(|user| !metadata.access().users.contains_key(*user)) {
        None => Ok(()),
        Some(user) => Err(ApiError::invalid(format!(
            "there is no user {user}: a certificate logs in as the user that tls-user-subject \
             takes from it, by default its CN. Name that user, or set tls-user-subject to \
             DN:(.+) and add the whole subject as a user first"
        ))),
    }
}

/// Rejects a denial for an issuer that the node lacks: a typo would leave its user's access open.
fn check_issuer(ctx: &RequestContext, change: &AccessChange) -> Result<(), ApiError> {
    if let AccessChange::AddRule(Rule { user, allows: false, .. }) = change
        && let Some(issuer) = IssuedName::parse(user).map(IssuedName::issuer)
        && ctx.issuers.named(issuer).is_none()
    {
        return Err(ApiError::invalid(format!("this node's oidc-issuers has no issuer {issuer}")));
    }
    Ok(())
}

/// Returns up-to-date metadata. The caller's permission must have been checked already.
pub async fn fresh(ctx: &RequestContext) -> Result<Arc<MetadataState>, ApiError> {
    route::fresh_metadata(&*ctx.cluster_node()?, Instant::now() + limits::CALL_WITHIN).await
}
