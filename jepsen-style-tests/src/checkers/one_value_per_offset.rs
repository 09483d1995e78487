//! Checks that each offset has one record and each record has one offset.
//!
//! Acknowledgements, reads and final logs must all agree. Two records at one offset mean that
//! consumers see different logs. One record at two offsets means that a retry was written twice,
//! which violates idempotence.

use std::collections::BTreeMap;

use super::layout::Case;
use crate::violation::{LogPosition, Seen, SeenAt, Violation};

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    if let Some(sighting) = case.layout.contradictions.first() {
        let position = LogPosition { partition: case.number, offset: sighting.offset };
        let known = case.layout.slots().find(|(offset, _)| *offset == sighting.offset);
        let known = known.map(|(_, slot)| Seen { value: slot.value, operation: slot.operation });
        let other = Seen { value: sighting.value, operation: sighting.operation };
        let seen = [known.unwrap_or(other), other];
        return Err(Violation::TwoValuesAtOffset { position, seen });
    }
    offsets_of_values(case)
}

fn offsets_of_values(case: &Case<'_>) -> Result<(), Violation> {
    let mut sent: Vec<Option<SeenAt>> = vec![None; case.layout.record_count()];
    let mut unsent: BTreeMap<u64, SeenAt> = BTreeMap::new();
    for (offset, slot) in case.layout.slots() {
        let seen = SeenAt { offset, operation: slot.operation };
        let before = match case.layout.record_number(slot.value) {
            Some(number) => sent[number].replace(seen),
            None => unsent.insert(slot.value, seen),
        };
        if let Some(before) = before {
            let partition = case.number;
            let value = slot.value;
            let seen = [before, seen];
            return Err(Violation::ValueAtTwoOffsets { partition, value, seen });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn two_records_acknowledged_at_one_offset_are_a_violation() {
        let scenario = Scenario::new();
        let first = scenario.appended(&[10, 11], 0);
        let second = scenario.appended(&[12], 1);
        let position = LogPosition { partition: 0, offset: 1 };
        let seen = [Seen { value: 11, operation: first }, Seen { value: 12, operation: second }];
        let expected = Violation::TwoValuesAtOffset { position, seen };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn two_reads_that_saw_different_records_at_one_offset_are_a_violation() {
        let scenario = Scenario::new();
        scenario.completed_read(0, &[1, 2], 2);
        scenario.completed_read(1, &[3], 2);
        let found = scenario.run_check(check).expect_err("a violation");
        assert_eq!(found.kind(), "inconsistent");
    }

    #[test]
    fn one_record_at_two_offsets_is_a_violation() {
        let scenario = Scenario::new();
        let append = scenario.appended(&[7], 0);
        let final_read = scenario.final_read(1, &[7, 7], "a");
        let seen = [(0, append), (1, final_read)];
        let seen = seen.map(|(offset, operation)| SeenAt { offset, operation });
        let expected = Violation::ValueAtTwoOffsets { partition: 0, value: 7, seen };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn consistent_observations_pass() {
        let scenario = Scenario::new();
        scenario.appended(&[1, 2], 0);
        scenario.completed_read(1, &[2], 2);
        scenario.final_read(1, &[1, 2], "a");
        assert_eq!(scenario.run_check(check), Ok(()));
    }
}
