"""Requests that many scenarios need."""

from typing import Any

from messages import Message
from session import Session

EARLIEST, LATEST, MAX_TIMESTAMP = -2, -1, -3
TIMEOUT_MS = 30_000


def new_topic(name: str, partitions: int = 1, settings: dict[str, Any] | None = None) -> Message:
    configs = [{"Name": key, "Value": value} for key, value in (settings or {}).items()]
    return {"Name": name, "NumPartitions": partitions, "ReplicationFactor": 1, "Configs": configs}


def create(
    session: Session, name: str, partitions: int = 1, settings: dict[str, Any] | None = None
) -> str:
    """Creates a topic, waits until its partitions have leaders, and returns its id."""
    answer = session.ask("CreateTopics", Topics=[new_topic(name, partitions, settings)])
    (topic,) = answer["Topics"]
    if topic["ErrorCode"]:
        raise ValueError(f"topic {name} is refused: {topic['ErrorMessage']}")
    wait_for_leaders(session, name, partitions)
    return str(topic["TopicId"])


def wait_for_leaders(session: Session, name: str, partitions: int) -> None:
    def are_led(answer: Message) -> bool:
        return not any(one["ErrorCode"] for one in answer["Topics"][0]["Partitions"])

    ends = [{"PartitionIndex": index, "Timestamp": LATEST} for index in range(partitions)]
    session.wait(are_led, "ListOffsets", ReplicaId=-1, Topics=[{"Name": name, "Partitions": ends}])


def produce(topic: str, records: bytes | None, partition: int = 0, acks: int = -1) -> Message:
    """The fields of a Produce request."""
    data = {"Name": topic, "PartitionData": [{"Index": partition, "Records": records}]}
    return {"Acks": acks, "TimeoutMs": TIMEOUT_MS, "TopicData": [data]}


def list_offsets(topic: str, timestamp: int, partition: int = 0) -> Message:
    """The fields of a ListOffsets request."""
    partitions = [{"PartitionIndex": partition, "Timestamp": timestamp}]
    return {"ReplicaId": -1, "Topics": [{"Name": topic, "Partitions": partitions}]}
