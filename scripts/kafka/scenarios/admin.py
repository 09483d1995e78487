"""The requests of operators' tools."""

from batches import Producer, batch, record
from messages import Message
from session import Session

from .setup import create, produce


def cluster(session: Session) -> None:
    for version in session.versions("DescribeCluster"):
        session.compare(
            "plain", "DescribeCluster", version, IncludeClusterAuthorizedOperations=True
        )
    session.compare("of controllers", "DescribeCluster", EndpointType=2)
    session.compare("none", "ListTransactions")


def partitions(session: Session) -> None:
    create(session, "operated")
    for topic, index in ("operated", 0), ("operated", 1), ("unknown", 0):
        label = f"{topic}-{index}"
        elected = [{"Topic": topic, "Partitions": [index]}]
        session.compare(label, "ElectLeaders", TopicPartitions=elected)
        session.compare(
            f"{label}, unclean", "ElectLeaders", TopicPartitions=elected, ElectionType=1
        )
        session.compare(label, "DescribeLogDirs", Topics=elected)
        asked = [{"Name": topic, "PartitionIndexes": [index]}]
        session.compare(label, "ListPartitionReassignments", Topics=asked)
        session.compare(label, "DescribeProducers", Topics=asked)
        for replicas in [1], [7], [1, 1], [], None:
            moved = [
                {"Name": topic, "Partitions": [{"PartitionIndex": index, "Replicas": replicas}]}
            ]
            session.compare(f"{label} to {replicas}", "AlterPartitionReassignments", Topics=moved)
    request: Message = {"TransactionalId": None, "TransactionTimeoutMs": -1}
    producer = session.wait(lambda answer: not answer["ErrorCode"], "InitProducerId", **request)
    records = batch(record(0), record(1), producer=Producer(producer["ProducerId"], 0, 0))
    session.ask("Produce", **produce("operated", records))
    asked = [{"Name": "operated", "PartitionIndexes": [0]}]
    session.compare("with a producer", "DescribeProducers", Topics=asked)


def quotas(session: Session) -> None:
    def alter(label: str, entity: str, key: str, value: float, remove: bool = False) -> None:
        entry = {
            "Entity": [{"EntityType": entity, "EntityName": "ada"}],
            "Ops": [{"Key": key, "Value": value, "Remove": remove}],
        }
        session.compare(label, "AlterClientQuotas", Entries=[entry])

    alter("an unknown key", "user", "unknown", 1)
    alter("an unknown entity", "unknown", "producer_byte_rate", 1)
    alter("a negative rate", "user", "producer_byte_rate", -1)
    alter("a rate", "user", "producer_byte_rate", 1_000_000)
    of_ada = [{"EntityType": "user", "Match": "ada"}]
    session.wait(lambda answer: bool(answer["Entries"]), "DescribeClientQuotas", Components=of_ada)
    session.compare("of a user", "DescribeClientQuotas", Components=of_ada)
    session.compare("of all", "DescribeClientQuotas")
    alter("removal", "user", "producer_byte_rate", 0, remove=True)


SCENARIOS = [cluster, partitions, quotas]
