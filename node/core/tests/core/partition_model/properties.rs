//! The property tests that run random logs through the state machine and its model.

use node_core::limits::CHECKPOINTS_FINE;
use node_core::partition::ProducerSummary;

use super::*;

fn check_run(mut world: World, steps: &[Step]) {
    for step in steps {
        world.step(step);
        assert_eq!(world.rows.restore(), world.state);
    }
    assert_eq!(world.state.chain_hash(), world.model.chain_hash());
    assert_eq!(world.state.checkpoint_limits(), LIMITS);
    for (id, row) in &world.rows.producers {
        let sequence_last = ProducerSummary::decode(row.clone()).unwrap().sequence_last;
        let sequence_end = world.model.producers[&id.0].sequence_end();
        assert_eq!(u64::from(sequence_last), (sequence_end - 1) % CIRCLE);
    }

    let checkpoint = world.state.checkpoint();
    assert_eq!(PartitionState::from_checkpoint(checkpoint.clone()).unwrap(), world.state);

    let mut other = PartitionState::new(LIMITS);
    for (index, entry) in world.entries.iter().enumerate() {
        apply(&mut other, World::position(index), entry);
    }
    assert_eq!(other.checkpoint(), checkpoint, "two replicas of one log");
    for checkpoint in world.checkpoints.iter().rev().take(6) {
        world.check_replica_that_begins_with(checkpoint);
    }
}

proptest! {
    #[test]
    fn the_state_is_that_of_the_naive_model(
        steps in proptest::collection::vec(any_step(), 1..60),
    ) {
        check_run(World::new(), &steps);
        check_run(World::keyed(), &steps);
    }

    #[test]
    fn the_state_is_that_of_the_naive_model_over_many_entries_of_one_kind(
        steps in proptest::collection::vec(any_step(), 1..10),
        plan in any_plan(),
        times in 60_usize..150,
    ) {
        let next = Plan { intent: Intent::Next, condition: None, ..plan };
        let many = Step::Append { time_step_ms: 1, plans: vec![next] };
        let steps = [vec![many; times], steps].concat();
        check_run(World::new(), &steps);
        check_run(World::keyed(), &steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn the_state_is_that_of_the_naive_model_where_sequences_wrap(
        steps in proptest::collection::vec(any_step(), 20..60),
    ) {
        check_run(World::near_wrap(), &steps);
    }
}

#[test]
fn a_checkpoint_that_a_trim_makes_thins_out_older_ones() {
    let mut world = World::new();
    for _ in 0..=CHECKPOINTS_FINE {
        world.step(&Step::Append { time_step_ms: 0, plans: vec![Plan::next(1)] });
        world.step(&Step::Trim { time_step_ms: 60_000, percent: 0 });
    }
    assert_eq!(world.rows.checkpoints[0].number, 2);
}
