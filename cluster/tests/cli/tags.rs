//! Tests tags through the command line, against a real `quipud`.

use crate::local::{LocalCluster, words};

#[test]
fn a_command_is_decided_by_a_query_and_a_tag_is_erased() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    let run = |command, input| local.succeed(&words(command), input);
    run("topic create school --set tags=indexed", "");
    run("append school -H ce_type=defined --tag course:c1", "c1");
    let book = "append school --tag course:c1 --tag ada --unless course:c1 --from-offset 1";
    run("append school --tag course:c2", "c2");
    run(book, "booked");
    let conflict = local.fail(&words(book), "twice");
    assert!(conflict.contains("the event at offset 2 matches"), "{conflict}");

    assert_eq!(run("query school course:c1 -f %s,", ""), "c1,booked,");
    assert_eq!(run("query school course:c1,ada course:c2 --backward -f %s,", ""), "booked,c2,");
    assert_eq!(run("query school --type defined -f %s,", ""), "c1,");
    let first = local.run(&words("query school course:c1 -n 1"), "").stderr;
    assert!(String::from_utf8(first).unwrap().contains("--from-offset 2"), "2 was not printed");
    assert_eq!(run("read school --where size(tags)==2 -f %s,", ""), "booked,");

    run("erase school --tag ada --now --yes", "");
    assert_eq!(run("query school -f %s,", ""), "c1,c2,");
    assert_eq!(run("read school -f %s,", ""), "c1,c2,");
}

#[test]
fn what_would_make_a_condition_or_an_erasure_wrong_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&words("topic create one --set keys=indexed --set tags=indexed"), "");
    local.succeed(&words("topic create two -p 2"), "");
    for (command, why) in [
        ("topic create three -p 3 --set tags=indexed", "has one partition, not 3"),
        ("topic set two tags=indexed", "has one partition, not 2"),
        ("append two --unless a", "give it the setting tags=indexed"),
        ("query two a", "give it the setting tags=indexed"),
        ("append one --unless a --from-offset 9", "beyond the end 0"),
        ("append one --unless a --query-token 7-0", "was created again"),
        ("erase one --tag a --yes", "erase the keys"),
    ] {
        let refusal = local.fail(&words(command), "1");
        assert!(refusal.contains(why), "{command}: {refusal}");
    }
}
