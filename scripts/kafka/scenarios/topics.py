"""Topics and their settings."""

from typing import Any

from messages import Message
from session import Session

from .setup import TIMEOUT_MS, create, new_topic, wait_for_leaders

TOPIC = 2
SET, DELETE, APPEND, SUBTRACT = range(4)
UNKNOWN_ID = "0123456789abcdef" * 2


def metadata(session: Session) -> None:
    topic_id = create(session, "described", 2)
    for version in session.versions("Metadata"):
        session.compare("of a topic", "Metadata", version, Topics=[{"Name": "described"}])
    cases: dict[str, list[Message]] = {
        "of no topic": [],
        "of an unknown topic": [{"Name": "unknown"}],
        "of an invalid name": [{"Name": "a b"}],
        "of a name twice": [{"Name": "described"}] * 2,
        "by id": [{"Name": None, "TopicId": topic_id}],
        "by an unknown id": [{"Name": None, "TopicId": UNKNOWN_ID}],
    }
    for label, topics in cases.items():
        session.compare(label, "Metadata", Topics=topics, AllowAutoTopicCreation=False)
    operations: Message = {
        "IncludeClusterAuthorizedOperations": True,
        "IncludeTopicAuthorizedOperations": True,
    }
    session.compare("with operations", "Metadata", 10, Topics=[{"Name": "described"}], **operations)


def creation(session: Session) -> None:
    create(session, "exists")
    placed = {"NumPartitions": -1, "ReplicationFactor": -1}

    def on(*brokers: int, index: int = 0) -> Message:
        return {"Assignments": [{"PartitionIndex": index, "BrokerIds": list(brokers)}]}

    cases: dict[str, Message] = {
        "plain": {},
        "with defaults": placed,
        "existing": {"Name": "exists"},
        "empty name": {"Name": ""},
        "dot": {"Name": "."},
        "invalid name": {"Name": "a b"},
        "long name": {"Name": "n" * 250},
        "no partitions": {"NumPartitions": 0},
        "negative partitions": {"NumPartitions": -2},
        "no replicas": {"ReplicationFactor": 0},
        "too many replicas": {"ReplicationFactor": 5},
        "placed": placed | on(1),
        "placed and counted": on(1),
        "placed on an unknown broker": placed | on(7),
        "placed twice on a broker": placed | on(1, 1),
        "placed nowhere": placed | on(),
        "placed without partition 0": placed | on(1, index=1),
    }
    for number, (label, fields) in enumerate(cases.items()):
        topic = new_topic(f"created-{number}", 2) | fields
        session.compare(f"{label}, validated", "CreateTopics", 4, Topics=[topic], validateOnly=True)
        session.compare(label, "CreateTopics", 4, Topics=[topic])
    session.compare("twice", "CreateTopics", Topics=[new_topic("twice")] * 2)
    topic = new_topic("told", 3, {"retention.ms": "1000"})
    session.compare("with settings, validated", "CreateTopics", Topics=[topic], validateOnly=True)
    session.compare("with settings", "CreateTopics", Topics=[topic])


def growth(session: Session) -> None:
    create(session, "grows", 2)
    cases: dict[str, Message] = {
        "fewer": {"Count": 1},
        "as many": {"Count": 2},
        "unknown": {"Name": "unknown"},
        "with too few placements": {"Count": 4, "Assignments": [{"BrokerIds": [1]}]},
        "on an unknown broker": {"Assignments": [{"BrokerIds": [7]}]},
        "placed": {"Assignments": [{"BrokerIds": [1]}]},
    }
    for label, fields in cases.items():
        topics = [{"Name": "grows", "Count": 3, "Assignments": None} | fields]
        request: Message = {"Topics": topics, "TimeoutMs": TIMEOUT_MS}
        session.compare(f"{label}, validated", "CreatePartitions", ValidateOnly=True, **request)
        session.compare(label, "CreatePartitions", **request)
    wait_for_leaders(session, "grows", 3)
    session.compare("after growth", "Metadata", Topics=[{"Name": "grows"}])
    twice = [{"Name": "grows", "Count": 4, "Assignments": None}] * 2
    session.compare("twice", "CreatePartitions", Topics=twice, TimeoutMs=TIMEOUT_MS)


def deletion(session: Session) -> None:
    ids = [create(session, f"deleted-{number}") for number in range(3)]
    cases: dict[str, list[Message]] = {
        "twice": [{"Name": "deleted-2"}] * 2,
        "by name and id": [{"Name": "deleted-2", "TopicId": ids[2]}],
        "by name": [{"Name": "deleted-0"}],
        "by id": [{"TopicId": ids[1]}],
        "unknown": [{"Name": "unknown"}],
        "by an unknown id": [{"TopicId": UNKNOWN_ID}],
        "by nothing": [{}],
    }
    for label, topics in cases.items():
        session.compare(label, "DeleteTopics", Topics=topics, TimeoutMs=TIMEOUT_MS)


def resource(name: str, **fields: Any) -> list[Message]:
    return [{"ResourceType": TOPIC, "ResourceName": name, **fields}]


def every_setting(session: Session) -> None:
    create(session, "defaults")
    everything = resource("defaults", ConfigurationKeys=None)
    session.compare("defaults", "DescribeConfigs", Resources=everything)
    some = resource("defaults", ConfigurationKeys=["segment.ms", "unknown"])
    session.compare("by name", "DescribeConfigs", Resources=some)
    for name in "unknown", "a b":
        unknown = resource(name, ConfigurationKeys=None)
        session.compare(f"of topic {name}", "DescribeConfigs", Resources=unknown)
    settings: list[tuple[str | None, ...]] = [
        ("cleanup.policy", "compact,delete", "compact, delete", "tidy", ""),
        ("compression.type", "zstd", "uncompressed", "brotli"),
        ("max.message.bytes", "10485760", "0", "-1", "3000000000"),
        ("message.timestamp.type", "LogAppendTime", "now"),
        ("min.cleanable.dirty.ratio", "0.01", "2"),
        ("min.insync.replicas", "3", "0"),
        ("preallocate", "TRUE", "yes"),
        ("retention.bytes", "-1", "0", "-2", "1k"),
        ("retention.ms", "-1", "0", " 5 ", "-2", "1d", None),
        ("segment.bytes", "1048576", "1"),
        ("unclean.leader.election.enable", "true"),
        ("unknown", "1"),
    ]
    for setting, *values in settings:
        for value in values:
            topics = [new_topic("validated", 1, {str(setting): value})]
            session.compare(
                f"{setting}={value}", "CreateTopics", 4, Topics=topics, validateOnly=True
            )


def changes(session: Session) -> None:
    create(session, "changed", 1, {"segment.ms": "600000"})
    watched = ["cleanup.policy", "segment.ms", "min.insync.replicas", "delete.retention.ms"]
    steps: dict[str, list[tuple[str, int, str | None]]] = {
        "set": [("min.insync.replicas", SET, "2"), ("segment.ms", SET, "700000")],
        "append": [("cleanup.policy", APPEND, "compact")],
        "append again": [("cleanup.policy", APPEND, "compact")],
        "subtract": [("cleanup.policy", SUBTRACT, "delete")],
        "append to a number": [("segment.ms", APPEND, "1")],
        "delete": [("segment.ms", DELETE, None), ("preallocate", DELETE, None)],
        "delete an unknown": [("unknown", DELETE, None)],
        "one invalid of two": [("segment.ms", SET, "900000"), ("retention.ms", SET, "soon")],
        "twice": [("segment.ms", SET, "800000")] * 2,
        "set to null": [("segment.ms", SET, None)],
    }
    for number, (label, step) in enumerate(steps.items()):
        configs = [{"Name": name, "ConfigOperation": how, "Value": to} for name, how, to in step]
        altered = resource("changed", Configs=configs)
        session.compare(label, "IncrementalAlterConfigs", Resources=altered)
        wait_for_changes(session, number)
        described = resource("changed", ConfigurationKeys=watched)
        session.compare(f"after {label}", "DescribeConfigs", Resources=described)
    replaced = [{"Name": "delete.retention.ms", "Value": "5"}]
    session.compare("replace", "AlterConfigs", Resources=resource("changed", Configs=replaced))
    wait_for_changes(session, len(steps))
    session.compare("after replace", "DescribeConfigs", Resources=described)
    session.compare("unknown", "AlterConfigs", Resources=resource("unknown", Configs=replaced))


def wait_for_changes(session: Session, number: int) -> None:
    """Brokers apply changes in order, so a later one that shows proves the earlier ones."""
    marker = [{"Name": "flush.ms", "ConfigOperation": SET, "Value": str(number)}]
    session.ask("IncrementalAlterConfigs", Resources=resource("changed", Configs=marker))
    session.wait(
        lambda answer: answer["Results"][0]["Configs"][0]["Value"] == str(number),
        "DescribeConfigs",
        Resources=resource("changed", ConfigurationKeys=["flush.ms"]),
    )


SCENARIOS = [metadata, creation, growth, deletion, every_setting, changes]
