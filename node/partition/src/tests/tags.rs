//! Tests queries by tags against the model, and conditions against the log that they leave.

use futures::future::join_all;
use node_core::event_index::{Posting, Role};
use node_core::ids::{ProducerId, TopicId};
use node_core::partition::{KeyDigest, key_of_tag};
use node_core::settings::{Edit, Settings};
use node_core::transactions::Decision;
use node_runtime::metrics::Metrics;
use quipu_batch::{Compression, Header, names};
use quipu_event::{TagItem, TagQuery};

use super::atomic::{end, transaction, write};
use super::model::Stored;
use super::*;

fn with_tags(config: &TopicConfig) -> TopicConfig {
    config.edited(&[Edit::parse("tags", "indexed")], &Settings::default()).unwrap()
}

fn tagged(event_type: &str, tags: &str) -> Record {
    let mut record = event(0, 10);
    record.headers.push(Header::new(names::TYPE, event_type.to_owned()));
    record.headers.push(Header::new(names::TAGS, tags.to_owned()));
    record
}

/// Low numbers are common, so that one tag's postings fill several pages of the index.
fn name(rng: &mut Rng) -> String {
    rng.u8(..).leading_zeros().to_string()
}

fn random_query(rng: &mut Rng) -> TagQuery {
    let names = |rng: &mut Rng| (0..rng.u8(..3)).map(|_| rng.u8(..9).to_string()).collect();
    let items = (0..rng.u8(..3)).map(|_| TagItem { types: names(rng), tags: names(rng) });
    TagQuery { items: items.collect() }
}

fn matches(query: &TagQuery, record: &Record) -> bool {
    let text = |name| record.header(name).map_or("", |text| str::from_utf8(text).unwrap());
    let has = |wanted: &String| text(names::TAGS).split(',').any(|tag| tag == wanted);
    query.items.is_empty()
        || query.items.iter().any(|TagItem { types, tags }| {
            tags.iter().all(has) && (types.is_empty() || types.contains(&text(names::TYPE).into()))
        })
}

fn read(query: TagQuery) -> TagRead {
    TagRead {
        query: Arc::new(query),
        offsets: 0..u64::MAX,
        is_backward: false,
        count_max: usize::MAX,
        bytes_max: 1 << 20,
        is_speculative: false,
        token: None,
        wait_until: Instant::now(),
        deadline: deadline(),
    }
}

/// Joins all pages, and checks that they leave no gap.
async fn all_pages(partition: &Partition, mut read: TagRead) -> Vec<Picked> {
    let mut picked = Vec::new();
    loop {
        read.deadline = deadline();
        let page = partition.events().query_tags(read.clone(), &mut Reservation::unshared()).await;
        let TagPage { picking, offsets, has_more, .. } = page.unwrap();
        assert!(picking.records.len() <= read.count_max);
        assert!(picking.records.iter().all(|one| offsets.contains(&one.offset)));
        picked.extend(picking.records);
        if !has_more {
            return picked;
        }
        assert!(!offsets.is_empty());
        match read.is_backward {
            true => read.offsets.end = offsets.start,
            false => read.offsets.start = offsets.end,
        }
    }
}

async fn offsets_of(partition: &Partition, query: TagQuery) -> Vec<u64> {
    all_pages(partition, read(query)).await.iter().map(|one| one.offset).collect()
}

fn append_if(partition: &Partition, batch: &Batch, unless: Option<(TagQuery, u64)>) -> NewAppend {
    let terms = batch.records.iter().flat_map(|record| {
        let tags = record.header(names::TAGS).unwrap().split(|byte| *byte == b',');
        let own_type = Posting::of(Role::Type, record.header(names::TYPE).unwrap());
        tags.map(|tag| Posting::of(Role::Tag, tag)).chain([own_type])
    });
    let terms = Some(Arc::new(BatchTerms::new(&partition.event_rules(), terms.collect())));
    let condition = unless.map(|(query, from_offset)| {
        let memory = ReadMemory::new(Metrics::new().fetch.reserved_bytes.clone());
        Box::new(TagCondition { query: Arc::new(query), from_offset, token: None, memory })
    });
    NewAppend { terms, condition, ..NewAppend::plain(batch.bytes.clone(), deadline()) }
}

async fn send(partition: &Partition, append: NewAppend) -> Result<Appended, AppendError> {
    partition.enqueue(append).await?.answer().await
}

#[test]
fn a_query_finds_exactly_the_matching_events_wherever_their_postings_are() {
    with_seeds(4, async |rng| {
        let mut config = with_tags(&model::random_config(rng));
        config.events.ids_unique = false;
        let mut fixture = Fixture::start(config).await;
        for _ in 0..30 {
            fixture.random_step(rng).await;
            let count = if rng.u8(..6) == 0 { 700 } else { rng.usize(1..5) };
            let record = |_| tagged(&name(rng), &format!("{},{}", name(rng), name(rng)));
            fixture.append(&[Batch::of((0..count).map(record))]).await;
            // The indexer gets ahead now and then, and otherwise leaves events to the tail.
            tokio::time::sleep(Duration::from_millis(rng.u64(..3) * rng.u64(..100))).await;

            let Fixture { partition, model, .. } = &fixture;
            let query = random_query(rng);
            let start = if rng.bool() { 0 } else { rng.u64(model.log_start..=model.end()) };
            let offsets = start..if rng.bool() { u64::MAX } else { rng.u64(..=model.end()) };
            let is_wanted =
                |it: &&Stored| offsets.contains(&it.offset) && matches(&query, &it.record);
            let expected = model.kept_from(start).filter(is_wanted);
            let (is_backward, count_max) = (rng.bool(), 10 * rng.usize(1..100));
            let (offsets, bytes_max) = (offsets.clone(), rng.usize(5_000..100_000));
            let read =
                TagRead { offsets, is_backward, count_max, bytes_max, ..read(query.clone()) };
            let mut picked = all_pages(partition, read).await;
            if is_backward {
                picked.reverse();
            }
            Stored::assert_picked(expected, &picked);
        }
    });
}

#[test]
fn a_racing_append_succeeds_exactly_if_no_matching_event_precedes_it() {
    with_seeds(10, async |rng| {
        let fixture = Fixture::start(with_tags(&TopicConfig::default())).await;
        let partition = &fixture.partition;
        let (mut log, mut outcomes) = (Vec::<Record>::new(), [0, 0]);
        for _ in 0..20 {
            let from_offset = u64::try_from(log.len()).unwrap();
            let racers = Vec::from_iter((0..8).map(|_| {
                let record = tagged(&name(rng), &format!("{},{}", name(rng), name(rng)));
                (record, (rng.u8(..4) > 0).then(|| random_query(rng)))
            }));
            let results = join_all(racers.iter().map(|(record, query)| {
                let unless = query.clone().map(|query| (query, from_offset));
                send(partition, append_if(partition, &Batch::of([record.clone()]), unless))
            }));
            let results = results.await;
            let all = all_pages(partition, read(TagQuery::default())).await;
            log = all.into_iter().map(|one| one.record).collect();
            let at = |offset| &log[usize::try_from(offset).unwrap()];
            for ((record, query), result) in racers.iter().zip(results) {
                let is_match = |offset| query.as_ref().is_some_and(|it| matches(it, at(offset)));
                outcomes[usize::from(result.is_ok())] += u32::from(query.is_some());
                match result {
                    Ok(Appended { base_offset: Some(offset), .. }) => {
                        assert_eq!(at(offset), record);
                        assert!(!(from_offset..offset).any(is_match), "a race was won twice");
                    }
                    Err(AppendError::TagConflict(TagConflict::Event { offset })) => {
                        assert!(offset >= from_offset && is_match(offset), "a false conflict");
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
        assert!(outcomes.iter().all(|count| *count > 10), "{outcomes:?}");
    });
}

#[test]
fn a_retry_succeeds_although_its_own_event_matches() {
    with_seeds(1, async |_| {
        let mut fixture = Fixture::start(with_tags(&TopicConfig::default())).await;
        let attempt = async |partition: &Partition, producer| {
            let batch = Batch::encode(vec![tagged("t", "a")], Compression::None, Some(producer));
            let unless = Some((TagQuery::tagged(["a"]), 0));
            let appended = send(partition, append_if(partition, &batch, unless)).await;
            appended.map(|it| (it.base_offset, it.duplicate))
        };
        assert_eq!(attempt(&fixture.partition, ProducerId(1)).await, Ok((Some(0), false)));
        fixture.restart().await;
        assert_eq!(attempt(&fixture.partition, ProducerId(1)).await, Ok((Some(0), true)));
        let conflict = AppendError::TagConflict(TagConflict::Event { offset: 0 });
        assert_eq!(attempt(&fixture.partition, ProducerId(2)).await, Err(conflict));
    });
}

#[test]
fn a_condition_whose_events_are_deleted_holds_only_from_the_beginning() {
    with_seeds(1, async |_| {
        let mut fixture = Fixture::start(with_tags(&TopicConfig::default())).await;
        fixture.append(&[Batch::of(["b", "a", "b"].map(|tag| tagged("t", tag)))]).await;
        fixture.trim(2).await;
        let (partition, batch) = (&fixture.partition, Batch::of([tagged("t", "c")]));
        let deleted = AppendError::TagConflict(TagConflict::Deleted { log_start: 2 });
        for (from_offset, error) in [(1, Some(deleted)), (0, None), (2, None)] {
            let unless = Some((TagQuery::tagged(["a"]), from_offset));
            assert_eq!(send(partition, append_if(partition, &batch, unless)).await.err(), error);
        }
    });
}

#[test]
fn a_speculative_read_counts_only_with_its_own_leader() {
    with_seeds(1, async |_| {
        let mut fixture = Fixture::start(with_tags(&TopicConfig::default())).await;
        let mut tokens = Vec::new();
        for is_speculative in [true, false] {
            let read = TagRead { is_speculative, ..read(TagQuery::default()) };
            let page =
                fixture.partition.events().query_tags(read, &mut Reservation::unshared()).await;
            tokens.push(page.unwrap().token);
        }
        tokens.push("1001-0".parse().unwrap());
        fixture.restart().await;
        for (token, continues) in tokens.iter().zip([true, true, false]) {
            let read = TagRead { token: Some(*token), ..read(TagQuery::default()) };
            let page =
                fixture.partition.events().query_tags(read, &mut Reservation::unshared()).await;
            assert_eq!(matches!(page, Err(ReadError::OtherTopic)), !continues, "{token}");
        }
        for (token, holds) in tokens.into_iter().zip([false, true, false]) {
            let (partition, unless) = (&fixture.partition, Some((TagQuery::tagged(["b"]), 0)));
            let mut append = append_if(partition, &Batch::of([tagged("t", "a")]), unless);
            append.condition.as_mut().unwrap().token = Some(token);
            let conflict = (!holds).then_some(AppendError::TagConflict(TagConflict::Token));
            assert_eq!(send(partition, append).await.err(), conflict, "{token}");
        }
    });
}

#[test]
fn a_query_and_a_condition_wait_for_a_transaction_and_leave_out_an_aborted_one() {
    with_seeds(1, async |_| {
        let fixture = Fixture::start(with_tags(&TopicConfig::default())).await;
        let partition = &fixture.partition;
        let (aborted, committed) = (transaction(1, Some("k")), transaction(2, None));
        write(partition, &[(Some(&aborted), 0), (Some(&committed), 0), (None, 0)]).await;
        let batch = Batch::of([tagged("t", "a")]);
        let append = append_if(partition, &batch, Some((TagQuery::default(), 0)));
        let ending = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            end(partition, &aborted, Decision::Abort).await;
            end(partition, &committed, Decision::Commit).await;
        };
        let (offsets, appended, ()) = tokio::join!(
            offsets_of(partition, TagQuery::default()),
            send(partition, append),
            ending
        );
        assert_eq!(offsets, [1, 2]);
        assert_eq!(appended, Err(AppendError::TagConflict(TagConflict::Event { offset: 1 })));
        assert_eq!(
            offsets_of(partition, TagQuery::default()).await,
            [1, 2],
            "markers are no events"
        );
    });
}

#[test]
fn an_erased_tag_takes_its_events_from_every_query_and_condition() {
    with_seeds(1, async |_| {
        let mut fixture = Fixture::start(with_tags(&TopicConfig::default())).await;
        let records = ["c,ada", "c,bob", "ada"].map(|tags| tagged("t", tags));
        fixture.append(&[Batch::of(records)]).await;
        let (partition, topic) = (&fixture.partition, TopicId(uuid::Uuid::max()));
        assert_eq!(offsets_of(partition, TagQuery::tagged(["ada"])).await, [0, 2]);
        let digest = KeyDigest::of(topic, &key_of_tag("ada"));
        partition.cleaner().hide(topic, vec![(1, digest)]).await.unwrap();
        for is_removed in [false, true] {
            if is_removed {
                let policy = CleanPolicy { erasure_id_due: 1, ..cleaning::policy(partition) };
                partition.cleaner().clean(PassKind::Full, &policy).await.unwrap();
            }
            assert_eq!(
                offsets_of(partition, TagQuery::tagged(["c"]).or_tagged(["ada"])).await,
                [1]
            );
            let backward = TagRead { is_backward: true, ..read(TagQuery::default()) };
            assert_eq!(all_pages(partition, backward).await.len(), 1);
        }
        let (batch, unless) = (Batch::of([tagged("t", "ada")]), (TagQuery::tagged(["ada"]), 0));
        send(partition, append_if(partition, &batch, Some(unless))).await.unwrap();
        assert_eq!(offsets_of(partition, TagQuery::tagged(["ada"])).await, [3]);
    });
}
