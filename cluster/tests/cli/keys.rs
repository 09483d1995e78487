//! Tests `quipu append --expect-version` and `quipu read --key` against a real `quipud`, as an
//! event-sourced shell script would use them.

use serde_json::Value;

use crate::local::LocalCluster;

#[test]
fn an_aggregate_is_changed_and_read_by_its_key() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&["topic", "create", "orders", "-p", "3", "--set", "keys=indexed"], "");
    let append = |version| ["append", "orders", "--key", "o-7", "--expect-version", version];
    local.succeed(&append("0"), "placed\npaid\n");
    local.succeed(&["append", "orders", "--key", "o-8"], "placed\n");
    let conflict = local.fail(&append("1"), "sent\n");
    assert!(conflict.contains("has version 2"), "{conflict}");
    local.succeed(&append("2"), "sent\n");

    let read = ["read", "orders", "--key", "o-7"];
    let text = local.succeed(&[&read[..], &["-f", "%k@%v %s,"]].concat(), "");
    assert_eq!(text, "o-7@1 placed,o-7@2 paid,o-7@3 sent,");
    let json = local.succeed(&[&read[..], &["--after-version", "2", "-o", "json"]].concat(), "");
    let last: Value = serde_json::from_str(&json).unwrap();
    assert_eq!((&last["version"], &last["value"]), (&3.into(), &"sent".into()));

    local.succeed(&["topic", "create", "plain"], "");
    let refused = local.fail(&["read", "plain", "--key", "o-7"], "");
    assert!(refused.contains("does not index its keys"), "{refused}");
}

#[test]
fn an_atomic_append_changes_all_its_keys_or_none() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&["topic", "create", "ledger", "-p", "4", "--set", "keys=indexed"], "");
    let atomic = ["append", "ledger", "-K", ":", "--atomic", "--delivery-timeout", "unlimited"];
    let with = |more: &[&'static str]| [&atomic[..], more].concat();
    let transfer = "ada:-30\nbob:+30\n";
    local.succeed(&with(&["--expect", "ada@0"]), transfer);
    let conflict = local.fail(&with(&["--expect", "ada@0"]), transfer);
    assert!(conflict.contains("has version 1"), "{conflict}");
    // A retry of this error would never end.
    let unknown = local.fail(&with(&["--group", "g", "--commit", "ledger:9@0"]), transfer);
    assert!(unknown.contains("has no partition 9"), "{unknown}");
    assert_eq!(local.succeed(&["read", "ledger", "--key", "bob", "-f", "%v %s"], ""), "1 +30");
}
