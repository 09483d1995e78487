//! The encodings of feature level 9.

use node_core::blocks::{BlockBuilder, RecordFacts, RemoteSegment, SegmentName};
use node_core::metadata::Recover;
use node_core::partition::{Clean, CleanStep, KeyDigest};

use super::events::is_golden;
use super::*;

#[test]
fn a_remote_segment_and_a_restore_have_their_golden_bytes() {
    let mut state = PartitionState::new(CheckpointLimits::default());
    state.apply_append(at(1), &append());
    let records = quipu_batch::records(batch(0)).unwrap();
    let mut builder = BlockBuilder::new(0, true, None);
    let record = records.clone().next().unwrap().unwrap();
    builder.push(records.header(), &record, RecordFacts::default(), || [5; 16]).unwrap();
    let block = builder.finish(1, true).unwrap().0;
    let name =
        SegmentName { cluster: cluster_id(), group: GroupId(1_000), generation: 0, random: 9 };
    let (segment, parts) = RemoteSegment::build(name, std::slice::from_ref(&block)).unwrap();
    let indexes = parts.last().unwrap().clone();
    assert_eq!(segment.read_index(indexes.clone()).unwrap().block_index(0), Ok(block.index));
    assert!(segment.read_index(indexes.slice(1..)).is_err());

    let segment = Box::new(segment);
    let store = CleanStep::Store { segment, replaced_bytes: 0, frontier: None, is_copy: true };
    let keys = vec![(1, KeyDigest::of(topic_id(), b"ada"))];
    let clean = |step| Clean { time: TIME, generation: 0, step };
    is_golden("clean-store", &clean(store.clone()).encode());
    is_golden("clean-restore", &clean(CleanStep::Restore { keeps_keys: false }).encode());
    let steps = [
        store.clone(),
        CleanStep::Erase { topic: topic_id(), keys },
        CleanStep::Restore { keeps_keys: false },
    ];
    for (index, step) in (2..).zip(steps) {
        assert!(state.apply_clean(at(index), &clean(step)).1);
    }
    is_golden("sealed-remote", &state.sealed().unwrap().encode());
    assert_eq!(state.producer_ids().count(), 0);
    // A deposed leader's upload is of an old generation.
    assert!(!state.apply_clean(at(5), &clean(store)).1);
}

#[test]
fn a_recovery_has_its_golden_bytes_and_leaves_one_replica_of_each_group() {
    let version = NodeVersion::new("0.4.0+levels.1-9").unwrap();
    let survivor = NodeSpec { version, ..node() };
    let lost = NodeSpec {
        uuid: NodeUuid(Uuid::from_u128(2)),
        label: NodeLabel(2),
        address: NodeAddress::new("127.0.0.1:7002").unwrap(),
        ..survivor.clone()
    };
    let (mut state, members) = (MetadataState::default(), vec![survivor, lost]);
    let bootstrap = Bootstrap { cluster_id: cluster_id(), members, coordinators: 1 };
    state.apply(at(0), &MetadataCommand::Bootstrap(bootstrap));
    let mut restored = config();
    restored.set_restored_from("cluster/plan", 1);
    state.apply(at(1), &MetadataCommand::FinalizeLevel { level: FeatureLevel::OBJECT_STORE });
    state.apply(at(2), &create_topic_with(restored));
    assert!(state.topics()[&topic()].config.restored_from().is_some());
    let (cluster_id, kept) = (ClusterId(Uuid::from_u128(3)), [(GroupId::METADATA, ReplicaId(1))]);
    let recover = Recover { cluster_id, survivor: node().uuid, kept: kept.into() };
    let recover = MetadataCommand::Recover(recover);
    is_golden("recover", &recover.encode());
    is_golden("skip-producer-ids", &MetadataCommand::SkipProducerIds { known_end: 7 }.encode());

    state.apply(at(3), &recover);
    for group in state.groups().values() {
        assert_eq!(Vec::from_iter(group.replicas.iter().map(|it| it.node)), [node().uuid]);
    }
    assert_eq!(state.topics()[&topic()].config.restored_from(), None);
    assert!(state.producer_next() > u64::from(u32::MAX));
    assert_eq!(MetadataState::decode_snapshot(state.encode_snapshot()), Ok(state));
}
