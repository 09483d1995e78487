//! `quipu topic`: creates, lists, describes, alters and deletes topics.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use quipu_client::{Ancestor, Client, NewTopic, Offsets, Partition, Position, Topic};
use quipu_command::args::GlobalArgs;
use quipu_command::args::values::Setting;
use quipu_command::output::table::{Column, NONE, grouped, table, time};
use quipu_command::output::{note, print, print_json, print_line};
use serde_json::json;
use tokio::time::Instant;

use crate::args::{CreateArgs, TopicCommand};
use crate::commands::{confirm, connect, is_json};

/// Timeout for optional details, so that a leaderless partition or an unavailable group coordinator
/// doesn't block the description.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of concurrent offset lookups.
const OFFSETS_AT_ONCE: usize = 32;

/// Ends a description by default, since a record may remain visible past its retention.
const RETENTION_NOTE: &str = "Retention works in steps: a record past its limit may stay until\n\
    the step it belongs to is over, at most checkpoint.bytes or checkpoint.ms later.";

/// Replaces [`RETENTION_NOTE`] for `cleanup.policy=compact`.
const COMPACTION_NOTE: &str = "With cleanup.policy=compact this topic keeps at least the last\n\
    record of each key, whatever its retention.";

/// Replaces [`RETENTION_NOTE`] for an empty `cleanup.policy`.
const NO_CLEANUP_NOTE: &str = "With an empty cleanup.policy this topic keeps all records.";

/// Replaces [`RETENTION_NOTE`] if the caller may not see the retention settings.
const HIDDEN_NOTE: &str = "The other settings need the permission describe-configs.";

/// Printed after a topic without a partitioner got a key index.
const PARTITIONER_NOTE: &str = "keys are looked up by murmur2; set partitioner=crc32 if librdkafka \
    wrote them with its default, and otherwise partitioner=murmur2";

/// Printed after partitions were added.
const KEYS_NOTE: &str = "New records of a key may go to another partition than its older ones.\n\
    Running producers use the new partitions within a minute.";

pub(super) async fn run(global: &GlobalArgs, command: TopicCommand) -> anyhow::Result<()> {
    match command {
        TopicCommand::Create(args) => create(global, args).await,
        TopicCommand::Ls => list(global).await,
        TopicCommand::Describe { topic } => {
            let client = connect(global).await?;
            let (topic, lineage) = client.admin().describe_with_lineage(&topic).await?;
            describe(global, &client, &topic, &lineage.ancestors).await
        }
        TopicCommand::Set { topic, settings } => {
            let client = connect(global).await?;
            let sets_keys = settings.iter().any(|set| set.name == "keys" && set.value == "indexed");
            let settings = settings.into_iter().map(|Setting { name, value }| (name, value));
            let topic = client.admin().alter_topic(&topic, settings).await?;
            let is_unchecked = topic.configs.get("partitioner").is_none_or(|name| name == "none");
            if sets_keys && is_unchecked && topic.partitions.len() > 1 {
                note(PARTITIONER_NOTE);
            }
            // The change is made, also if its caller may not describe the topic.
            let described = client.admin().describe_with_lineage(&topic.name).await;
            let lineage = described.map(|(_, lineage)| lineage).unwrap_or_default();
            describe(global, &client, &topic, &lineage.ancestors).await
        }
        TopicCommand::Partitions { topic, count } => add_partitions(global, &topic, count).await,
        TopicCommand::Rm { topic, yes } => remove(global, &topic, yes).await,
    }
}

async fn add_partitions(global: &GlobalArgs, name: &str, count: u32) -> anyhow::Result<()> {
    let admin = connect(global).await?.admin();
    let before = admin.describe_topic(name).await?.partitions.len();
    let now = admin.add_partitions(name, count).await?.partitions.len();
    if is_json(global) {
        let named = json!({ "topic": name, "partitions": now, "partitions_before": before });
        return print_json(&named);
    }
    if now == before {
        return print_line(&format!("topic {name} already had {now} partitions"));
    }
    print_line(&format!("topic {name} has {now} partitions now, {before} before"))?;
    print_line(KEYS_NOTE)
}

async fn remove(global: &GlobalArgs, topic: &str, yes: bool) -> anyhow::Result<()> {
    confirm::is_possible("topic", topic, yes)?;
    let client = connect(global).await?;
    let readers = readers(&client, topic).await;
    let known = match readers.as_deref() {
        Some([]) | None => String::new(),
        Some(readers) => format!("groups that read it: {}", readers.join(", ")),
    };
    confirm::deletion_with_warning("topic", topic, yes, &known)?;
    if let Some(warning) = client.admin().delete_topic_with_warning(topic).await? {
        note(&warning);
    }
    if is_json(global) {
        return print_json(&json!({ "topic": topic, "deleted": true, "groups": readers }));
    }
    print_line(&format!("deleted topic {topic}"))?;
    if known.is_empty() { Ok(()) } else { print_line(&known) }
}

/// Returns the consumer groups that read a topic, or `None` on an error or timeout.
async fn readers(client: &Client, topic: &str) -> Option<Vec<String>> {
    let groups = client.groups();
    let listed = tokio::time::timeout(DETAILS_TIMEOUT, groups.list_readers(topic)).await;
    listed.ok()?.ok()?
}

async fn create(global: &GlobalArgs, args: CreateArgs) -> anyhow::Result<()> {
    let configs: BTreeMap<String, String> =
        args.settings.into_iter().map(|setting| (setting.name, setting.value)).collect();
    let new = NewTopic {
        name: args.topic,
        partitions: args.partitions,
        replication_factor: args.replication.unwrap_or(0),
        configs,
    };
    let topic = connect(global).await?.admin().create_topic(new).await?;
    if is_json(global) {
        return print_json(&json!({
            "topic": topic.name,
            "topic_id": topic.topic_id,
            "partitions": topic.partitions.len(),
            "replication_factor": topic.replication_factor,
            "configs": topic.configs,
        }));
    }
    let partitions = topic.partitions.len();
    print_line(&format!(
        "created topic {}: {partitions} partition{}, replication factor {}",
        topic.name,
        if partitions == 1 { "" } else { "s" },
        topic.replication_factor
    ))
}

async fn list(global: &GlobalArgs) -> anyhow::Result<()> {
    let topics = connect(global).await?.admin().list_topics().await?;
    if is_json(global) {
        for topic in topics {
            print_json(&json!({
                "topic": topic.name,
                "partitions": topic.partitions,
                "replication_factor": topic.replication_factor,
            }))?;
        }
        return Ok(());
    }
    let columns = [Column::Text("topic"), Column::Number("partitions"), Column::Number("replicas")];
    let rows = topics.into_iter().map(|topic| {
        vec![topic.name, topic.partitions.to_string(), topic.replication_factor.to_string()]
    });
    print(table(&columns, rows).as_bytes())
}

async fn describe(
    global: &GlobalArgs,
    client: &Client,
    topic: &Topic,
    ancestors: &[Ancestor],
) -> anyhow::Result<()> {
    let until = Instant::now() + DETAILS_TIMEOUT;
    let partitions = futures::stream::iter(&topic.partitions)
        .map(|partition| async move {
            let request = client.list_offsets(&topic.name, partition.partition, Position::Latest);
            let offsets = tokio::time::timeout_at(until, request).await;
            (partition, offsets.ok().and_then(Result::ok))
        })
        .buffered(OFFSETS_AT_ONCE)
        .collect();
    let (partitions, readers): (Vec<_>, _) =
        futures::join!(partitions, readers(client, &topic.name));
    if is_json(global) {
        return print_json(&description_json(topic, ancestors, &partitions, readers.as_deref()));
    }
    print(description(topic, ancestors, &partitions, readers.as_deref()).as_bytes())
}

fn description_json(
    topic: &Topic,
    ancestors: &[Ancestor],
    partitions: &[(&Partition, Option<Offsets>)],
    readers: Option<&[String]>,
) -> serde_json::Value {
    let partitions: Vec<_> = partitions
        .iter()
        .map(|(partition, offsets)| {
            json!({
                "partition": partition.partition,
                "group": partition.group,
                "leader": partition.leader,
                "leader_epoch": partition.leader_epoch,
                "replicas": partition.replicas,
                "log_start_offset": offsets.map(|offsets| offsets.log_start_offset),
                "high_watermark": offsets.map(|offsets| offsets.high_watermark),
            })
        })
        .collect();
    let ancestors = Vec::from_iter(ancestors.iter().map(|it| {
        json!({ "topic_id": it.topic_id, "as_of_ms": it.as_of_ms, "end_offsets": it.end_offsets })
    }));
    json!({
        "topic": topic.name,
        "topic_id": topic.topic_id,
        "replication_factor": topic.replication_factor,
        "configs": topic.configs,
        "partitions": partitions,
        "groups": readers,
        "ancestors": ancestors,
    })
}

fn description(
    topic: &Topic,
    ancestors: &[Ancestor],
    partitions: &[(&Partition, Option<Offsets>)],
    readers: Option<&[String]>,
) -> String {
    let mut text = format!(
        "topic {} ({}), replication factor {}\n",
        topic.name, topic.topic_id, topic.replication_factor
    );
    for Ancestor { topic_id, as_of_ms, end_offsets, .. } in ancestors {
        let how = match as_of_ms {
            Some(_) => format!("restored from {topic_id} as of {}", time(*as_of_ms)),
            None => format!("recovered from {topic_id}"),
        };
        let ends = Vec::from_iter(end_offsets.iter().map(u64::to_string)).join(", ");
        text.push_str(&format!("{how}, with its records below the offsets {ends}\n"));
    }
    for (name, value) in &topic.configs {
        text.push_str(&format!("  {name}={value}\n"));
    }
    text.push('\n');
    let columns = [
        Column::Number("partition"),
        Column::Number("leader"),
        Column::Number("epoch"),
        Column::Text("replicas"),
        Column::Number("start"),
        Column::Number("end"),
    ];
    let rows = partitions.iter().map(|(partition, offsets)| {
        let replicas: Vec<String> = partition.replicas.iter().map(u64::to_string).collect();
        vec![
            partition.partition.to_string(),
            partition.leader.map_or(NONE.to_owned(), |leader| leader.to_string()),
            partition.leader_epoch.to_string(),
            replicas.join(","),
            offsets.map_or(NONE.to_owned(), |offsets| grouped(offsets.log_start_offset)),
            offsets.map_or(NONE.to_owned(), |offsets| grouped(offsets.high_watermark)),
        ]
    });
    text.push_str(&table(&columns, rows));
    let readers = match readers {
        Some([]) => "none".to_owned(),
        Some(readers) => readers.join(", "),
        None => "not known at this moment".to_owned(),
    };
    text.push_str(&format!("\ngroups that read it: {readers}\n\n"));
    text.push_str(match topic.configs.get("cleanup.policy").map(String::as_str) {
        Some("compact") => COMPACTION_NOTE,
        Some("") => NO_CLEANUP_NOTE,
        None if !topic.configs.contains_key("retention.ms") => HIDDEN_NOTE,
        _ => RETENTION_NOTE,
    });
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn a_description_has_settings_partitions_readers_and_the_note_on_retention() {
        let topic = Topic {
            name: "flights".to_owned(),
            topic_id: "5c1f".to_owned(),
            replication_factor: 3,
            configs: [("retention.ms".to_owned(), "-1".to_owned())].into(),
            partitions: vec![
                Partition {
                    partition: 0,
                    group: 11,
                    leader: Some(2),
                    leader_address: None,
                    leader_epoch: 4,
                    replicas: vec![2, 3, 1],
                },
                Partition {
                    partition: 1,
                    group: 12,
                    leader: None,
                    leader_address: None,
                    leader_epoch: 1,
                    replicas: vec![3, 1, 2],
                },
            ],
        };
        let offsets = Offsets { offset: 2_011, log_start_offset: 0, high_watermark: 2_011 };
        let partitions = [(&topic.partitions[0], Some(offsets)), (&topic.partitions[1], None)];
        let readers = ["billing", "board"].map(str::to_owned);
        expect![[r#"
            topic flights (5c1f), replication factor 3
              retention.ms=-1

            PARTITION  LEADER  EPOCH  REPLICAS  START    END
                    0       2      4  2,3,1         0  2,011
                    1       -      1  3,1,2         -      -

            groups that read it: billing, board

            Retention works in steps: a record past its limit may stay until
            the step it belongs to is over, at most checkpoint.bytes or checkpoint.ms later.
        "#]]
        .assert_eq(&description(&topic, &[], &partitions, Some(&readers)));
        assert!(description(&topic, &[], &partitions, Some(&[])).contains("read it: none\n"));
        assert!(description(&topic, &[], &partitions, None).contains("read it: not known"));
        let configs = [("cleanup.policy".to_owned(), "compact".to_owned())].into();
        let compacted = Topic { configs, ..topic.clone() };
        let described = description(&compacted, &[], &[], None);
        assert!(
            described.ends_with("record of each key, whatever its retention.\n"),
            "{described}"
        );
        let hidden = Topic { configs: BTreeMap::new(), ..topic.clone() };
        assert!(description(&hidden, &[], &[], None).ends_with("describe-configs.\n"));
    }
}
