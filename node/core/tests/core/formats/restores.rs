//! The encodings of feature level 10, and what its commands do.

use node_core::blocks::{BlockBuilder, RecordFacts, RemoteSegment, SegmentName};
use node_core::metadata::{
    BackupChange, BackupCommand, Configure, Erase, EraseRelatives, Job, JobState, Lineage, Recover,
    Restore, RestoreCommand, Source, salt_of_name,
};
use node_core::partition::{Clean, CleanStep, KeyDigest};
use node_core::settings::{Edit, Scope};
use node_core::stamp;
use node_core::topic_config::COPIES_OF;

use super::events::is_golden;
use super::*;

const COPY_ID: TopicId = TopicId(Uuid::from_u128(0xc0));

fn copy() -> TopicName {
    "copy".parse().unwrap()
}

fn apply(state: &mut MetadataState, command: &MetadataCommand) -> MetadataOutcome {
    let outcome = state.apply(at(state.applied().map_or(0, |it| it.index + 1)), command);
    assert_eq!(MetadataState::decode_snapshot(state.encode_snapshot()).as_ref(), Ok(&*state));
    outcome
}

fn backup(state: &MetadataState, change: BackupChange) -> MetadataCommand {
    MetadataCommand::Backup(BackupCommand { folder: state.backup_folder(), change })
}

fn begin_backup(state: &MetadataState, url: &str) -> MetadataCommand {
    backup(state, BackupChange::Begin { url: url.to_owned(), has_predecessor: false })
}

/// One node with one topic and a store.
fn cluster() -> MetadataState {
    let version = NodeVersion::new("0.4.0+levels.1-10").unwrap();
    let (mut state, members) = (MetadataState::default(), vec![NodeSpec { version, ..node() }]);
    let bootstrap = Bootstrap { cluster_id: cluster_id(), members, coordinators: 1 };
    apply(&mut state, &MetadataCommand::Bootstrap(bootstrap));
    apply(&mut state, &MetadataCommand::FinalizeLevel { level: FeatureLevel::BACKUP_RECORD });
    apply(&mut state, &create_topic());
    let begin = begin_backup(&state, "s3://first");
    apply(&mut state, &begin);
    state
}

fn create_copy() -> CreateTopic {
    let (name, config) = (copy(), TopicConfig::default());
    CreateTopic { name, id: COPY_ID, partitions: 1, replication_factor: 1, config, time: TIME }
}

fn begin_restore(state: &MetadataState) -> MetadataCommand {
    let (request, summary) = ("request".into(), "summary".into());
    let source = Source { url: "s3://other".to_owned(), is_predecessor: false };
    let begin = RestoreCommand::Begin {
        restore: Restore { plan: "plan".to_owned(), request, summary, topic: Some(COPY_ID) },
        topics: vec![(create_copy(), Lineage::after(&topic(), &state.topics()[&topic()], 5))],
        sources: [(ClusterId(Uuid::from_u128(9)), source)].into(),
        erasure_id_last: 0,
    };
    MetadataCommand::Restore(begin.into())
}

fn finish_restore(plan: &str, erasure_id_last: u64) -> MetadataCommand {
    let (plan, summary, ends) = (plan.to_owned(), "done".into(), vec![vec![7]]);
    let (swept, predecessors, time_ms) = (Vec::new(), Vec::new(), 6);
    let finish = RestoreCommand::Finish {
        plan,
        summary,
        ends,
        swept,
        predecessors,
        time_ms,
        erasure_id_last,
    };
    MetadataCommand::Restore(finish.into())
}

fn erase(state: &MetadataState) -> MetadataCommand {
    let holders = state.holders_of_copies(&topic()).into_iter().map(|(holder, _)| holder.clone());
    let in_relatives = |topic: TopicName| {
        let requests = state.relatives(&topic).into_iter().map(|(name, record)| Erase {
            topic: name.clone(),
            topic_id: record.id,
            partitions: 1,
            key: KeyDigest::of(record.salt(), b"ada"),
            requested_ms: 1,
            within_ms: 0,
        });
        let names = vec![(salt_of_name(&topic), KeyDigest::of(salt_of_name(&topic), b"ada"))];
        EraseRelatives { requests: requests.collect(), names }
    };
    MetadataCommand::EraseEverywhere(holders.chain([topic()]).map(in_relatives).collect())
}

#[test]
fn the_commands_and_the_snapshot_have_their_golden_bytes() {
    let mut state = cluster();
    let failure = JobState { done_ms: 3, failure: Some("denied".to_owned()) };
    let round = BackupChange::Round { sequence: 2, erasure_id_last: 0, status: "status".into() };
    let job = BackupChange::Job { job: Job::Collection, state: failure, erased_id_last: 0 };
    let folder = ClusterId(Uuid::from_u128(9));
    is_golden("backup-begin", &begin_backup(&state, "s3://second").encode());
    let cancel = RestoreCommand::Cancel { plan: "plan".to_owned() };
    is_golden("restore-cancel", &MetadataCommand::Restore(cancel.into()).encode());
    is_golden("restore-finish", &finish_restore("plan", 0).encode());
    is_golden("restore-offsets", &GroupCommand::Restore(commit()).encode());
    is_golden("topic-restoring", &MetadataOutcome::TopicRestoring.encode());
    for (name, command) in [
        ("restore-begin", begin_restore(&state)),
        ("backup-round", backup(&state, round)),
        ("backup-job", backup(&state, job)),
        ("backup-fence", backup(&state, BackupChange::Fence { successor: folder })),
        ("backup-source-deleted", backup(&state, BackupChange::SourceDeleted { folder })),
    ] {
        is_golden(name, &command.encode());
        assert_eq!(apply(&mut state, &command), MetadataOutcome::Configured);
    }
    let erase = erase(&state);
    is_golden("erase-everywhere", &erase.encode());
    apply(&mut state, &erase);
    is_golden("metadata-with-restore", &state.encode_snapshot());
}

#[test]
fn a_stamp_adds_a_time_and_changes_no_command() {
    let stamped = stamp::stamped(&create_topic().encode(), 0x0102);
    assert_eq!(stamped[..9], [0x80, 0, 0, 0, 0, 0, 0, 1, 2]);
    assert_eq!(stamp::split(stamped.clone()).0, Some(0x0102));
    assert_eq!(MetadataCommand::decode(stamped), Ok(create_topic()));
}

#[test]
fn a_restored_topic_is_hidden_until_it_obeys_every_erasure() {
    let mut state = cluster();
    let (begin, stale) = (begin_restore(&state), erase(&state));
    apply(&mut state, &begin);
    assert!(!state.topics().contains_key(&copy()));
    let create = MetadataCommand::CreateTopic(create_copy());
    assert_eq!(apply(&mut state, &create), MetadataOutcome::TopicRestoring);
    assert_eq!(apply(&mut state, &stale), MetadataOutcome::SettingsStale);
    let erase = erase(&state);
    assert_eq!(apply(&mut state, &erase), MetadataOutcome::ErasureBegun { id: 1 });
    assert_eq!(apply(&mut state, &finish_restore("plan", 0)), MetadataOutcome::SettingsStale);
    assert_eq!(apply(&mut state, &finish_restore("plan", 2)), MetadataOutcome::Configured);
    assert_eq!(state.topics()[&copy()].lineage.shared_end(topic_id(), 0), Some(7));
    assert_eq!(state.restores().finished.len(), 1);
    apply(&mut state, &MetadataCommand::DeleteTopic { name: copy(), id: COPY_ID });
    assert_eq!(state.restores().finished, []);
}

#[test]
fn an_erasure_begins_in_one_step_with_that_of_copies_whose_restore_has_overtaken_it() {
    let mut state = cluster();
    let (MetadataCommand::Restore(mut begin), stale) = (begin_restore(&state), erase(&state))
    else {
        panic!("it begins a restore");
    };
    let RestoreCommand::Begin { topics, .. } = &mut *begin else { panic!("it begins a restore") };
    let edits = [Edit::parse(COPIES_OF, topic().as_str())];
    let config = TopicConfig::default().edited(&edits, state.settings()).unwrap();
    *topics = vec![(CreateTopic { config, ..create_copy() }, Lineage::default())];
    apply(&mut state, &MetadataCommand::Restore(begin));
    assert_eq!(apply(&mut state, &stale), MetadataOutcome::SettingsStale);
    assert_eq!(state.erasure_id_last(), 0);

    let erase = erase(&state);
    for _ in 0..2 {
        assert_eq!(apply(&mut state, &erase), MetadataOutcome::ErasureBegun { id: 2 });
    }
    let open = state.open_erasures().map(|(id, it)| (id, it.request.topic.clone()));
    assert_eq!(Vec::from_iter(open), [(1, copy()), (2, topic())]);
}

#[test]
fn a_new_backup_has_a_new_folder_and_remembers_the_store_of_the_old_one() {
    let mut state = cluster();
    let (first, begin) = (state.backup_folder(), begin_backup(&state, "s3://second"));
    apply(&mut state, &begin);
    assert_eq!(apply(&mut state, &begin), MetadataOutcome::SettingsStale);
    let second = state.backup_folder();
    assert_eq!(
        [first, second].map(|it| state.store_of(it)),
        [Some("s3://first"), Some("s3://second")]
    );
    let expected = state.settings().overrides(&Scope::Cluster);
    let overrides = expected.clone().with_object_store(None);
    apply(
        &mut state,
        &MetadataCommand::Configure(Configure { scope: Scope::Cluster, expected, overrides }),
    );
    assert_eq!(state.store_of(second), Some("s3://second"));
    assert_eq!(state.store_of(state.backup_folder()), None);
}

#[test]
fn a_recovery_gives_each_topic_a_new_id_but_keeps_its_erasures() {
    let mut state = cluster();
    let (erase, lost) = (erase(&state), state.backup_folder());
    apply(&mut state, &erase);
    let cluster_id = ClusterId(Uuid::from_u128(3));
    let recover = Recover { cluster_id, survivor: node().uuid, kept: Default::default() };
    apply(&mut state, &MetadataCommand::Recover(recover));
    assert!(state.topics().is_empty());
    apply(&mut state, &finish_restore("", 1));
    let recovered = &state.topics()[&topic()];
    assert_ne!(recovered.id, topic_id());
    assert_eq!(
        (recovered.salt(), recovered.lineage.shared_end(topic_id(), 0)),
        (topic_id(), Some(7))
    );
    assert_eq!(state.erasures()[&1].request.topic_id, recovered.id);
    assert_eq!(state.backup_folder(), cluster_id);
    assert_eq!(Vec::from_iter(state.backup().predecessors()), [lost]);
}

#[test]
fn remote_blocks_are_forgotten_only_if_the_log_has_their_records() {
    let records = quipu_batch::records(batch(0)).unwrap();
    let mut builder = BlockBuilder::new(0, true, None);
    let record = records.clone().next().unwrap().unwrap();
    builder.push(records.header(), &record, RecordFacts::default(), || [5; 16]).unwrap();
    let block = Box::new(builder.finish(1, true).unwrap().0);
    let name =
        SegmentName { cluster: cluster_id(), group: GroupId(1_000), generation: 0, random: 9 };
    let segment = Box::new(RemoteSegment::build(name, std::slice::from_ref(&block)).unwrap().0);
    let clean = |generation, step| Clean { time: TIME, generation, step };
    let recall = clean(2, CleanStep::Recall { block });
    let [forget, keep] =
        [(2, 0), (3, 1)].map(|(it, end)| clean(it, CleanStep::Localize { end, bytes: end }));
    is_golden("clean-recall", &recall.encode());
    is_golden("clean-localize", &keep.encode());
    is_golden(
        "clean-restore-with-keys",
        &clean(0, CleanStep::Restore { keeps_keys: true }).encode(),
    );
    assert!(Clean::changes_segments(&keep.encode()) && !Clean::changes_segments(&recall.encode()));
    for is_copy in [true, false] {
        let (mut state, _) = partition();
        let store = CleanStep::Store {
            segment: segment.clone(),
            replaced_bytes: 0,
            frontier: None,
            is_copy,
        };
        let index = state.applied().unwrap().index;
        assert_eq!(index, 1);
        assert!(state.apply_clean(at(2), &clean(0, store)).1);
        assert_eq!(state.clone().apply_clean(at(3), &forget).1, is_copy);
        let mut trimmed = state.clone();
        assert!(trimmed.apply_clean(at(3), &clean(2, CleanStep::Localize { end: 1, bytes: 0 })).1);
        assert_eq!((trimmed.sealed().unwrap().offsets.clone(), trimmed.log_start()), (1..1, 1));
        assert!(state.apply_clean(at(3), &recall).1 && state.apply_clean(at(4), &keep).1);
        assert_eq!(state.sealed().unwrap().remote, None);
    }
}
