//! DescribeClientQuotas and AlterClientQuotas. They work on the same quotas as `quipu quota`.
//!
//! There is one default quota, which Kafka's clients see as both the default user's and the default
//! client id's. The limit on requests has no counterpart in Kafka: it is preserved and not shown.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_response as altered,
    describe_client_quotas_response as described,
};
use kafka_protocol::protocol::StrBytes;
use node_core::access::{AccessChange, AccessChanges, Holder, Quota, SecretBytes};

use super::errors::code_and_message;
use node_service::access::tables;
use node_service::error::ApiError;
use node_service::{ApiResult, RequestContext};

/// Entity types.
const USER: &str = "user";
const CLIENT: &str = "client-id";
const ADDRESS: &str = "ip";

/// The match types of a filter.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// Kafka's names of the first two rates of a [`Quota`].
const RATES: [&str; 2] = ["producer_byte_rate", "consumer_byte_rate"];
/// Kafka's other quotas. Tools delete them along with the rest, which changes nothing.
const UNSUPPORTED: [&str; 2] = ["request_percentage", "controller_mutation_rate"];

pub(super) async fn describe(
    ctx: &RequestContext,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let metadata = tables::newest(ctx).await;
    let metadata =
        metadata.and_then(|metadata| check_filter(&request.components).map(|()| metadata));
    let (code, message) = code_and_message(&metadata);
    let response = DescribeClientQuotasResponse::default().with_error_code(code);
    let response = response.with_error_message(message);
    let Ok(metadata) = metadata else { return response.with_entries(None) };
    let mut entries = Vec::new();
    for (holder, quota) in &metadata.access().quotas {
        let rates = RATES.into_iter().zip(quota).filter(|(_, rate)| **rate > 0);
        let values = Vec::from_iter(rates.map(|(key, rate)| {
            described::ValueData::default().with_key(key.into()).with_value(*rate as f64)
        }));
        for (kind, name) in entities(holder) {
            if !values.is_empty() && matches(&request, kind, name) {
                let entity = described::EntityData::default().with_entity_type(kind.into());
                let entity = entity.with_entity_name(name.map(|name| name.to_owned().into()));
                let entry = described::EntryData::default().with_entity(vec![entity]);
                entries.push(entry.with_values(values.clone()));
            }
        }
    }
    response.with_entries(Some(entries))
}

/// Makes all valid changes with one command.
pub(super) async fn alter(
    ctx: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let metadata = async {
        tables::check_admin(ctx)?;
        tables::newest(ctx).await
    };
    let metadata = metadata.await;
    let mut quotas: BTreeMap<Holder, Quota> = BTreeMap::new();
    let mut checked = Vec::new();
    for entry in &request.entries {
        checked.push(metadata.as_ref().map_err(ApiError::clone).and_then(|metadata| {
            let holder = holder(&entry.entity)?;
            let before = quotas.get(&holder).or_else(|| metadata.access().quotas.get(&holder));
            let quota = changed(before.copied().unwrap_or_default(), &entry.ops)?;
            let changes = vec![AccessChange::SetQuota(holder.clone(), quota)];
            AccessChanges { pepper: SecretBytes::default(), changes }
                .check()
                .map_err(ApiError::invalid)?;
            quotas.insert(holder, quota);
            Ok(())
        }));
    }
    let changes =
        Vec::from_iter(quotas.into_iter().map(|(of, quota)| AccessChange::SetQuota(of, quota)));
    let stored = if request.validate_only || changes.is_empty() {
        Ok(())
    } else {
        tables::change(ctx, Ok(changes)).await
    };
    let entries = request.entries.into_iter().zip(checked).map(|(entry, checked)| {
        let (code, message) = code_and_message(if checked.is_err() { &checked } else { &stored });
        let entity = entry.entity.into_iter().map(|part| {
            let entity = altered::EntityData::default().with_entity_type(part.entity_type);
            entity.with_entity_name(part.entity_name)
        });
        let entry = altered::EntryData::default().with_entity(entity.collect());
        entry.with_error_code(code).with_error_message(message)
    });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

fn check_filter(components: &[ComponentData]) -> ApiResult<()> {
    let mut kinds = BTreeSet::new();
    for component in components {
        let kind = component.entity_type.as_str();
        if ![USER, CLIENT, ADDRESS].contains(&kind) || !kinds.insert(kind) {
            return Err(ApiError::invalid("a filter has user, client-id or ip, each at most once"));
        }
        if !matches!(
            (component.match_type, &component._match),
            (EXACT, Some(_)) | (DEFAULT | ANY, None)
        ) {
            return Err(ApiError::invalid(
                "a filter has a name if, and only if, it matches exactly",
            ));
        }
    }
    Ok(())
}

/// Returns the Kafka entities, as type and name, that stand for a holder. No name means the
/// default.
fn entities(holder: &Holder) -> Vec<(&'static str, Option<&str>)> {
    match holder {
        Holder::Default => vec![(USER, None), (CLIENT, None)],
        Holder::User(name) => vec![(USER, Some(name.as_str()))],
        Holder::Client(id) => vec![(CLIENT, Some(id.as_str()))],
    }
}

fn matches(filter: &DescribeClientQuotasRequest, kind: &str, name: Option<&str>) -> bool {
    match filter.components.as_slice() {
        [] => !filter.strict,
        [only] => {
            only.entity_type.as_str() == kind
                && (only.match_type == ANY || only._match.as_ref().map(StrBytes::as_str) == name)
        }
        // No quota is for a user and a client id together.
        _ => false,
    }
}

fn holder(entity: &[EntityData]) -> ApiResult<Holder> {
    let unsupported = "a quota is for a user or for a client-id; both together, and ip, are not \
                       supported";
    let [entity] = entity else { return Err(ApiError::invalid(unsupported)) };
    match (entity.entity_type.as_str(), &entity.entity_name) {
        (USER | CLIENT, None) => Ok(Holder::Default),
        (USER, Some(name)) => Ok(Holder::User(name.to_string())),
        (CLIENT, Some(id)) => Ok(Holder::Client(id.to_string())),
        _ => Err(ApiError::invalid(unsupported)),
    }
}

fn changed(mut quota: Quota, operations: &[OpData]) -> ApiResult<Quota> {
    let mut keys = BTreeSet::new();
    for OpData { key, value, remove, .. } in operations {
        let key = key.as_str();
        if !keys.insert(key) {
            return Err(ApiError::invalid("a quota is named twice"));
        }
        match RATES.iter().position(|rate| *rate == key) {
            Some(index) if *remove => quota[index] = 0,
            Some(index) => {
                // Only a whole number prints as digits alone.
                let rate = value.to_string().parse::<u64>().ok().filter(|rate| *rate > 0);
                let wrong = || ApiError::invalid(format!("{key} is a whole number above 0"));
                quota[index] = rate.ok_or_else(wrong)?;
            }
            None if *remove && UNSUPPORTED.contains(&key) => {}
            None => {
                let supported = RATES.join(" and ");
                return Err(ApiError::invalid(format!("only {supported} are supported")));
            }
        }
    }
    Ok(quota)
}
