//! The steps of a random schedule.

use proptest::prelude::*;

/// One step. The `u8` fields select among the existing processes, duplicates or topics.
#[derive(Debug, Clone)]
pub(super) enum Step {
    Start {
        topics: u8,
        instance: Option<u8>,
        slow: bool,
        kafka: bool,
    },
    Heartbeat {
        who: u8,
        answer_lost: bool,
    },
    /// The network duplicates a heartbeat, and delivers the copy later.
    Copy {
        who: u8,
    },
    DeliverCopy {
        which: u8,
    },
    Resubscribe {
        who: u8,
        topics: u8,
    },
    FinishGivingUp {
        who: u8,
    },
    Leave {
        who: u8,
        stays: bool,
    },
    /// The process stops sending heartbeats, but may keep committing.
    Hang {
        who: u8,
    },
    Expire {
        who: u8,
    },
    Consume {
        who: u8,
    },
    Commit {
        who: u8,
    },
    Grow {
        topic: u8,
    },
    Recreate {
        topic: u8,
    },
    UpdateTopics,
    Restore,
}

pub(super) fn any_step() -> impl Strategy<Value = Step> {
    let b = any::<u8>;
    prop_oneof![
        4 => (1_u8..8, proptest::option::weighted(0.3, 0_u8..3), any::<bool>(), any::<bool>())
            .prop_map(|(topics, instance, slow, kafka)| {
                Step::Start { topics, instance, slow, kafka }
            }),
        20 => (b(), proptest::bool::weighted(0.2))
            .prop_map(|(who, answer_lost)| Step::Heartbeat { who, answer_lost }),
        3 => b().prop_map(|who| Step::Copy { who }),
        4 => b().prop_map(|which| Step::DeliverCopy { which }),
        2 => (b(), 1_u8..8).prop_map(|(who, topics)| Step::Resubscribe { who, topics }),
        6 => b().prop_map(|who| Step::FinishGivingUp { who }),
        2 => (b(), any::<bool>()).prop_map(|(who, stays)| Step::Leave { who, stays }),
        2 => b().prop_map(|who| Step::Hang { who }),
        2 => b().prop_map(|who| Step::Expire { who }),
        8 => b().prop_map(|who| Step::Consume { who }),
        12 => b().prop_map(|who| Step::Commit { who }),
        1 => (0_u8..3).prop_map(|topic| Step::Grow { topic }),
        1 => (0_u8..3).prop_map(|topic| Step::Recreate { topic }),
        2 => Just(Step::UpdateTopics),
        2 => Just(Step::Restore),
    ]
}
