//! Rounds, restores and collections against a directory, without a cluster.

mod cluster;

use std::time::Duration;

use quipu_proto::peer::v1::Manifest;
use quipu_proto::v1::{BackupGap, RestoreOptions, RestoreRequest};
use tokio::time::timeout;

use self::cluster::Cluster;
use crate::{Collector, has_news, is_damaged, is_in_gap, public_gaps};

fn request(topic: &str, at_ms: Option<u64>) -> RestoreRequest {
    RestoreRequest { topic: topic.to_owned(), at_ms, ..RestoreRequest::default() }
}

fn without(topic: &str) -> RestoreOptions {
    RestoreOptions { without: vec![topic.to_owned()], ..RestoreOptions::default() }
}

/// The topics `orders` and `scratch`, with an entry in each of three rounds.
async fn with_two_topics() -> Cluster {
    let mut cluster = Cluster::start().await;
    ["orders", "scratch"].into_iter().for_each(|topic| cluster.create(topic));
    for _ in 0..3 {
        ["orders", "scratch"].into_iter().for_each(|topic| cluster.append(topic));
        cluster.round().await;
    }
    cluster
}

/// Asserts that exactly the moments outside the gaps can be restored.
async fn assert_offers_are_exact(cluster: &Cluster, gaps: &[BackupGap]) {
    for at_ms in cluster.latest.since_ms..=cluster.latest.through_ms {
        let is_offered = !gaps.iter().any(|gap| crate::round::covers(gap, at_ms));
        let planned =
            cluster.backup.checked_plan(&request("", Some(at_ms)), &Default::default()).await;
        assert_eq!(planned.is_ok(), is_offered, "at {at_ms}, with {gaps:?}: {:?}", planned.err());
    }
}

#[tokio::test]
async fn the_newest_of_many_manifests_is_found_also_behind_lost_ones() {
    let cluster = with_two_topics().await;
    let folder = std::path::Path::new(cluster.url()).join(cluster.backup.name("manifests"));
    for sequence in (10..3_000).filter(|sequence| !(1_500..2_900).contains(sequence)) {
        std::fs::write(folder.join(format!("{sequence:012}")), "damaged").unwrap();
    }
    let last = Manifest { sequence: 2_998, ..cluster.latest.clone() };
    cluster.lose("manifests/000000002998").await;
    cluster.backup.publish(&last).await.unwrap();
    let newest = cluster.backup.newest().await.unwrap();
    assert_eq!((newest.sequence, newest.manifest), (2_999, Some(last)));
}

#[tokio::test]
async fn a_quick_restore_notices_a_lost_object_of_entries() {
    let cluster = with_two_topics().await;
    let quick = RestoreOptions { quick: true, ..RestoreOptions::default() };
    cluster.backup.checked_plan(&request("", None), &quick).await.unwrap();
    let lost = cluster.lose_last_chunk("orders").await;
    let error = cluster.backup.checked_plan(&request("", None), &quick).await.unwrap_err();
    assert!(error.to_string().contains(&lost), "{error}");
}

#[tokio::test]
async fn a_restore_has_the_topics_and_entries_of_its_moment() {
    let mut cluster = Cluster::start().await;
    cluster.create("orders");
    cluster.append("orders");
    let at_ms = cluster.tick();
    cluster.append("orders");
    cluster.create("later");
    cluster.round().await;
    let plan = cluster.backup.plan(&request("", Some(at_ms)), &Default::default()).await.unwrap();
    assert_eq!(Vec::from_iter(plan.topics.iter().map(|topic| &*topic.topic)), ["orders"]);
    assert_eq!(plan.topics[0].partitions[0].chain.as_ref().unwrap().end, 1);
    assert!(plan.notes[0].contains("newer moments"), "{:?}", plan.notes);
}

#[tokio::test]
async fn a_round_that_only_has_its_own_record_is_no_news() {
    let mut cluster = with_two_topics().await;
    let latest = cluster.latest.clone();
    let next = cluster.round().await;
    assert!(!has_news(&next, &latest, 1));
    cluster.append("orders");
    assert!(has_news(&cluster.round().await, &next, 1));
}

#[tokio::test]
async fn a_chain_that_begins_again_leaves_a_gap_with_its_cause() {
    let mut cluster = with_two_topics().await;
    cluster.append("orders");
    cluster.purge("orders");
    assert!(!is_in_gap(&cluster.round().await));
    cluster.round().await;
    let gaps = public_gaps(&cluster.round().await.gaps);
    assert_eq!(
        Vec::from_iter(gaps.iter().map(|gap| (&*gap.topic, &*gap.cause))),
        [("orders", "purged")]
    );
    assert_eq!(cluster.backup.verify(false, |_| {}).await.unwrap().gaps, gaps);
    assert_offers_are_exact(&cluster, &gaps).await;
}

#[tokio::test]
async fn a_topic_that_is_deleted_before_its_upload_is_a_gap_and_its_restore_says_so() {
    let mut cluster = with_two_topics().await;
    let through_ms = cluster.latest.through_ms;
    cluster.append("orders");
    let deleted_ms = cluster.delete("orders");
    let gaps = public_gaps(&cluster.round().await.gaps);
    assert_eq!((gaps[0].after_ms, gaps[0].before_ms), (through_ms, Some(deleted_ms)));
    let plan = cluster.backup.plan(&request("orders", None), &Default::default()).await.unwrap();
    assert!(plan.notes[0].contains("has it through"), "{:?}", plan.notes);
    let in_gap = request("orders", Some(deleted_ms - 1));
    let refusal = cluster.backup.plan(&in_gap, &Default::default()).await.unwrap_err().to_string();
    assert!(refusal.contains(&format!("up to {}", crate::Moment(through_ms))), "{refusal}");
}

#[tokio::test]
async fn a_deletion_whose_entry_is_not_uploaded_yet_is_a_gap_too() {
    let mut cluster = with_two_topics().await;
    let through_ms = cluster.latest.through_ms;
    cluster.stall("orders");
    cluster.round().await;
    cluster.delete("orders");
    cluster.deletions.clear();
    let next = cluster.round().await;
    let gaps = public_gaps(&next.gaps);
    assert_eq!((gaps[0].after_ms, gaps[0].before_ms), (through_ms, Some(next.started_ms)));
}

/// Creates and deletes a topic between two rounds. Returns a moment at which it had a record.
fn create_and_delete(cluster: &mut Cluster, topic: &str) -> u64 {
    cluster.create(topic);
    cluster.append(topic);
    cluster.delete(topic) - 1
}

fn assert_offered_only_with_a_gap(manifest: &Manifest, topic: &str, at_ms: u64) {
    assert!((manifest.since_ms..=manifest.through_ms).contains(&at_ms), "{manifest:?}");
    let gaps = public_gaps(&manifest.gaps);
    let is_named = gaps.iter().any(|gap| gap.topic == topic && crate::round::covers(gap, at_ms));
    assert!(is_named, "{at_ms} is in none of {gaps:?}");
}

#[tokio::test]
async fn a_deletion_in_the_round_that_opens_the_window_is_a_gap() {
    let mut cluster = with_two_topics().await;
    (cluster.latest.since_ms, cluster.latest.through_ms) = (0, 0);
    let at_ms = create_and_delete(&mut cluster, "brief");
    assert_offered_only_with_a_gap(&cluster.round().await, "brief", at_ms);
}

#[tokio::test]
async fn a_topic_that_no_round_has_listed_is_a_gap_also_if_the_metadata_is_uploaded_late() {
    let mut cluster = with_two_topics().await;
    let at_ms = create_and_delete(&mut cluster, "brief");
    cluster.round_without_metadata().await;
    assert_offered_only_with_a_gap(&cluster.round().await, "brief", at_ms);
}

#[tokio::test]
async fn a_paced_scrub_reaches_its_end() {
    let mut cluster = with_two_topics().await;
    let pause = Duration::from_millis(1);
    cluster.backup.store = cluster.backup.store.clone().paced(u64::MAX, pause);
    for is_quick in [true, false] {
        let scrub = timeout(Duration::from_secs(60), cluster.backup.verify(is_quick, |_| {}));
        assert!(scrub.await.unwrap().unwrap().faults.is_empty());
    }
}

#[tokio::test]
async fn a_topic_that_holds_the_moment_back_is_named_and_can_be_left_out() {
    let mut cluster = with_two_topics().await;
    cluster.stall("scratch");
    cluster.append("orders");
    let started_ms = cluster.round().await.started_ms;
    let plan = cluster.backup.plan(&request("", None), &Default::default()).await.unwrap();
    assert!(plan.at_ms < started_ms && plan.notes[0].contains("not for scratch"), "{plan:?}");
    let plan = cluster.backup.plan(&request("", None), &without("scratch")).await.unwrap();
    assert_eq!((plan.at_ms, plan.topics.len()), (started_ms, 1));
    let newer = cluster.backup.verify(true, |_| {}).await.unwrap().newer;
    assert_eq!(Vec::from_iter(newer), [("orders".to_owned(), started_ms)]);
}

#[tokio::test]
async fn a_lost_object_is_named_with_the_newest_whole_moment_and_the_other_topics() {
    let mut cluster = with_two_topics().await;
    let whole_ms = cluster.latest.through_ms;
    cluster.append("scratch");
    cluster.round().await;
    let object = cluster.lose_last_chunk("scratch").await;
    let refusal = cluster.backup.checked_plan(&request("", None), &Default::default()).await;
    let refusal = refusal.unwrap_err().to_string();
    for part in [&object, &format!("--at {}", crate::Moment(whole_ms)), "--without scratch"] {
        assert!(refusal.contains(part), "{part}: {refusal}");
    }
    cluster.backup.checked_plan(&request("", None), &without("scratch")).await.unwrap();
    assert_offers_are_exact(&cluster, &cluster.backup.verify(true, |_| {}).await.unwrap().gaps)
        .await;
}

#[tokio::test]
async fn a_scrub_opens_a_gap_and_the_next_base_ends_it() {
    let mut cluster = with_two_topics().await;
    cluster.lose_last_chunk("orders").await;
    cluster.scrubbed = Some(cluster.backup.verify(true, |_| {}).await.unwrap());
    let damaged = cluster.round().await;
    assert!(is_in_gap(&damaged) && damaged.groups.iter().any(is_damaged));
    cluster.rebase("orders");
    assert!(is_in_gap(&cluster.round().await));
    let repaired = cluster.round().await;
    assert!(!is_in_gap(&repaired) && !repaired.groups.iter().any(is_damaged));
    assert_offers_are_exact(&cluster, &public_gaps(&repaired.gaps)).await;
}

#[tokio::test]
async fn the_loss_of_any_old_manifest_leaves_the_newest_moment() {
    for sequence in 1..5 {
        let cluster = with_two_topics().await;
        cluster.lose(&crate::manifest_name(sequence)).await;
        cluster.backup.checked_plan(&request("", None), &Default::default()).await.unwrap();
        assert_eq!(cluster.backup.verify(true, |_| {}).await.unwrap().faults.len(), 1);
    }
}

#[tokio::test]
async fn a_damaged_newest_manifest_is_refused_with_the_moment_before_it() {
    let mut cluster = with_two_topics().await;
    let before_ms = cluster.latest.through_ms;
    let sequence = cluster.round().await.sequence;
    let name = cluster.backup.name(&crate::manifest_name(sequence));
    cluster
        .backup
        .store
        .put(&name, vec!["cut".into()], node_objects::PutMode::Overwrite)
        .await
        .unwrap();
    let refusal = cluster.backup.plan(&request("", None), &Default::default()).await.unwrap_err();
    assert!(
        refusal.to_string().ends_with(&format!("--at {}", crate::Moment(before_ms))),
        "{refusal}"
    );
    cluster.backup.plan(&request("", Some(before_ms)), &Default::default()).await.unwrap();
}

#[tokio::test]
async fn an_erasure_reaches_earlier_topics_of_its_name_but_no_later_one() {
    let mut cluster = with_two_topics().await;
    let first_ms = cluster.tick();
    cluster.round().await;
    cluster.delete("orders");
    cluster.create("orders");
    let second_ms = cluster.tick();
    cluster.erase("orders");
    cluster.round().await;
    cluster.delete("orders");
    cluster.create("orders");
    let third_ms = cluster.tick();
    cluster.round().await;
    for (topic, at_ms, own, by_name) in [
        ("orders", first_ms, 0, 1),
        ("orders", second_ms, 1, 0),
        ("orders", third_ms, 0, 0),
        ("scratch", first_ms, 0, 0),
    ] {
        let plan = cluster.backup.plan(&request(topic, Some(at_ms)), &Default::default()).await;
        let planned = plan.unwrap().topics.remove(0);
        assert_eq!(
            (planned.erasures.len(), planned.erasures_by_name.len()),
            (own, by_name),
            "{at_ms}"
        );
    }
}

#[tokio::test]
async fn an_erasure_has_left_the_store_only_when_no_kept_object_is_older() {
    let mut cluster = with_two_topics().await;
    cluster.erase("orders");
    cluster.round().await;
    cluster.complete_erasures();
    let mut collector = Collector::default();
    let oldest = cluster.round().await;
    let collected = collector.collect(&cluster.backup, &oldest, &oldest).await.unwrap();
    assert_eq!(collected.erased_id_last, 0);
    cluster.rebase_all();
    cluster.round().await;
    let oldest = cluster.round().await;
    let leftover = cluster.leave_unfinished_upload();
    let collected = collector.collect(&cluster.backup, &oldest, &oldest).await.unwrap();
    assert_eq!(collected.erased_id_last, 1);
    assert!(!leftover.exists());
}

#[tokio::test]
async fn records_that_an_earlier_store_has_lost_are_a_gap_until_they_are_back() {
    let mut cluster = with_two_topics().await;
    cluster.set_lost_with_source("orders", true);
    cluster.round().await;
    let lost = cluster.round().await;
    let gaps = public_gaps(&lost.gaps);
    assert!(is_in_gap(&lost) && gaps.len() == 1 && gaps[0].topic == "orders", "{gaps:?}");
    assert!(crate::round::covers(&gaps[0], lost.since_ms));
    cluster.set_lost_with_source("orders", false);
    cluster.round().await;
    assert!(!is_in_gap(&cluster.round().await));
}

#[tokio::test]
async fn a_url_without_backups_is_explained() {
    let cluster = with_two_topics().await;
    let why = async |below: &str| {
        let url = format!("{}/{below}", cluster.url());
        let store = node_objects::Store::new(node_objects::open(&url).unwrap());
        crate::Backup::why_none(&store, &url).await.unwrap().unwrap_or_default()
    };
    let folder = cluster.backup.folder.to_string();
    assert_eq!(why("").await, "");
    assert!(why("mistyped").await.ends_with("is missing or empty"));
    assert!(why(&folder).await.ends_with(&format!("{}, with --cluster {folder}", cluster.url())));
}
