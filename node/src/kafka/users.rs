//! DescribeUserScramCredentials and AlterUserScramCredentials, on the users of `quipu user`.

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
use node_core::access::{Access, AccessChange, Hidden, Mechanism, Verifier};

use super::errors::told;
use crate::service::access::login::hash_of;
use crate::service::access::tables;
use crate::service::refusal::Refusal;
use crate::service::{Asked, Door};

pub(super) async fn describe(door: &Door, request: DescribeRequest) -> DescribeResponse {
    let metadata = tables::newest(door).await;
    let (code, message) = told(&metadata);
    let response = DescribeResponse::default().with_error_code(code).with_error_message(message);
    let Ok(metadata) = metadata else { return response };
    let users = &metadata.access().users;
    let mut names = Vec::from_iter(request.users.iter().flatten().map(|it| it.name.to_string()));
    if names.is_empty() {
        names.extend(users.iter().filter(|it| !it.1.is_empty()).map(|it| it.0.clone()));
    }
    let results = names.into_iter().map(|name| {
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

/// All of them or none.
pub(super) async fn alter(door: &Door, request: AlterRequest) -> AlterResponse {
    let altered = async {
        tables::check_admin(door)?;
        let mut changes = changes(door, &request)?;
        changes.extend(outdated(tables::fresh(door).await?.access(), &changes));
        tables::change(door, Ok(changes)).await
    };
    let (code, message) = told(&altered.await);
    let result = altered::AlterUserScramCredentialsResult::default()
        .with_error_code(code)
        .with_error_message(message);
    let deleted = request.deletions.into_iter().map(|it| it.name);
    let names =
        BTreeSet::from_iter(deleted.chain(request.upsertions.into_iter().map(|it| it.name)));
    AlterResponse::default()
        .with_results(names.into_iter().map(|it| result.clone().with_user(it)).collect())
}

fn changes(door: &Door, request: &AlterRequest) -> Asked<Vec<AccessChange>> {
    let mechanism = |number: i8| {
        Mechanism::of_number(number.cast_unsigned())
            .ok_or_else(|| Refusal::invalid("no such SCRAM"))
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
        // A salted password is enough to log in.
        door.check_encrypted()?;
        let (name, mechanism) = (new.name.to_string(), mechanism(new.mechanism)?);
        if new.salted_password.len() != hash_of(mechanism).output_bytes() {
            return Err(Refusal::invalid("a salted password does not fit its mechanism"));
        }
        let keys = Hidden(hash_of(mechanism).keys(&new.salted_password).into());
        let (salt, iterations) = (new.salt.clone(), new.iterations.cast_unsigned());
        changes.push(AccessChange::AddUser(name.clone()));
        changes.push(AccessChange::SetPassword(
            name,
            mechanism,
            Some(Verifier { salt, iterations, keys }),
        ));
    }
    Ok(changes)
}

/// A request has the password for one mechanism only, and PLAIN and gRPC take that of any. So where
/// it replaces a password, those of the other mechanisms are removed. Where it adds one they stay:
/// Kafka's tools set two mechanisms by two requests.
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
            removals.extend(others.map(|it| AccessChange::SetPassword(user.clone(), *it, None)));
        }
    }
    removals
}
