//! Tests the event index: searches, and what the indexer stores.

use std::collections::BTreeSet;

use node_core::event_index::{Catalog, Page, Posting, Role};
use node_storage::{Durability, Engine, ScanLimit, Space, WriteBatch, keys, row};
use quipu_batch::{Header, names};

use super::model::{IDS, Stored};
use super::*;

/// A search for the id of [`event`] from `offset` on, which waits for the index.
pub(super) fn by_id(offset: u64) -> FindQuery {
    FindQuery {
        terms: vec![(Role::Id, "i".into())],
        offset,
        except: Vec::new(),
        wait_until: deadline(),
        level: Level::Linearizable,
        deadline: deadline(),
    }
}

/// Compares all pages of a search with the model, and returns the number of events in each.
async fn check(Fixture { partition, model, .. }: &Fixture, mut query: FindQuery) -> Vec<usize> {
    let (start, mut picked, mut pages) = (query.offset, Vec::new(), Vec::new());
    while query.offset < model.end() {
        let page = partition.events().find(&query, &mut Reservation::unshared()).await.unwrap();
        assert_eq!((page.log_start, page.high_watermark), (model.log_start, model.end()));
        assert!(page.next_offset > query.offset);
        query.offset = page.next_offset;
        pages.push(page.picking.records.len());
        picked.extend(page.picking.records);
    }
    let name = |role| match role {
        Role::Id => names::ID,
        Role::Cause => names::CAUSE,
        Role::Correlation => names::CORRELATION,
        Role::Tag | Role::Type => unreachable!("no search has them"),
    };
    let expected = model.kept_from(start).filter(|Stored { offset, record, .. }| {
        let has = |(role, value): &(Role, Bytes)| record.header(name(*role)) == Some(value);
        query.terms.iter().any(has) && !query.except.contains(offset)
    });
    Stored::assert_picked(expected, &picked);
    pages
}

/// Waits until the indexer is idle: the paused clock advances only while no task can run.
async fn settled_catalog(fixture: &Fixture) -> Catalog {
    tokio::time::sleep(Duration::from_secs(60)).await;
    let stored = row::get(&*fixture.engine, &keys::event_catalog(GROUP)).unwrap();
    Catalog::decode(stored.unwrap()).unwrap()
}

#[test]
fn a_search_finds_exactly_the_events_with_one_of_its_terms() {
    with_histories(6, async |fixture, rng| {
        for _ in 0..4 {
            let term = |_| {
                let role = rng.choice([Role::Id, Role::Cause, Role::Correlation]).unwrap();
                (role, Bytes::from(rng.u64(..IDS).to_string()))
            };
            let terms = Vec::from_iter(BTreeSet::from_iter((0..60).map(term)));
            let end = fixture.model.end();
            let except = (0..10).map(|_| rng.u64(..=end)).collect();
            let offset = if rng.bool() { 0 } else { rng.u64(..=end) };
            check(fixture, FindQuery { terms, except, ..by_id(offset) }).await;
        }
    });
}

#[test]
fn the_store_keeps_only_the_pages_of_merged_runs_that_reach_into_the_log() {
    with_histories(4, async |fixture, _| {
        let (catalog, log_start) = (settled_catalog(fixture).await, fixture.model.log_start);
        assert_eq!(catalog.to_merge(log_start), None);
        assert!(catalog.runs.iter().all(|run| run.offsets.end > log_start), "{catalog:?}");
        let pages = |runs| {
            let (range, all) = (keys::event_runs(GROUP, runs), ScanLimit::items(usize::MAX));
            fixture.engine.scan(Space::State, &range, all).unwrap().len()
        };
        let referenced = catalog.runs.iter().map(|run| pages(run.number..run.number + 1));
        assert_eq!(pages(0..u64::MAX), referenced.sum::<usize>());
    });
}

/// 1,200 events with the id "i" and a cause of their own, in one run of several pages.
async fn many_copies() -> Fixture {
    let mut config = indexed();
    config.checkpoint_list.bytes = 1;
    let mut fixture = Fixture::start(config).await;
    let copy = |number: u32| {
        let mut record = event(0, 0);
        record.headers.push(Header::new(names::CAUSE, number.to_string()));
        record
    };
    fixture.append(&[Batch::of((0..1_200).map(copy))]).await;
    assert_eq!(settled_catalog(&fixture).await.end, 1_200);
    fixture
}

#[tokio::test(start_paused = true)]
async fn a_response_is_limited_in_events_and_in_bytes() {
    let mut fixture = many_copies().await;
    assert_eq!(check(&fixture, by_id(0)).await, [256, 256, 256, 256, 176]);
    let causes = BTreeSet::from_iter((0..200).map(|cause| (Role::Cause, cause.to_string().into())));
    let terms = Vec::from_iter(causes);
    assert_eq!(check(&fixture, FindQuery { terms, ..by_id(0) }).await, [200]);
    fixture.append(&[Batch::of(vec![event(0, limits::FETCH_BYTES_DEFAULT * 2 / 5); 3])]).await;
    assert_eq!(check(&fixture, by_id(1_200)).await, [2, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_missing_page_is_noticed_and_the_index_is_built_again() {
    for missing in 0..5 {
        let mut fixture = many_copies().await;
        let (all, limit) = (keys::event_runs(GROUP, 0..u64::MAX), ScanLimit::items(5));
        let (key, _) = fixture.engine.scan(Space::State, &all, limit).unwrap().remove(missing);
        let mut rows = WriteBatch::new();
        rows.delete(Space::State, key);
        fixture.engine.write(rows, Durability::Synced).unwrap();
        fixture.restart().await;

        let causes = (0..1_200).step_by(10).map(|cause| (Role::Cause, cause.to_string().into()));
        let terms = BTreeSet::from_iter(causes.chain(by_id(0).terms));
        let query = FindQuery { terms: Vec::from_iter(terms), ..by_id(0) };
        let mut is_noticed = false;
        for offset in (0..1_200).step_by(200) {
            let query = FindQuery { offset, ..query.clone() };
            let found = fixture
                .partition
                .events()
                .find(&query, &mut Reservation::unshared())
                .await
                .unwrap();
            is_noticed |= found.next_offset == offset;
        }
        assert!(is_noticed, "page {missing}");
        settled_catalog(&fixture).await;
        check(&fixture, FindQuery { deadline: deadline(), ..query }).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_topic_is_indexed_only_once_it_asks_for_it_and_then_from_its_log_start() {
    let mut config = TopicConfig::default();
    config.checkpoint_list.bytes = 1;
    let mut fixture = Fixture::start(config).await;
    for _ in 0..2 {
        fixture.append(&[Batch::of([event(0, 0)])]).await;
    }
    fixture.trim(1).await;
    fixture.partition.retain().await;
    fixture.restart().await;
    let found =
        fixture.partition.events().find(&by_id(0), &mut Reservation::unshared()).await.unwrap();
    assert_eq!((found.next_offset, found.high_watermark), (1, 2));
    assert_eq!(row::get(&*fixture.engine, &keys::event_catalog(GROUP)), Ok(None));
    let mut config = fixture.partition.config();
    config.events.indexed = true;
    fixture.partition.set_config(config);
    let started = Instant::now();
    assert_eq!(check(&fixture, by_id(0)).await, [1]);
    fixture.append(&[Batch::of([event(0, 0)])]).await;
    assert_eq!(check(&fixture, by_id(0)).await, [2]);
    assert!(started.elapsed() < limits::EVENT_INDEX_PAUSE, "a waiting search ends the pause");
}

#[tokio::test(start_paused = true)]
async fn a_candidate_whose_hash_only_collides_is_not_returned() {
    let mut config = indexed();
    config.checkpoint_list.bytes = 1;
    let mut fixture = Fixture::start(config).await;
    fixture.append(&[Batch::of([event(0, 0)])]).await;
    let run = settled_catalog(&fixture).await.runs[0].number;
    let page = Page { first: Posting(0), postings: vec![Posting::of(Role::Id, b"other")] };
    let mut rows = WriteBatch::new();
    row::put(&mut rows, keys::event_page(GROUP, run, Posting::END.0), &page.encode());
    fixture.engine.write(rows, Durability::Synced).unwrap();
    let terms = vec![(Role::Id, "other".into())];
    assert_eq!(check(&fixture, FindQuery { terms, ..by_id(0) }).await, [0]);
}

#[tokio::test(start_paused = true)]
async fn the_index_is_built_again_when_its_rules_change_and_only_then() {
    let mut config = indexed();
    config.checkpoint_list.bytes = 1;
    let mut fixture = Fixture::start(config).await;
    let values = [r#"{"a":"i"}"#, r#"{"b":"i"}"#, "text"];
    let plain = |value| Record { value: Some(Bytes::from(value)), ..Record::default() };
    let records =
        values.map(|value| Record { headers: vec![Header::new(names::ID, "")], ..plain(value) });
    fixture.append(&[Batch::of(records)]).await;
    let find = async |id_path: &'static str, type_path: &'static str, id: &'static str| {
        let mapping = quipu_event::Mapping::of_settings(|name| match name {
            "event.id.path" => Some(id_path),
            "event.type.path" => Some(type_path),
            _ => None,
        });
        let level = node_core::features::FeatureLevel::EVENT_FORMATS;
        fixture.partition.set_event_rules(EventRules::new(level, mapping, Default::default()));
        // Without a barrier, the first search runs before the indexer does.
        let query = || FindQuery {
            terms: vec![(Role::Id, id.into())],
            level: Level::Committed,
            ..by_id(0)
        };
        let first =
            fixture.partition.events().find(&query(), &mut Reservation::unshared()).await.unwrap();
        settled_catalog(&fixture).await;
        let last =
            fixture.partition.events().find(&query(), &mut Reservation::unshared()).await.unwrap();
        (first.next_offset, Vec::from_iter(last.picking.records.iter().map(|one| one.offset)))
    };
    assert_eq!(find(".a", ".t", "i").await.1, [0]);
    assert_eq!(find(".a", ".u", "i").await, (3, vec![0]));
    assert_eq!(find(".b", ".u", "i").await, (0, vec![1]), "the old index must not answer");
    assert_eq!(find(".b", ".u", "").await, (3, vec![2]), "an unreadable event has the empty id");
}
