//! Tests reads by key, lists of keys, and an index that is built later.

use quipu_batch::{BatchBuilder, Compression};

use super::model::KEYS;
use super::*;

pub(super) fn after(key: &str, after_version: u64) -> KeyQuery {
    KeyQuery {
        key: key.to_owned().into(),
        after_version,
        backward: None,
        may_be_building: false,
        bytes_max: limits::FETCH_BYTES_DEFAULT,
        level: Level::Linearizable,
        deadline: deadline(),
    }
}

/// Compares a read with the model's records below the high watermark that readers see.
async fn check(Fixture { partition, model, .. }: &Fixture, query: KeyQuery) {
    let end = partition.view().high_watermark;
    let visible = model.records.iter().take_while(|stored| stored.offset < end);
    let all = visible.filter(|stored| stored.record.key.as_ref() == Some(&query.key));
    let all = Vec::from_iter((1_u64..).zip(all));
    let memory = &mut Reservation::unshared();
    let read = partition.keys().read_key(query.clone(), memory).await;

    let deleted = all.iter().rfind(|(_, stored)| stored.offset < model.log_start);
    if let Some((gone, _)) = deleted.filter(|(version, _)| *version > query.after_version) {
        assert!(
            matches!(read, Err(ReadError::KeyGone { version }) if version == *gone),
            "{read:?}"
        );
        return;
    }
    let wanted = (query.after_version + 1)..=(query.after_version + limits::KEY_RECORDS_MAX);
    let mut wanted = all.iter().filter(|(version, _)| wanted.contains(version)).peekable();
    let first = wanted.peek().copied();
    let mut builder = BatchBuilder::new(Compression::None, query.bytes_max);
    let fitting = wanted.take_while(|(_, stored)| builder.push(&stored.record).is_ok());
    let mut expected = Vec::from_iter(fitting);
    if expected.is_empty() {
        expected.extend(first);
    }

    let read = read.unwrap();
    assert_eq!(read.version, all.last().map_or(0, |(version, _)| *version));
    assert_eq!(read.offsets, Vec::from_iter(expected.iter().map(|(_, stored)| stored.offset)));
    assert_eq!(memory.bytes(), read.record_set.len());
    let batches = quipu_batch::split(read.record_set).map(Result::unwrap);
    let records = batches.flat_map(|batch| quipu_batch::decode(batch).unwrap());
    let expected = expected.iter().map(|(_, stored)| stored.record.clone());
    assert!(records.map(|read| read.record).eq(expected));
}

/// Reads a key backwards to its end, and compares that with the model.
async fn check_backward(Fixture { partition, model, .. }: &Fixture, key: &str, rng: &mut Rng) {
    let all =
        model.records.iter().filter(|stored| stored.record.key.as_deref() == Some(key.as_bytes()));
    let mut left = Vec::from_iter(all.map(|stored| stored.offset));
    let mut before = None;
    while let Some(newest) = left.last().copied() {
        let records_max = rng.usize(1..20);
        let backward = Some(Backward { before, records_max });
        let query = KeyQuery { backward, bytes_max: 1 << rng.u8(6..16), ..after(key, 0) };
        let read = partition.keys().read_key(query, &mut Reservation::unshared()).await;
        if newest < model.log_start {
            let gone = u64::try_from(left.len()).unwrap();
            return assert!(matches!(read, Err(ReadError::KeyGone { version }) if version == gone));
        }
        let read = read.unwrap();
        assert!((1..=records_max).contains(&read.offsets.len()));
        assert_eq!(read.offsets, left.split_off(read.after_version.try_into().unwrap()));
        before = Some(RecordRef { version: read.after_version + 1, offset: read.offsets[0] });
    }
}

/// Lists all keys, and compares that with the model.
async fn check_list(Fixture { partition, model, .. }: &Fixture, keys_max: usize) {
    let mut expected = Vec::new();
    let kept = model.records.iter().filter(|stored| stored.offset >= model.log_start);
    for key in kept.filter_map(|stored| stored.record.key.as_ref()) {
        let records = model.records.iter().filter(|stored| stored.record.key.as_ref() == Some(key));
        let listed = (key.clone(), u64::try_from(records.count()).unwrap());
        expected.extend((!expected.contains(&listed)).then_some(listed));
    }
    let (mut listed, mut cursor) = (Vec::new(), None);
    loop {
        let (level, deadline) = (Level::Linearizable, deadline());
        let query = KeyListQuery { cursor, keys_max, level, deadline, may_be_building: false };
        let page = partition.keys().list_keys(query, &mut Reservation::unshared()).await.unwrap();
        assert!(page.keys.len() <= keys_max);
        listed.extend(page.keys);
        let Some(next) = page.next else { break };
        cursor = Some(next);
    }
    assert_eq!(listed, expected);
}

#[test]
fn pages_of_a_backward_read_and_of_a_list_leave_nothing_out() {
    with_histories(6, async |fixture, rng| {
        check_backward(fixture, &rng.u64(..KEYS).to_string(), rng).await;
        check_list(fixture, rng.usize(1..9)).await;
    });
}

#[tokio::test(start_paused = true)]
async fn a_cursor_of_another_key_is_a_wrong_request_and_no_damage() {
    let mut fixture = Fixture::start(indexed()).await;
    let other = Record { key: Some("other".into()), ..event(0, 0) };
    fixture.append(&vec![Batch::of([event(0, 0), other]); 3]).await;
    let read = async |key, version, offset| {
        let before = Some(RecordRef { version, offset });
        let query =
            KeyQuery { backward: Some(Backward { before, records_max: 9 }), ..after(key, 0) };
        fixture.partition.keys().read_key(query, &mut Reservation::unshared()).await
    };

    assert_eq!(read("k", 3, 4).await.unwrap().offsets, [0, 2]);
    for (version, offset) in [(3, 5), (2, 1), (3, 2), (9, 4)] {
        let read = read("k", version, offset).await;
        assert!(matches!(read, Err(ReadError::WrongCursor { .. })), "{version} {offset}: {read:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_cache_keeps_the_entries_that_were_read_last_and_serves_no_deleted_record() {
    let mut fixture = Fixture::start(indexed()).await;
    for _ in 0..50 {
        fixture.append(&[Batch::of([event(0, 0)])]).await;
    }
    check(&fixture, after("k", 0)).await;
    let (cache, group) = (&fixture.partition.context.entry_cache, fixture.partition.group());
    let is_cached = [0, 40, 49, 50].map(|offset| cache.get(group, offset).is_some());
    assert_eq!(is_cached, [false, true, true, false]);
    assert!(cache.get(GroupId(group.0 - 1), 49).is_none());
    fixture.trim(45).await;
    for after_version in [40, 45] {
        check(&fixture, after("k", after_version)).await;
    }
}

#[test]
fn an_index_that_is_built_later_reports_its_progress_and_then_has_every_record() {
    with_seeds(4, async |rng| {
        let config = model::random_config(rng);
        let mut fixture =
            Fixture::start(TopicConfig { keys_indexed: false, ..config.clone() }).await;
        fixture.append(&[Batch::of(vec![event(0, 0); 1_100])]).await;
        fixture.append(&Batch::random(rng, fixture.now_ms(), false)).await;
        fixture.validates = true;
        fixture.partition.set_config(config);
        let query = |key: &str| KeyQuery { may_be_building: true, ..after(key, 0) };
        let read =
            fixture.partition.keys().read_key(query("k"), &mut Reservation::unshared()).await;
        let all = 0..fixture.model.end();
        assert!(matches!(read, Err(ReadError::KeyIndexBehind { offsets }) if offsets == all));

        let partition = fixture.partition.clone();
        let backfill = tokio::spawn(async move { partition.keys().backfill_keys().await });
        for round in 0..20 {
            fixture.append(&Batch::random(rng, fixture.now_ms(), true)).await;
            if round == 10 {
                check(&fixture, query("k")).await;
            }
        }
        backfill.abort();
        fixture.restart().await;
        for key in (0..KEYS).map(|key| key.to_string()) {
            check(&fixture, query(&key)).await;
        }
        check_backward(&fixture, "k", rng).await;
        check_list(&fixture, 3).await;
    });
}

#[test]
fn a_read_by_key_returns_the_next_versions_that_fit_or_says_which_are_gone() {
    with_histories(6, async |fixture, rng| {
        for key in (0..=KEYS).map(|key| key.to_string()) {
            let has_key = |record: &Record| record.key.as_deref() == Some(key.as_bytes());
            let versions = fixture.model.records.iter().filter(|stored| has_key(&stored.record));
            let version = u64::try_from(versions.count()).unwrap();
            for after_version in [rng.u64(..=version), version.saturating_sub(rng.u64(..3))] {
                let bytes_max = 1 << rng.u8(6..16);
                check(fixture, KeyQuery { bytes_max, ..after(&key, after_version) }).await;
            }
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_long_history_is_read_in_pages_and_not_beyond_the_published_end() {
    let mut fixture = Fixture::start(indexed()).await;
    let other = Record { key: Some("other".into()), ..event(0, 0) };
    let batch = Batch::of(vec![event(0, 0); 50].into_iter().chain([other]));
    for _ in 0..18 {
        fixture.append(&vec![batch.clone(); 5]).await;
    }
    // The first page ends exactly at a skip point, and the second between two.
    for after_version in [0, 100] {
        check(&fixture, after("k", after_version)).await;
    }
    // A key's head is ahead of the view between the apply of an entry and its publication.
    for end in [1_100, 1_044, 700] {
        fixture.partition.shared.view.send_modify(|view| view.high_watermark = end);
        for after_version in [0, 589] {
            check(&fixture, KeyQuery { level: Level::Committed, ..after("k", after_version) })
                .await;
        }
    }
    fixture.trim(600).await;
    for after_version in [0, 4_499] {
        check(&fixture, after("k", after_version)).await;
    }
}
