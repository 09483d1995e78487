//! What a head says of the topics that its own was restored or recovered from, and how many offsets
//! two heads of different topics therefore share (docs/adr/0022-identity-of-topics.md).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Head;

/// An earlier topic, of whose partition the head's has the first `size` offsets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ancestor {
    pub topic_id: String,
    /// The moment as of which it was restored; `None` if it was recovered.
    pub as_of_ms: Option<u64>,
    pub size: u64,
}

/// A restore, or without a moment a recovery. Its text completes "the topic was".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restore {
    pub as_of_ms: Option<u64>,
}

/// Returns the restore at which `later` has left the history of `earlier`, and how many offsets
/// they share. `earlier` may be of an ancestor, or of another restore of one.
pub(crate) fn shared(earlier: &Head, later: &Head) -> Option<(Restore, u64)> {
    let ancestors = earlier.ancestors.iter().map(|it| (&it.topic_id, it.size));
    [(&earlier.topic_id, u64::MAX)].into_iter().chain(ancestors).find_map(|(id, size)| {
        let common = later.ancestors.iter().find(|it| it.topic_id == *id)?;
        Some((Restore { as_of_ms: common.as_of_ms }, common.size.min(size)))
    })
}

impl fmt::Display for Restore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(ms) = self.as_of_ms else { return f.write_str("recovered from one node") };
        write!(f, "restored as of {}", quipu_event::rfc3339(ms.try_into().unwrap_or(i64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Base64, Consistency, Proof, ProofError, root_of};

    const KEY: [u8; 32] = [1; 32];
    const RESTORE: Restore = Restore { as_of_ms: Some(2_000) };

    /// The head of a topic `old` with one leaf.
    fn old(time_ms: u64) -> Head {
        let (topic_id, root) = ("old".to_owned(), Base64([7; 32]));
        Head { topic_id, size: 1, root, time_ms, ..Head::default() }.signed(&KEY)
    }

    /// A proof of two leaves, which says that the first `size` are those of `old`.
    fn restored(first_leaf: u8, size: u64, as_of_ms: Option<u64>) -> Proof {
        let ancestors = vec![Ancestor { topic_id: "old".to_owned(), as_of_ms, size }];
        let (topic_id, root) = ("new".to_owned(), Base64(root_of(&[[first_leaf; 32], [8; 32]])));
        let head = Head { topic_id, size: 2, root, ancestors, ..Head::default() }.signed(&KEY);
        let extends = Some(Consistency { size: 1, path: vec![Base64([8; 32])] });
        Proof { head, event: None, extends }
    }

    #[test]
    fn a_head_without_ancestors_is_that_of_earlier_releases() {
        let released = include_str!("../tests/golden/head-1.json").trim();
        let proof: Proof = serde_json::from_str(released).unwrap();
        assert_eq!(proof.check(None), Ok(()));
        assert_eq!(serde_json::to_string(&proof).unwrap(), released);
    }

    #[test]
    fn a_head_extends_over_a_restore_that_has_kept_its_offsets() {
        let proof = restored(7, 1, RESTORE.as_of_ms);
        assert_eq!(proof.check(Some(&old(1_000))), Ok(()));
        let unrelated = Head { topic_id: "other".to_owned(), ..old(1_000) }.signed(&KEY);
        assert_eq!(proof.check(Some(&unrelated)), Err(ProofError::OtherLog));
    }

    #[test]
    fn a_loss_and_new_leaves_are_told_from_a_change() {
        let lost = restored(9, 0, RESTORE.as_of_ms).check(Some(&old(3_000))).unwrap_err();
        assert_eq!(lost, ProofError::Lost { restore: RESTORE, offset_first: 0, offset_last: 0 });
        assert!(lost.to_string().starts_with("the topic was restored as of 1970-01-01T00:00:02"));
        let other_leaf = restored(9, 1, RESTORE.as_of_ms);
        assert_eq!(other_leaf.check(Some(&old(1_000))), Err(ProofError::NotExtended { size: 1 }));
        let new_leaves = |restore| Err(ProofError::NewLeaves { restore, size: 1 });
        assert_eq!(other_leaf.check(Some(&old(3_000))), new_leaves(RESTORE));
        let recovered = restored(9, 1, None).check(Some(&old(1_000)));
        assert_eq!(recovered, new_leaves(Restore { as_of_ms: None }));
    }

    #[test]
    fn two_restores_of_one_topic_share_what_both_have_of_it() {
        let first = Head { topic_id: "first".to_owned(), ..restored(7, 1, Some(1)).head };
        let checked = restored(7, 2, RESTORE.as_of_ms).check(Some(&first.signed(&KEY)));
        let lost = ProofError::Lost { restore: RESTORE, offset_first: 1, offset_last: 1 };
        assert_eq!(checked, Err(lost));
    }

    #[test]
    fn ancestors_are_signed() {
        let changes: [fn(&mut Vec<Ancestor>); 4] = [
            |all| all[0].size = 2,
            |all| all[0].as_of_ms = None,
            |all| all[0].topic_id.push('x'),
            Vec::clear,
        ];
        for change in changes {
            let mut proof = restored(7, 1, RESTORE.as_of_ms);
            change(&mut proof.head.ancestors);
            assert_eq!(proof.check(None), Err(ProofError::Signature { size: 2 }));
        }
    }

    #[test]
    fn another_key_must_be_trusted() {
        let mut proof = restored(7, 1, RESTORE.as_of_ms);
        proof.head = proof.head.signed(&[2; 32]);
        let earlier = old(1_000);
        assert_eq!(proof.check(Some(&earlier)), Err(ProofError::OtherKey { restore: RESTORE }));
        assert_eq!(proof.check_with_key(Some(&earlier), Some(&proof.head.public_key.0)), Ok(()));
    }
}
