"""Sends the same requests to a real Kafka broker and to a Quipu node, and compares the answers
field by field. Only the differences of `differences.py` may remain."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import apache
from cluster import Cluster
from differences import DIFFERENCES
from messages import Message, load_definitions
from processes import Failed
from scenarios import SCENARIOS
from session import Session, Versions, served_versions

ABSENT = "absent"


def compare(kafka: str, binaries: Path, folder: Path) -> str:
    """Returns a summary, or fails with every unexplained difference."""
    definitions = load_definitions(apache.jars())
    with Cluster(binaries, folder, nodes=1) as cluster:
        theirs, ours = (served_versions(address, definitions) for address in (kafka, cluster.kafka))
        common = {key: intersection(theirs[key], ours[key]) for key in theirs.keys() & ours.keys()}
        expected = play(kafka, definitions, common)
        actual = play(cluster.kafka, definitions, common)

    unexplained, seen, field_count = [], set(), 0
    for label in expected | actual:
        kafka_fields, quipu_fields = expected.get(label, {}), actual.get(label, {})
        for path in kafka_fields | quipu_fields:
            field_count += 1
            theirs_value, ours_value = (f.get(path, ABSENT) for f in (kafka_fields, quipu_fields))
            if theirs_value == ours_value:
                continue
            line = f"{label}: {path}: Kafka {theirs_value}, Quipu {ours_value}"
            known = [difference for difference in DIFFERENCES if difference.explains(line)]
            seen.update(known)
            unexplained += [] if known else [line]
    unexplained += [f"no longer differs: {one.pattern}" for one in DIFFERENCES if one not in seen]
    unexplained += [f"not documented: {one.words}" for one in seen if not one.is_documented()]
    if unexplained:
        raise Failed("\n".join([f"{len(unexplained)} differences", *unexplained]))
    return (
        f"{field_count} fields of {len(expected)} answers are equal, "
        f"except for {len(seen)} documented differences"
    )


def intersection(one: range, other: range) -> range:
    return range(max(one.start, other.start), min(one.stop, other.stop))


def play(address: str, definitions: dict[str, Message], versions: Versions) -> dict[str, Message]:
    """The answers of one broker to all scenarios."""
    answers: dict[str, Message] = {}
    for scenario in SCENARIOS:
        with closing(Session(address, definitions, versions)) as session:
            run(scenario, session, address)
            answers |= {f"{scenario.__name__}: {k}": v for k, v in session.answers.items()}
    return answers


def run(scenario: Callable[[Session], None], session: Session, address: str) -> None:
    try:
        scenario(session)
    except (OSError, ValueError, LookupError) as error:
        # With the address, the two brokers' failures never compare as equal.
        session.answers["the scenario"] = {"failed": f"at {address} with {error!r}"}
