//! Checks that no client sees a restored topic before its group offsets, and that the repeat of a
//! finished restore changes nothing.

use crate::violation::Violation;

#[derive(Debug, Default)]
pub struct Observed {
    pub sightings: Vec<Sighting>,
    pub repeats: Vec<Repeat>,
}

/// A client has found a restored topic, and AFTER that fetched a group's offset in it.
#[derive(Debug, Clone)]
pub struct Sighting {
    pub topic: String,
    /// What the client did, as in "was read".
    pub how: &'static str,
    /// Whether the group had an offset at the restore's moment.
    pub is_offset_due: bool,
    pub offset: Option<u64>,
}

/// A group was set back to offset 0, and then the request of a finished restore was sent again.
#[derive(Debug, Clone)]
pub struct Repeat {
    pub topic: String,
    /// Unless the store had lost objects.
    pub refusal: Option<String>,
    pub has_same_id: bool,
    pub offset: Option<u64>,
}

pub fn check(Observed { sightings, repeats }: &Observed) -> Vec<Violation> {
    let early = sightings.iter().filter(|it| it.is_offset_due && it.offset.is_none());
    let early = early.map(|Sighting { topic, how, .. }| {
        ("serves-before-offsets", format!("{topic} {how}, and its group had no offset"))
    });
    let changed = repeats.iter().filter_map(|Repeat { topic, refusal, has_same_id, offset }| {
        let what = match refusal {
            Some(why) => format!("was refused: {why}"),
            None if !has_same_id => "has made another topic".to_owned(),
            None if *offset != Some(0) => format!("has moved a group from 0 to {offset:?}"),
            None => return None,
        };
        Some(("restore-done-again", format!("the repeat of the restore of {topic} {what}")))
    });
    Violation::first_of_each_kind(early.chain(changed))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds_after(change: impl FnOnce(&mut Sighting, &mut Repeat)) -> Vec<String> {
        let topic = String::new;
        let mut sighting =
            Sighting { topic: topic(), how: "", is_offset_due: true, offset: Some(1) };
        let mut repeat =
            Repeat { topic: topic(), refusal: None, has_same_id: true, offset: Some(0) };
        change(&mut sighting, &mut repeat);
        let violations = check(&Observed { sightings: vec![sighting], repeats: vec![repeat] });
        violations.iter().map(|violation| violation.kind().to_owned()).collect()
    }

    #[test]
    fn a_visible_topic_has_the_offsets_of_its_moment() {
        assert!(kinds_after(|_, _| {}).is_empty());
        assert!(kinds_after(|it, _| (it.is_offset_due, it.offset) = (false, None)).is_empty());
        assert_eq!(kinds_after(|it, _| it.offset = None), ["serves-before-offsets"]);
    }

    #[test]
    fn a_repeat_is_answered_and_changes_nothing() {
        for kinds in [
            kinds_after(|_, it| it.offset = Some(1)),
            kinds_after(|_, it| it.has_same_id = false),
            kinds_after(|_, it| it.refusal = Some("it exists".to_owned())),
        ] {
            assert_eq!(kinds, ["restore-done-again"]);
        }
    }
}
