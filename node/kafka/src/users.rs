//! DescribeUserScramCredentials and AlterUserScramCredentials. They work on the same users as
//! `quipu user`.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_response as altered;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult as Described,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest as AlterRequest,
    AlterUserScramCredentialsResponse as AlterResponse,
    DescribeUserScramCredentialsRequest as DescribeRequest,
    DescribeUserScramCredentialsResponse as DescribeResponse,
};
use node_core::access::{Access, AccessChange, Mechanism, SecretBytes, Verifier};
use node_core::limits::ACCESS_CHANGES_MAX;

use super::errors::code_and_message;
use node_service::access::login::hash_of;
use node_service::access::tables;
use node_service::error::ApiError;
use node_service::{ApiResult, RequestContext};

pub(super) async fn describe(ctx: &RequestContext, request: DescribeRequest) -> DescribeResponse {
    let metadata = tables::newest(ctx).await;
    let (code, message) = code_and_message(&metadata);
    let response = DescribeResponse::default().with_error_code(code).with_error_message(message);
    let Ok(metadata) = metadata else { return response };
    let users = &metadata.access().users;
    // Each name once, with whether the request repeats it.
    let mut names = BTreeMap::new();
    for user in request.users.iter().flatten() {
        names.entry(user.name.to_string()).and_modify(|repeats| *repeats = true).or_insert(false);
    }
    if names.is_empty() {
        names.extend(
            users
                .iter()
                .filter(|(_, passwords)| !passwords.is_empty())
                .map(|(name, _)| (name.clone(), false)),
        );
    }
    let results = names.into_iter().map(|(name, is_repeated)| {
        if is_repeated {
            let code = ResponseError::DuplicateResource.code();
            return Described::default().with_user(name.into()).with_error_code(code);
        }
        let passwords = users.get(&name).into_iter().flatten();
        let infos = Vec::from_iter(passwords.map(|(mechanism, verifier)| {
            let info = CredentialInfo::default().with_mechanism(mechanism.number().cast_signed());
            info.with_iterations(verifier.iterations.cast_signed())
        }));
        let code = if infos.is_empty() { ResponseError::ResourceNotFound.code() } else { 0 };
        Described::default()
            .with_user(name.into())
            .with_error_code(code)
            .with_credential_infos(infos)
    });
    response.with_results(results.collect())
}

/// Changes all users atomically, except those with a deletion of a credential that does not exist.
pub(super) async fn alter(ctx: &RequestContext, mut request: AlterRequest) -> AlterResponse {
    let deleted = request.deletions.iter().map(|deletion| deletion.name.clone());
    let names = BTreeSet::from_iter(
        deleted.chain(request.upsertions.iter().map(|upsertion| upsertion.name.clone())),
    );
    let mut missing = BTreeSet::new();
    let altered = async {
        tables::check_admin(ctx)?;
        // Check the limit BEFORE any key is derived.
        if request.deletions.len() + request.upsertions.len() > ACCESS_CHANGES_MAX {
            let reason = format!("one request makes at most {ACCESS_CHANGES_MAX} changes");
            return Err(ApiError::invalid(reason));
        }
        let metadata = tables::fresh(ctx).await?;
        for old in &request.deletions {
            let passwords = metadata.access().users.get(old.name.as_str());
            let mechanism = Mechanism::of_number(old.mechanism.cast_unsigned());
            if mechanism
                .is_some_and(|mechanism| passwords.is_none_or(|all| !all.contains_key(&mechanism)))
            {
                missing.insert(old.name.clone());
            }
        }
        request.deletions.retain(|deletion| !missing.contains(&deletion.name));
        request.upsertions.retain(|upsertion| !missing.contains(&upsertion.name));
        let mut changes = changes(ctx, &request)?;
        changes.extend(outdated(metadata.access(), &changes));
        if changes.is_empty() { Ok(()) } else { tables::change(ctx, Ok(changes)).await }
    };
    let ended = code_and_message(&altered.await);
    let results = names.into_iter().map(|name| {
        let (code, message) = if missing.contains(&name) {
            (ResponseError::ResourceNotFound.code(), Some("no such credential".into()))
        } else {
            ended.clone()
        };
        let result = altered::AlterUserScramCredentialsResult::default().with_user(name);
        result.with_error_code(code).with_error_message(message)
    });
    AlterResponse::default().with_results(results.collect())
}

fn changes(ctx: &RequestContext, request: &AlterRequest) -> ApiResult<Vec<AccessChange>> {
    let mechanism = |number: i8| {
        Mechanism::of_number(number.cast_unsigned())
            .ok_or_else(|| ApiError::invalid("no such SCRAM"))
    };
    let mut changes = Vec::new();
    for old in &request.deletions {
        changes.push(AccessChange::SetPassword(
            old.name.to_string(),
            mechanism(old.mechanism)?,
            None,
        ));
    }
    for new in &request.upsertions {
        // A salted password is enough to log in, so it requires TLS.
        ctx.check_encrypted()?;
        let name = new.name.to_string();
        let mechanism = mechanism(new.mechanism)?;
        if new.salted_password.len() != hash_of(mechanism).output_bytes() {
            return Err(ApiError::invalid("a salted password does not fit its mechanism"));
        }
        let keys = SecretBytes(hash_of(mechanism).keys(&new.salted_password).into());
        let salt = new.salt.clone();
        let iterations = new.iterations.cast_unsigned();
        changes.push(AccessChange::AddUser(name.clone()));
        changes.push(AccessChange::SetPassword(
            name,
            mechanism,
            Some(Verifier { salt, iterations, keys }),
        ));
    }
    Ok(changes)
}

/// Returns the changes that remove outdated passwords. A request may set the password of one
/// mechanism only, while PLAIN and gRPC accept that of any. So replacing a password removes those
/// of the other mechanisms. Adding one keeps them, because Kafka's tools set two mechanisms by two
/// requests.
fn outdated(access: &Access, changes: &[AccessChange]) -> Vec<AccessChange> {
    let set = BTreeMap::from_iter(changes.iter().filter_map(|change| match change {
        AccessChange::SetPassword(user, mechanism, new) => Some(((user, *mechanism), new)),
        _ => None,
    }));
    let mut removals = Vec::new();
    for (&(user, mechanism), &new) in &set {
        let Some((passwords, new)) = access.users.get(user).zip(new.as_ref()) else { continue };
        if passwords.get(&mechanism).is_some_and(|old| old != new) {
            let others = passwords.keys().filter(|other| !set.contains_key(&(user, **other)));
            removals
                .extend(others.map(|other| AccessChange::SetPassword(user.clone(), *other, None)));
        }
    }
    removals
}
