//! The encoding of settings and assignments, that none is written below its feature level, and how
//! concurrent changes are applied.

use node_core::limits::{SETTING_VALUE_BYTES_MAX, SETTINGS_BYTES_MAX};
use node_core::metadata::{Assignment, Configure, ConfigureTopic};
use node_core::settings::{Edit, Overrides, Scope, Settings};

use super::events::is_golden;
use super::*;

/// A cluster of one node, at a level.
fn cluster(level: u16) -> MetadataState {
    let version = NodeVersion::new(format!("0.3.0+levels.1-{level}")).unwrap();
    let members = vec![NodeSpec { version, ..node() }];
    let bootstrap = Bootstrap { cluster_id: cluster_id(), members, coordinators: 1 };
    let mut state = MetadataState::default();
    state.apply(at(0), &MetadataCommand::Bootstrap(bootstrap));
    state
}

fn apply(state: &mut MetadataState, command: &MetadataCommand) -> MetadataOutcome {
    state.apply(at(state.applied().unwrap().index + 1), command)
}

fn edited(config: &TopicConfig, name: &str, value: &str) -> TopicConfig {
    config.edited(&[Edit::parse(name, value)], &Settings::default()).unwrap()
}

fn configure_topic(expected: TopicConfig, config: TopicConfig) -> MetadataCommand {
    let configure = ConfigureTopic { name: topic(), id: topic_id(), expected, config };
    MetadataCommand::ConfigureTopic(configure.into())
}

fn configure(scope: Scope, name: &str, value: &str) -> MetadataCommand {
    let overrides = Settings::default().edited(&scope, &[Edit::parse(name, value)]).unwrap();
    MetadataCommand::Configure(Configure { scope, expected: Overrides::default(), overrides })
}

#[test]
fn settings_and_assignments_are_stored_only_from_their_level_on() {
    let first = edited(&config(), "segment.ms", "5");
    let create = create_topic_with(first.clone());
    let MetadataCommand::CreateTopic(plain) = create_topic() else { panic!("another command") };
    let on_node = Assignment(vec![vec![node().uuid]]);
    let add = AddPartitions { name: topic(), id: topic_id(), partitions: 2 };
    let second = edited(&first, "partitioner", "crc32");
    let commands = [
        ("create-topic-overrides", create),
        ("create-assigned-topic", MetadataCommand::CreateAssignedTopic(plain, on_node.clone())),
        ("add-assigned-partitions", MetadataCommand::AddAssignedPartitions(add, on_node)),
        ("configure-topic", configure_topic(first, second)),
        ("configure", configure(Scope::Cluster, "num.partitions", "6")),
    ];
    let too_low = Err(MetadataOutcome::LevelTooLow { needed: FeatureLevel::SETTINGS });
    let mut state = cluster(5);
    for (name, command) in &commands {
        check_metadata_command(name, command);
        assert_eq!(cluster(4).admits(command), too_low, "{name}");
        apply(&mut state, command);
    }
    check_outcome("configured", MetadataOutcome::Configured);
    check_outcome("settings-stale", MetadataOutcome::SettingsStale);
    check_outcome("settings-full", MetadataOutcome::SettingsFull);
    let topic = &state.topics()[&topic()];
    assert_eq!((topic.partitions.len(), topic.config.partitioner.is_some()), (2, true));
    assert_eq!(state.settings().partitions_default(), 6);
    is_golden("metadata-snapshot-settings", &state.encode_snapshot());
    assert_eq!(MetadataState::decode_snapshot(state.encode_snapshot()), Ok(state));
}

#[test]
fn values_that_the_release_before_cannot_read_need_the_level_too() {
    let state = cluster(4);
    for (pair, is_admitted) in [
        (("max.batch.bytes", "8MiB"), true),
        (("max.batch.bytes", "8388609"), false),
        (("partitioner", "murmur2"), false),
        (("message.timestamp.type", "LogAppendTime"), false),
        (("message.timestamp.after.max.ms", "1h"), false),
    ] {
        let create = create_topic_with(TopicConfig::from_pairs([pair]).unwrap());
        let changes = parse_changes([pair]).unwrap();
        for command in [create, MetadataCommand::AlterTopic { name: topic(), changes }] {
            assert_eq!(state.admits(&command).is_ok(), is_admitted, "{pair:?}");
            assert_eq!(MetadataCommand::decode(command.encode()), Ok(command));
        }
    }
}

#[test]
fn of_two_concurrent_changes_the_second_is_refused_and_a_repeat_is_harmless() {
    let mut state = cluster(5);
    apply(&mut state, &create_topic());
    let of_topic = |name| configure_topic(config(), edited(&config(), name, "5"));
    let of_cluster = |name| configure(Scope::Cluster, name, "5");
    for (first, second) in [
        (of_topic("segment.ms"), of_topic("flush.ms")),
        (of_cluster("num.partitions"), of_cluster("log.roll.ms")),
    ] {
        assert_eq!(apply(&mut state, &first), MetadataOutcome::Configured);
        assert_eq!(apply(&mut state, &second), MetadataOutcome::SettingsStale);
        assert_eq!(apply(&mut state, &first), MetadataOutcome::Configured);
    }
    let now = state.topics()[&topic()].config.clone();
    let keyed = configure_topic(now.clone(), TopicConfig { keys_indexed: true, ..now });
    assert_eq!(
        apply(&mut state, &keyed),
        MetadataOutcome::LevelTooLow { needed: FeatureLevel::KEYS_ON_DISK }
    );
}

#[test]
fn settings_cannot_outgrow_a_snapshot() {
    let mut state = cluster(5);
    let long = format!("1:{}", "1".repeat(SETTING_VALUE_BYTES_MAX - 2));
    let config = edited(&config(), "leader.replication.throttled.replicas", &long);
    let MetadataCommand::CreateTopic(like) = create_topic_with(config) else { panic!("another") };
    let mut outcomes = (0..=SETTINGS_BYTES_MAX / long.len()).map(|number| {
        let name = TopicName::new(format!("t{number}")).unwrap();
        apply(&mut state, &MetadataCommand::CreateTopic(CreateTopic { name, ..like.clone() }))
    });
    let refused = outcomes.find(|outcome| *outcome != MetadataOutcome::TopicCreated);
    assert_eq!(refused, Some(MetadataOutcome::SettingsFull));
}

#[test]
fn the_page_of_settings_names_them_all() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/settings.md");
    let page = fs::read_to_string(page).unwrap();
    let mut definitions = node_core::settings::TOPIC.to_vec();
    definitions.extend(Scope::Cluster.definitions());
    definitions.extend(Scope::Group(GroupName::new("g").unwrap()).definitions());
    let own = node_core::topic_config::Setting::ALL.map(|setting| setting.name());
    for name in definitions.iter().map(|definition| definition.name).chain(own) {
        assert!(page.contains(&format!("`{name}`")), "docs/settings.md lacks {name}");
    }
}
