//! The encoding of users, tokens, rules and quotas, and the authorization decisions.

use node_core::access::AccessChange::*;
use node_core::access::{
    AccessChange, AccessChanges, Holder, Mechanism, Resource, Rule, SecretBytes, TokenRecord,
    Verifier,
};

use super::events::{before_and_at_level_4, is_golden};
use super::*;

fn rule(text: &str) -> Rule {
    let [effect, user, operation, resources, host] = Vec::from_iter(text.split(' '))[..] else {
        panic!("{text}")
    };
    let resources = resources.parse().unwrap();
    let operation = operation.parse().unwrap();
    Rule { user: user.into(), resources, operation, allows: effect == "allow", host: host.into() }
}

fn command(changes: impl Into<Vec<AccessChange>>) -> MetadataCommand {
    MetadataCommand::ChangeAccess(AccessChanges {
        pepper: SecretBytes("pepper".into()),
        changes: changes.into(),
    })
}

#[test]
fn access_is_stored_only_from_its_level_on_and_changes_all_or_nothing() {
    let ann = || "ann".to_owned();
    let keys = SecretBytes("MARK".into());
    let token = TokenRecord { user: ann(), hash: keys.clone(), ends_ms: 9 };
    let all = command([
        AddUser(ann()),
        SetPassword(
            ann(),
            Mechanism::Sha512,
            Some(Verifier { salt: "salt".into(), iterations: 4_096, keys }),
        ),
        RemoveUser("bob".into()),
        AddToken(7, token.clone()),
        RemoveToken(6),
        AddRule(rule("allow ann read topic:a* *")),
        RemoveRule(rule("deny * all cluster ::1")),
        SetQuota(Holder::User(ann()), [1, 2, 3]),
    ]);
    is_golden("change-access", &all.encode());
    assert_eq!(MetadataCommand::decode(all.encode()).as_ref(), Ok(&all));
    let [before, mut state] = before_and_at_level_4();
    assert_eq!(
        before.admits(&all),
        Err(MetadataOutcome::LevelTooLow { needed: FeatureLevel::ACCESS })
    );
    is_golden("access-changed", &state.apply(at(1), &all).encode());
    is_golden("metadata-snapshot-access", &state.encode_snapshot());
    assert_eq!(MetadataState::decode_snapshot(state.encode_snapshot()).as_ref(), Ok(&state));
    assert!(!format!("{all:?} {state:?}").contains("MARK"));

    let tables = state.access().clone();
    is_golden(
        "unknown-user",
        &state.apply(at(2), &command([RemoveUser(ann()), AddToken(8, token)])).encode(),
    );
    let crowd = Vec::from_iter((0..50_000).map(|number| AddUser(number.to_string())));
    is_golden("access-full", &state.apply(at(3), &command(crowd)).encode());
    assert_eq!(state.access(), &tables);
    state.apply(at(4), &command([RemoveUser(ann())]));
    let left = state.access();
    assert_eq!(left.tokens.len() + left.quotas.len() + left.rules().count(), 0);
}

#[test]
fn a_rule_that_denies_wins_and_without_one_nothing_is_allowed() {
    let rules = [
        "allow ann read topic:* *",
        "deny ann read topic:pay* *",
        "allow * write topic:inbox ::1",
        "allow bob all cluster *",
    ];
    let [_, mut state] = before_and_at_level_4();
    state.apply(at(1), &command(rules.map(rule).map(AddRule)));
    for expected in [
        "allow ann read topic:orders ::2",
        "allow ann describe topic:payments ::2",
        "deny ann read topic:payments ::2",
        "deny ann read topic:_audit ::2",
        "deny ann read group:orders ::2",
        "deny ann write topic:inbox ::2",
        "allow eve write topic:inbox ::1",
        "deny eve write topic:inbox2 ::1",
        "allow bob create topic:orders ::2",
        "deny bob read topic:orders ::2",
    ] {
        let Rule { user, resources, operation, allows, host } = rule(expected);
        let found = state.access().deciding(
            (&user, &host),
            operation,
            Resource(resources.kind, &resources.name),
        );
        assert_eq!(found.is_some_and(|rule| rule.allows), allows, "{expected}");
    }
}
