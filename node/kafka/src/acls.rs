//! DescribeAcls, CreateAcls and DeleteAcls. They work on the same rules as `quipu acl`.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use kafka_protocol::protocol::StrBytes;
use node_core::access::{ANY, AccessChange, Operation, Pattern, Resource, ResourceKind, Rule};
use node_core::limits::ACCESS_CHANGES_MAX;

use super::errors::code_and_message;
use node_service::access::tables;
use node_service::error::ApiError;
use node_service::{ApiResult, RequestContext};

/// Kafka's `ANY`: in a filter, it matches every value of a numeric field.
const MATCH_ANY: i8 = 1;
/// Pattern types. In a filter, `MATCH` selects all ACLs whose pattern matches the name.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const CLUSTER: &str = "kafka-cluster";
const USER: &str = "User:";
/// Kafka's `Group:acme:ops` is a rule's `group:acme:ops`.
const GROUP: [&str; 2] = ["Group:", "group:"];

pub(super) async fn describe(
    ctx: &RequestContext,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let found = matching(ctx, &filter).await;
    let resources = found.iter().flatten().map(to_kafka_acl).map(|acl| {
        let entry = AclDescription::default().with_principal(acl.principal).with_host(acl.host);
        let entry = entry.with_operation(acl.operation).with_permission_type(acl.permission_type);
        DescribeAclsResource::default()
            .with_resource_type(acl.resource_type)
            .with_resource_name(acl.resource_name)
            .with_pattern_type(acl.pattern_type)
            .with_acls(vec![entry])
    });
    let (code, message) = code_and_message(&found);
    let response = DescribeAclsResponse::default().with_resources(resources.collect());
    response.with_error_code(code).with_error_message(message)
}

/// Creates all ACLs or none.
pub(super) async fn create(ctx: &RequestContext, request: CreateAclsRequest) -> CreateAclsResponse {
    let rules =
        request.creations.iter().map(|acl| rule_of(acl).map(AccessChange::AddRule)).collect();
    let (code, message) = code_and_message(&tables::change(ctx, rules).await);
    let result = AclCreationResult::default().with_error_code(code).with_error_message(message);
    CreateAclsResponse::default().with_results(vec![result; request.creations.len()])
}

pub(super) async fn delete(ctx: &RequestContext, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let mut results = Vec::new();
    for filter in &request.filters {
        let deleted = async {
            tables::check_admin(ctx)?;
            // Bounded, because each filter scans all rules and becomes a separate command.
            if request.filters.len() > ACCESS_CHANGES_MAX {
                let reason = format!("one request has at most {ACCESS_CHANGES_MAX} filters");
                return Err(ApiError::invalid(reason));
            }
            let rules = matching(ctx, filter).await?;
            let changes = rules.iter().cloned().map(AccessChange::RemoveRule).collect();
            tables::change(ctx, Ok(changes)).await.map(|()| rules)
        };
        let deleted = deleted.await;
        let acls = deleted.iter().flatten().map(to_kafka_acl);
        let (code, message) = code_and_message(&deleted);
        let result = DeleteAclsFilterResult::default().with_matching_acls(acls.collect());
        results.push(result.with_error_code(code).with_error_message(message));
    }
    DeleteAclsResponse::default().with_filter_results(results)
}

async fn matching(ctx: &RequestContext, filter: &DeleteAclsFilter) -> Result<Vec<Rule>, ApiError> {
    let number = |wanted, actual| wanted == MATCH_ANY || wanted == actual;
    let text =
        |wanted: &Option<StrBytes>, actual| wanted.as_ref().is_none_or(|wanted| *wanted == actual);
    let matches = |rule: &&Rule| {
        let acl = to_kafka_acl(rule);
        let name = &filter.resource_name_filter;
        let has = |name: &StrBytes| rule.resources.has(Resource(rule.resources.kind, name));
        let is_named = match filter.pattern_type_filter {
            MATCH => name.as_ref().is_some_and(has) || text(name, acl.resource_name),
            kind => number(kind, acl.pattern_type) && text(name, acl.resource_name),
        };
        is_named
            && number(filter.resource_type_filter, acl.resource_type)
            && number(filter.operation, acl.operation)
            && number(filter.permission_type, acl.permission_type)
            && text(&filter.principal_filter, acl.principal)
            && text(&filter.host_filter, acl.host)
    };
    Ok(tables::newest(ctx).await?.access().rules().filter(matches).cloned().collect())
}

fn to_kafka_acl(rule: &Rule) -> DeleteAclsMatchingAcl {
    let Pattern { kind, name } = &rule.resources;
    let (name, pattern) = match name.strip_suffix(ANY) {
        _ if *kind == ResourceKind::Cluster => (CLUSTER, LITERAL),
        None | Some("") => (name.as_str(), LITERAL),
        Some(prefix) => (prefix, PREFIXED),
    };
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(kind.number().cast_signed())
        .with_resource_name(name.to_owned().into())
        .with_pattern_type(pattern)
        .with_principal(principal_of(&rule.user).into())
        .with_host(rule.host.clone().into())
        .with_operation(rule.operation.number().cast_signed())
        .with_permission_type(if rule.allows { ALLOW } else { DENY })
}

fn rule_of(acl: &AclCreation) -> ApiResult<Rule> {
    let wrong = |what| ApiError::invalid(format!("this {what} is not supported in an ACL"));
    let kind = ResourceKind::of_number(acl.resource_type.cast_unsigned());
    let kind = kind.ok_or_else(|| wrong("kind of resource"))?;
    let name = match (kind, acl.resource_pattern_type, acl.resource_name.as_str()) {
        (ResourceKind::Cluster, LITERAL, CLUSTER) => String::new(),
        (ResourceKind::Cluster, ..) | (.., "") => return Err(wrong("name")),
        (_, LITERAL, name) if name == ANY || !name.ends_with(ANY) => name.to_owned(),
        (_, PREFIXED, prefix) => format!("{prefix}{ANY}"),
        _ => return Err(wrong("pattern")),
    };
    let operation = Operation::of_number(acl.operation.cast_unsigned());
    let operation = operation.filter(|_| [ALLOW, DENY].contains(&acl.permission_type));
    Ok(Rule {
        user: user_of(&acl.principal).ok_or_else(|| wrong("kind of principal"))?,
        resources: Pattern { kind, name },
        operation: operation.ok_or_else(|| wrong("operation or permission"))?,
        allows: acl.permission_type == ALLOW,
        host: acl.host.to_string(),
    })
}

fn principal_of(user: &str) -> String {
    let [theirs, ours] = GROUP;
    user.strip_prefix(ours).map_or_else(|| format!("{USER}{user}"), |it| format!("{theirs}{it}"))
}

fn user_of(principal: &str) -> Option<String> {
    let [theirs, ours] = GROUP;
    let user = principal.strip_prefix(USER).filter(|user| !user.starts_with(ours));
    user.map(str::to_owned).or_else(|| Some(format!("{ours}{}", principal.strip_prefix(theirs)?)))
}
