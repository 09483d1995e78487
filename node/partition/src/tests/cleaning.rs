//! Compares every kind of read with a naive model, while a replica compacts, erases and proves.

use std::collections::{BTreeMap, BTreeSet};

use node_core::event_index::Role;
use node_core::ids::TopicId;
use node_core::partition::KeyDigest;
use node_core::partition::retention::Retention;
use node_core::settings::{Edit, Settings};
use node_core::topic_config::Compaction;
use quipu_proof::Head;

use super::model::{KEYS, Stored};
use super::*;

const TOPIC: TopicId = TopicId(uuid::Uuid::max());
const COMPACTION: Compaction = Compaction {
    dirty_ratio_min: 0.5,
    lag_ms_min: 0,
    lag_ms_max: 9_000,
    delete_retention_ms: 500,
    segment_bytes: 5_000,
    segment_ms: 2_000,
};

struct Cleaned {
    fixture: Fixture,
    removed: BTreeSet<u64>,
    /// When compaction has reached each tombstone.
    tombstones: BTreeMap<u64, u64>,
    heads: Vec<Head>,
}

pub(super) fn policy(partition: &Partition) -> CleanPolicy {
    CleanPolicy {
        config: partition.config(),
        compaction: None,
        erasure_id_due: 0,
        uploads: false,
        recalls: false,
        local_retention: Retention::default(),
        backup_interval_ms: 0,
    }
}

impl Cleaned {
    async fn start(config: TopicConfig) -> Self {
        let (removed, tombstones, heads) = Default::default();
        Self { fixture: Fixture::start(config).await, removed, tombstones, heads }
    }

    fn kept(&self, from: u64) -> impl Iterator<Item = &Stored> {
        self.fixture.model.kept_from(from).filter(|it| !self.removed.contains(&it.offset))
    }

    fn policy(&self, compaction: Option<Compaction>) -> CleanPolicy {
        CleanPolicy { compaction, ..policy(&self.fixture.partition) }
    }

    fn set(&self, name: &str, value: &str) {
        let config =
            self.policy(None).config.edited(&[Edit::parse(name, value)], &Settings::default());
        self.fixture.partition.set_config(config.unwrap());
    }

    async fn append(&mut self, rng: &mut Rng) {
        let fixture = &mut self.fixture;
        fixture.set_clock(fixture.now_ms() + rng.u64(1..100));
        let mut batches = Batch::random(rng, fixture.now_ms(), fixture.validates);
        batches.push(Batch::of([Record { value: None, ..batches[0].records[0].clone() }]));
        fixture.append(&batches).await;
    }

    async fn compact(&mut self, lag_ms_min: u64) -> Result<(), CleanError> {
        let now_ms = self.fixture.now_ms();
        let old = Vec::from_iter(self.kept(0).filter(|it| it.entry_time_ms + lag_ms_min <= now_ms));
        let newest = BTreeMap::from_iter(old.iter().map(|it| (&it.record.key, it.offset)));
        let last = old.last().map(|it| it.offset);
        let keyed = old.iter().filter(|it| it.record.key.is_some());
        let verdicts = Vec::from_iter(
            keyed.map(|it| (it.offset, newest[&it.record.key], it.record.value.is_none())),
        );
        for (offset, newest, is_tombstone) in verdicts {
            self.removed.extend((offset < newest).then_some(offset));
            if is_tombstone && Some(offset) != last {
                self.tombstones.entry(offset).or_insert(now_ms);
            }
        }
        let expired =
            self.tombstones.iter().filter(|(_, ms)| **ms + COMPACTION.delete_retention_ms < now_ms);
        self.removed.extend(expired.map(|(offset, _)| *offset));
        let policy = self.policy(Some(Compaction { lag_ms_min, segment_ms: 0, ..COMPACTION }));
        self.fixture.partition.cleaner().clean(PassKind::Full, &policy).await
    }

    async fn erase(&mut self, key: Bytes) {
        let of_key =
            self.fixture.model.kept_from(0).filter(|it| it.record.key.as_ref() == Some(&key));
        self.removed.extend(of_key.map(|it| it.offset));
        let id = self.fixture.partition.view().erasure_id() + 1;
        self.fixture
            .partition
            .cleaner()
            .hide(TOPIC, vec![(id, KeyDigest::of(TOPIC, &key))])
            .await
            .unwrap();
    }

    async fn random_step(&mut self, rng: &mut Rng) {
        let partition = self.fixture.partition.clone();
        self.fixture.validates |= rng.u8(..10) == 0;
        match rng.u8(..24) {
            0 => self.fixture.trim(rng.u64(..=self.fixture.model.end() / 2)).await,
            1 => partition.cleaner().expire_blocks(&self.policy(None)).await.unwrap(),
            2 => self.fixture.restart().await,
            3 => self.erase(rng.u64(..KEYS).to_string().into()).await,
            4 | 5 => self.compact(rng.u64(..3) * 150).await.unwrap(),
            6 => partition.cleaner().clean(PassKind::Seal, &self.policy(None)).await.unwrap(),
            7 | 8 => self.check_proofs(rng).await,
            _ => self.append(rng).await,
        }
    }

    /// The offsets that fetches return, whose records must be unchanged.
    async fn fetch_all(&self, mut offset: u64, bytes_max: usize) -> Vec<u64> {
        let (Fixture { partition, model, .. }, mut offsets) = (&self.fixture, Vec::new());
        while offset < model.end() {
            let fetched = partition.fetch(query(offset, bytes_max)).await.unwrap();
            assert!(fetched.next_offset > offset);
            for batch in quipu_batch::split(fetched.record_set) {
                let records = quipu_batch::records(batch.unwrap()).unwrap();
                let header = *records.header();
                assert!((header.base_offset..=header.last_offset()).contains(&offset));
                for found in records.map(Result::unwrap).filter(|it| it.offset >= offset) {
                    let stored = model.at(found.offset);
                    assert_eq!(found.record, stored.record);
                    assert_eq!(header.partition_leader_epoch.try_into(), Ok(stored.entry.term));
                    offsets.push(found.offset);
                }
                offset = header.last_offset() + 1;
            }
        }
        offsets
    }

    async fn check_reads(&self, rng: &mut Rng) {
        let (Fixture { partition, model, .. }, memory) =
            (&self.fixture, &mut Reservation::unshared());
        let from = rng.u64(model.log_start..=model.end());
        let expected = Vec::from_iter(self.kept(from).map(|it| it.offset));
        assert_eq!(self.fetch_all(from, 1 << rng.u8(..16)).await, expected);
        let Some(some) = model.kept_from(from).next() else { return };

        let (level, deadline) = (Level::Linearizable, deadline());
        let mut find = async |position| {
            let (isolation, search_until) = (Isolation::Native, deadline);
            let query =
                OffsetQuery { position, isolation, level, deadline, search_until, may_store: true };
            let found = partition.find_offset(query, memory).await.unwrap();
            self.kept(found.offset).next().map(|it| it.offset)
        };
        let first = |reached: &dyn Fn(&Stored) -> bool| {
            self.kept(0).find(|it| reached(it)).map(|it| it.offset)
        };
        let (entry_ms, event_ms) = (some.entry_time_ms, some.record.timestamp_ms);
        assert_eq!(
            find(OffsetPosition::EntryTime(entry_ms)).await,
            first(&|it| it.entry_time_ms >= entry_ms)
        );
        assert_eq!(
            find(OffsetPosition::EventTime(event_ms)).await,
            first(&|it| it.record.timestamp_ms >= event_ms)
        );
        let greatest = self.kept(0).map(|it| it.record.timestamp_ms).max();
        assert_eq!(
            find(OffsetPosition::GreatestTime).await,
            first(&|it| Some(it.record.timestamp_ms) == greatest)
        );
        let end = partition.end_of_term(some.entry.term, deadline).await.unwrap().offset;
        assert!(
            end > from
                && self.kept(end).next().map(|it| it.offset)
                    == first(&|it| it.entry.term > some.entry.term)
        );

        let id = some.record.header(quipu_batch::names::ID).unwrap();
        let (terms, except) = (vec![(Role::Id, id.clone())], Vec::new());
        let query = FindQuery { terms, offset: 0, except, wait_until: deadline, level, deadline };
        let found = partition.events().find(&query, &mut Reservation::unshared()).await.unwrap();
        let expected =
            self.kept(0).filter(|it| it.record.header(quipu_batch::names::ID) == Some(id));
        Stored::assert_picked(expected, &found.picking.records);
    }

    /// The versions count the records that are `counted`.
    async fn check_keys(&self, counted: impl Fn(&&Stored) -> bool) {
        let (Fixture { partition, model, .. }, mut listed) = (&self.fixture, BTreeMap::new());
        for key in (0..KEYS).map(|key| key.to_string()) {
            let has_key = |it: &&Stored| it.record.key.as_deref() == Some(key.as_bytes());
            let kept = Vec::from_iter(self.kept(0).filter(has_key).map(|it| it.offset));
            let version = model.records.iter().filter(has_key).filter(&counted).count() as u64;
            let gone = version - kept.len() as u64;
            let read = async |after| {
                partition
                    .keys()
                    .read_key(keys::after(&key, after), &mut Reservation::unshared())
                    .await
            };
            let all = read(0).await;
            assert!(
                gone == 0 || matches!(all, Err(ReadError::KeyGone { version }) if version == gone),
                "{all:?}"
            );
            let rest = read(gone).await.unwrap();
            assert_eq!((rest.version, &rest.offsets), (version, &kept));
            listed.extend(kept.first().map(|first| (*first, (Bytes::from(key.clone()), version))));
        }
        let (level, deadline) = (Level::Linearizable, deadline());
        let query =
            KeyListQuery { cursor: None, keys_max: 1_000, level, deadline, may_be_building: false };
        let page = partition.keys().list_keys(query, &mut Reservation::unshared()).await.unwrap();
        assert_eq!(page.keys, Vec::from_iter(listed.into_values()));
    }

    async fn check_proofs(&mut self, rng: &mut Rng) {
        self.set("proofs", "on");
        let Fixture { partition, model, .. } = &self.fixture;
        partition.cleaner().clean(PassKind::Full, &self.policy(None)).await.unwrap();
        self.heads.retain(|head| head.size >= model.log_start);
        let mut newest = None;
        for earlier in self.heads.iter().map(Some).chain([None]) {
            let event = self.kept(rng.u64(..=model.end())).next();
            let (offset, since_size) = (event.map(|it| it.offset), earlier.map(|head| head.size));
            let mut proof = partition
                .prove(ProofQuery { offset, since_size, deadline: deadline() })
                .await
                .unwrap();
            proof.head = proof.head.signed(&[7; 32]);
            assert_eq!(proof.check(earlier), Ok(()));
            assert_eq!(
                proof.event.map(|it| it.record().record).as_ref(),
                event.map(|it| &it.record)
            );
            newest = Some(proof.head);
        }
        self.heads.extend(newest);
    }
}

#[test]
fn all_reads_and_proofs_follow_compaction_and_erasure() {
    with_seeds(8, async |rng| {
        let mut cleaned = Cleaned::start(model::random_config(rng)).await;
        for _ in 0..20 {
            for _ in 0..4 {
                cleaned.random_step(rng).await;
            }
            cleaned.check_reads(rng).await;
            cleaned.check_keys(|_| true).await;
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_at_any_step_of_a_pass_loses_no_survivor() {
    for step in 0.. {
        let (rng, mut config) = (&mut Rng::with_seed(1), indexed());
        config.checkpoint_list.bytes = 1_000;
        let mut cleaned = Cleaned::start(config).await;
        for round in 0..8 {
            cleaned.append(rng).await;
            if round == 3 {
                cleaned.check_proofs(rng).await;
            }
        }
        let engine = cleaned.fixture.engine.clone();
        engine.die_at_step(engine.counts().steps + step);
        let finished = cleaned.compact(0).await;
        cleaned.fixture.reopen(usize::try_from(step % 3).unwrap()).await;
        cleaned.fixture.elect().await;
        let found = cleaned.fetch_all(0, 1 << 20).await;
        assert!(cleaned.kept(0).all(|it| found.contains(&it.offset)), "step {step}");
        cleaned.compact(0).await.unwrap();
        cleaned.check_keys(|_| true).await;
        cleaned.check_proofs(rng).await;
        if finished.is_ok() {
            return assert!(step > 8, "a pass has only {step} steps");
        }
        assert!(step < 200, "{finished:?}");
    }
}

#[test]
fn a_compacted_topic_gets_a_key_index_of_its_survivors() {
    with_seeds(3, async |rng| {
        let mut cleaned = Cleaned::start(TopicConfig::default()).await;
        cleaned.fixture.validates = true;
        for _ in 0..10 {
            cleaned.append(rng).await;
        }
        cleaned.compact(200).await.unwrap();
        let (uncounted, partition) = (cleaned.removed.clone(), cleaned.fixture.partition.clone());
        cleaned.set("keys", "indexed");
        drop(tokio::time::timeout(Duration::from_secs(5), partition.keys().backfill_keys()).await);
        assert!(
            partition.cleaner().needs_pass(PassKind::Full, &cleaned.policy(None)).await.unwrap()
        );
        for _ in 0..3 {
            cleaned.append(rng).await;
            cleaned.check_keys(|it| !uncounted.contains(&it.offset)).await;
            cleaned.compact(200).await.unwrap();
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_pass_is_due_by_size_ratio_and_lag_and_retention_drops_its_blocks() {
    let mut cleaned = Cleaned::start(TopicConfig::default()).await;
    let (partition, policy) = (cleaned.fixture.partition.clone(), cleaned.policy(Some(COMPACTION)));
    let mut is_due_after = async |bytes, ms| {
        cleaned.fixture.append(&[Batch::of([event(0, bytes)])]).await;
        cleaned.fixture.set_clock(cleaned.fixture.now_ms() + ms);
        let is_due = partition.cleaner().needs_pass(PassKind::Full, &policy).await.unwrap();
        if is_due {
            partition.cleaner().clean(PassKind::Full, &policy).await.unwrap();
        }
        is_due
    };
    assert!(!is_due_after(10, 1_999).await && is_due_after(10, 1).await, "segment.ms");
    assert!(is_due_after(20_000, 0).await, "segment.bytes");
    assert!(!is_due_after(8_000, 0).await && is_due_after(13_000, 0).await, "the ratio");
    assert!(!is_due_after(10, 8_999).await && is_due_after(10, 1).await, "the greatest lag");

    assert!(
        partition.cleaner().needs_pass(PassKind::Seal, &policy).await.unwrap(),
        "the log has a copy"
    );
    partition.cleaner().clean(PassKind::Seal, &policy).await.unwrap();
    assert!(!partition.cleaner().needs_pass(PassKind::Seal, &policy).await.unwrap());
    for (ms, log_start) in [(1, 0), (0, 7)] {
        let mut policy = policy.clone();
        policy.config.retention = Retention { ms: Some(ms), bytes: None };
        partition.cleaner().expire_blocks(&policy).await.unwrap();
        assert_eq!(partition.view().log_start, log_start);
    }
    assert_eq!(partition.view().bytes_kept, 0);
}

#[tokio::test(start_paused = true)]
async fn the_last_record_stays_as_a_tombstone_until_another_follows_or_it_is_erased() {
    let mut cleaned = Cleaned::start(TopicConfig::default()).await;
    let tombstone =
        |key: &'static str| Record { key: Some(key.into()), value: None, ..event(0, 0) };
    for (records, kept) in [(vec![event(0, 1), tombstone("k")], 1), (vec![tombstone("other")], 2)] {
        cleaned.fixture.append(&[Batch::of(records)]).await;
        for _ in 0..2 {
            cleaned.compact(0).await.unwrap();
            cleaned.fixture.set_clock(cleaned.fixture.now_ms() + 10_000);
        }
        assert_eq!(cleaned.fetch_all(0, 1 << 20).await, [kept]);
        let policy = cleaned.policy(Some(COMPACTION));
        assert!(
            !cleaned.fixture.partition.cleaner().needs_pass(PassKind::Full, &policy).await.unwrap()
        );
    }
    cleaned.erase("other".into()).await;
    cleaned.compact(0).await.unwrap();
    assert_eq!(cleaned.fetch_all(0, 1 << 20).await, [0; 0]);
    assert_eq!(cleaned.fixture.partition.removed_erasure_id(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_pass_for_a_tombstone_or_an_erasure_leaves_new_updates_until_the_segment_ends() {
    let mut cleaned = Cleaned::start(TopicConfig::default()).await;
    let (partition, policy) = (cleaned.fixture.partition.clone(), cleaned.policy(Some(COMPACTION)));
    let of_key = |key: &'static str| Record { key: Some(key.into()), ..event(0, 1) };
    let tombstone = Record { value: None, ..of_key("deleted") };
    cleaned.fixture.append(&[Batch::of([tombstone, of_key("erased")])]).await;
    cleaned.compact(0).await.unwrap();
    cleaned.fixture.append(&[Batch::of(vec![event(0, 1); 2])]).await;
    for (ms, erases, kept) in
        [(600, false, &[1, 2, 3][..]), (0, true, &[2, 3]), (1_400, false, &[3])]
    {
        cleaned.fixture.set_clock(cleaned.fixture.now_ms() + ms);
        if erases {
            cleaned.erase("erased".into()).await;
        }
        let policy = CleanPolicy { erasure_id_due: 1, ..policy.clone() };
        assert!(partition.cleaner().needs_pass(PassKind::Full, &policy).await.unwrap());
        partition.cleaner().clean(PassKind::Full, &policy).await.unwrap();
        assert_eq!(cleaned.fetch_all(0, 1 << 20).await, kept);
    }
}

#[tokio::test(start_paused = true)]
async fn a_fetch_from_blocks_ends_between_appends_unless_one_is_huge() {
    let mut cleaned = Cleaned::start(TopicConfig::default()).await;
    for (count, bytes) in [(300, 1_000), (300, 1_000), (9_000, 1)] {
        cleaned.fixture.append(&[Batch::of(vec![event(0, bytes); count])]).await;
    }
    let partition = &cleaned.fixture.partition;
    partition.cleaner().clean(PassKind::Seal, &cleaned.policy(None)).await.unwrap();
    for (offset, end) in [(0, 300), (300, 600), (600, 600 + 8_192)] {
        assert_eq!(partition.fetch(query(offset, 1)).await.unwrap().next_offset, end);
    }
}
