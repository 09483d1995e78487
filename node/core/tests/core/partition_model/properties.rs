//! The property tests that run random logs through the state machine and its model.

use super::*;

fn check_run(mut world: World, steps: &[Step]) {
    for step in steps {
        world.step(step);
        assert_eq!(world.rows.restore(), world.state);
    }
    assert_eq!(world.state.chain_hash(), world.model.chain_hash());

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
