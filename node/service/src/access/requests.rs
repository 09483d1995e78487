//! Converts the changes of access that gRPC and HTTP take, which are in text.

use node_core::access::{ANY, AccessChange, Rule};
use quipu_proto::v1;

use super::tables;
use crate::error::ApiError;
use crate::{ApiResult, RequestContext};

/// Like [`tables::change`].
pub async fn change(ctx: &RequestContext, request: v1::ChangeAccessRequest) -> ApiResult<()> {
    // Check the permission BEFORE any password is hashed.
    tables::check_admin(ctx)?;
    tables::change(ctx, changes(ctx, request).await).await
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

pub fn rule(rule: v1::Rule) -> ApiResult<Rule> {
    Ok(Rule {
        user: rule.user,
        resources: rule.resource.parse().map_err(ApiError::invalid)?,
        operation: rule.operation.parse().map_err(ApiError::invalid)?,
        allows: !rule.deny,
        host: if rule.host.is_empty() { ANY.to_owned() } else { rule.host },
    })
}
