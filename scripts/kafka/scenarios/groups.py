"""Group offsets, and members of classic and of consumer groups."""

import struct
from typing import Any

from batches import batch, record
from messages import Message
from session import Session

from .setup import create, produce


def wait_for_coordinator(session: Session, group: str) -> None:
    session.wait(
        lambda answer: not answer["Coordinators"][0]["ErrorCode"],
        "FindCoordinator",
        CoordinatorKeys=[group],
    )
    session.wait(
        lambda answer: not answer["Groups"][0]["ErrorCode"],
        "OffsetFetch",
        Groups=[{"GroupId": group}],
    )


def commit(group: str, topic: str, offset: int, **fields: Any) -> Message:
    partitions = [{"CommittedOffset": offset, **fields}]
    return {"GroupId": group, "Topics": [{"Name": topic, "Partitions": partitions}]}


def committed(group: str, *topics: str) -> Message:
    """The fields of an OffsetFetch request of any version; without topics it asks for all."""
    asked = [{"Name": topic, "PartitionIndexes": [0, 1]} for topic in topics] or None
    return {"GroupId": group, "Topics": asked, "Groups": [{"GroupId": group, "Topics": asked}]}


def offsets(session: Session) -> None:
    create(session, "consumed", 2)
    session.ask("Produce", **produce("consumed", batch(*map(record, range(20)))))
    wait_for_coordinator(session, "offsets")
    for version in session.versions("FindCoordinator"):
        session.compare("a group", "FindCoordinator", version, Key="g", CoordinatorKeys=["g"])
    for version in session.versions("OffsetCommit"):
        session.compare("plain", "OffsetCommit", version, **commit("offsets", "consumed", version))
    for version in session.versions("OffsetFetch"):
        session.compare("plain", "OffsetFetch", version, **committed("offsets", "consumed"))
    cases = {
        "a lower offset": commit("offsets", "consumed", 1),
        "metadata and an epoch": commit(
            "offsets", "consumed", 2, CommittedMetadata="note", CommittedLeaderEpoch=0
        ),
        "null metadata": commit("offsets", "consumed", 3, CommittedMetadata=None),
        "long metadata": commit("offsets", "consumed", 4, CommittedMetadata="m" * 5000),
        "offset -1": commit("offsets", "consumed", -1),
        "offset -2": commit("offsets", "consumed", -2),
        "an offset after the end": commit("offsets", "consumed", 1000),
        "an unknown partition": commit("offsets", "consumed", 1, PartitionIndex=2),
        "an unknown topic": commit("offsets", "unknown", 1),
        "an unknown member": commit("offsets", "consumed", 5)
        | {"MemberId": "m", "GenerationIdOrMemberEpoch": 3},
    }
    for label, request in cases.items():
        session.ask("OffsetCommit", **commit("offsets", "consumed", 10))
        session.compare(label, "OffsetCommit", **request)
        session.compare(f"after {label}", "OffsetFetch", **committed("offsets"))
    stranger = commit("unknown", "consumed", 1)
    stranger |= {"MemberId": "m", "GenerationIdOrMemberEpoch": 3}
    session.compare("a member of an unknown group", "OffsetCommit", **stranger)
    session.compare("an empty group id", "OffsetCommit", **commit("", "consumed", 1))
    session.compare("an unknown group", "OffsetFetch", **committed("unknown", "consumed"))
    session.compare("an unknown topic", "OffsetFetch", **committed("offsets", "unknown"))
    session.compare("without members", "DescribeGroups", Groups=["offsets", "unknown"])
    for group, topic in ("unknown", "consumed"), ("offsets", "unknown"), ("offsets", "consumed"):
        topics = [{"Name": topic, "Partitions": [{"PartitionIndex": 0}]}]
        session.compare(f"{group} {topic}", "OffsetDelete", GroupId=group, Topics=topics)
    session.compare("after deletion", "OffsetFetch", **committed("offsets", "consumed"))
    session.ask("OffsetCommit", **commit("offsets", "consumed", 10))
    session.compare("without members", "DeleteGroups", GroupsNames=["offsets", "unknown"])


def join(group: str, **fields: Any) -> Message:
    subscription = struct.pack(">hih", 0, 1, 6) + b"joined" + struct.pack(">i", -1)
    return {
        "GroupId": group,
        "SessionTimeoutMs": 60_000,
        "RebalanceTimeoutMs": 60_000,
        "ProtocolType": "consumer",
        "Protocols": [{"Name": "range", "Metadata": subscription}],
        **fields,
    }


def classic_member(session: Session) -> None:
    create(session, "joined", 2)
    wait_for_coordinator(session, "classic")
    member = session.compare("without an id", "JoinGroup", **join("classic"))["MemberId"]
    joined = session.compare("with its id", "JoinGroup", **join("classic", MemberId=member))
    me: Message = {"GroupId": "classic", "MemberId": member, "GenerationId": joined["GenerationId"]}
    as_member = {"MemberId": member, "GenerationIdOrMemberEpoch": joined["GenerationId"]}
    session.compare("before the sync", "OffsetCommit", **commit("classic", "joined", 0) | as_member)
    session.compare("before the sync", "DescribeGroups", Groups=["classic"])
    assignment = struct.pack(">hih", 0, 1, 6) + b"joined" + struct.pack(">iiii", 2, 0, 1, -1)
    assignments = [{"MemberId": member, "Assignment": assignment}]
    named: Message = {"ProtocolType": "consumer", "ProtocolName": "range"}
    session.compare("the leader", "SyncGroup", Assignments=assignments, **me, **named)
    wrong: dict[str, Message] = {
        "a member": {},
        "an old generation": {"GenerationId": 0},
        "an unknown member": {"MemberId": "m"},
        "an unknown group": {"GroupId": "unknown"},
    }
    for label, fields in wrong.items():
        session.compare(label, "Heartbeat", **me | fields)
        session.compare(label, "SyncGroup", **me | fields, **named)
    refused = {
        "an unknown member": join("classic", MemberId="m"),
        "another protocol": join("classic", Protocols=[{"Name": "other"}]),
        "another type": join("classic", ProtocolType="connect"),
        "no protocol": join("classic", Protocols=[]),
        "a short session": join("classic", SessionTimeoutMs=1),
        "an empty group id": join(""),
    }
    for label, request in refused.items():
        session.compare(label, "JoinGroup", **request)
    session.compare("by a member", "OffsetCommit", **commit("classic", "joined", 0) | as_member)
    session.compare("by a stranger", "OffsetCommit", **commit("classic", "joined", 0))
    for version in session.versions("DescribeGroups"):
        request = {"Groups": ["classic"], "IncludeAuthorizedOperations": True}
        session.compare("stable", "DescribeGroups", version, **request)
    session.compare("stable", "ListGroups", StatesFilter=["stable"], TypesFilter=["classic"])
    session.compare("a classic group", "ConsumerGroupDescribe", GroupIds=["classic", "unknown"])
    session.compare("with a member", "DeleteGroups", GroupsNames=["classic"])
    topics = [{"Name": "joined", "Partitions": [{"PartitionIndex": 0}]}]
    session.compare("subscribed", "OffsetDelete", GroupId="classic", Topics=topics)
    leaving = [{"MemberId": member}, {"MemberId": "m"}]
    session.compare("two", "LeaveGroup", GroupId="classic", Members=leaving)
    session.compare("after leaving", "DescribeGroups", Groups=["classic"])


def static_member(session: Session) -> None:
    wait_for_coordinator(session, "static")
    first = session.compare("an instance", "JoinGroup", **join("static", GroupInstanceId="i"))
    me: Message = {"GroupId": "static", "GroupInstanceId": "i"}
    me |= {"MemberId": first["MemberId"], "GenerationId": first["GenerationId"]}
    session.ask("SyncGroup", ProtocolType="consumer", ProtocolName="range", **me)
    session.compare("the instance again", "JoinGroup", **join("static", GroupInstanceId="i"))
    session.compare("a replaced instance", "Heartbeat", **me)
    leaving = [{"GroupInstanceId": "i"}]
    session.compare("by instance", "LeaveGroup", GroupId="static", Members=leaving)


def consumer_member(session: Session) -> None:
    topic_id = create(session, "shared", 2)
    wait_for_coordinator(session, "consumers")
    me: Message = {"GroupId": "consumers", "MemberId": "first-member"}
    joining = me | {"RebalanceTimeoutMs": 60_000, "SubscribedTopicNames": ["shared"]}
    joining |= {"TopicPartitions": []}
    refused: dict[str, Message] = {
        "an unknown assignor": joining | {"ServerAssignor": "other"},
        "an invalid pattern": joining | {"SubscribedTopicRegex": "["},
        "no subscription": joining | {"SubscribedTopicNames": None},
        "an empty group id": joining | {"GroupId": ""},
        "an unknown group": me | {"MemberEpoch": 3},
    }
    for label, request in refused.items():
        session.compare(label, "ConsumerGroupHeartbeat", **request)
    joining |= {"ServerAssignor": "range", "SubscribedTopicNames": ["shared", "a b"]}
    joined = session.wait(
        lambda answer: bool(
            answer["ErrorCode"] or (answer["Assignment"] or {}).get("TopicPartitions")
        ),
        "ConsumerGroupHeartbeat",
        **joining,
    )
    me["MemberEpoch"] = joined["MemberEpoch"]
    owned = [{"TopicId": topic_id, "Partitions": [0, 1]}]
    session.compare("a member", "ConsumerGroupHeartbeat", TopicPartitions=owned, **me)
    stranger: Message = me | {"MemberId": "m"}
    session.compare("an unknown member", "ConsumerGroupHeartbeat", **stranger)
    request = {"GroupIds": ["consumers"], "IncludeAuthorizedOperations": True}
    session.compare("stable", "ConsumerGroupDescribe", **request)
    for label, epoch in ("its epoch", me["MemberEpoch"]), ("a future epoch", 1000):
        as_member = {"MemberId": me["MemberId"], "GenerationIdOrMemberEpoch": epoch}
        session.compare(label, "OffsetCommit", **commit("consumers", "shared", 0) | as_member)
    session.compare("leaving", "ConsumerGroupHeartbeat", **me | {"MemberEpoch": -1})
    assigned: Message = commit("consumers", "shared", 0) | {"MemberId": "assigns-itself"}
    session.compare("by a consumer that assigns itself", "OffsetCommit", **assigned)
    session.compare("empty", "ConsumerGroupDescribe", GroupIds=["consumers"])


SCENARIOS = [offsets, classic_member, static_member, consumer_member]
