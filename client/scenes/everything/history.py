"""What the clients have done and seen, in the form of `Model` in jepsen-style-tests/src/model."""

import itertools
import json
import threading
from collections import defaultdict

NEVER = 2**64 - 1
TOPICS = "all-0", "all-1"
PARTITIONS = 0, 1
KEYS = range(8)
# Precedes the number in a record's data, which an erasure must remove from all copies.
SECRET = "secret-"


class History:
    def __init__(self):
        self.model = defaultdict(list)
        self.partitions = {}
        """Of each key."""
        self.lives = {}
        """The current life of each topic."""
        self._ticks, self._lock = itertools.count(1), threading.Lock()

    def tick(self):
        return next(self._ticks)

    def span(self):
        return {"began": self.tick(), "ended": NEVER}

    def end(self, span):
        span["ended"] = self.tick()
        return span

    def has(self, topic, setting):
        return setting in self.lives[topic]["settings"]

    def begin_append(self, rng, places, features, outcome="Unknown"):
        """Draws a record for each pair of topic and key. Returns the append, and the records."""
        with self._lock:
            known, start = self.model["records"], len(self.model["records"])
            records = []
            for number, (topic, key) in enumerate(places, start):
                same = [it for it in known[-40:] + records if place_of(it) == (topic, key)]
                repeated = same[-1] if same and rng.random() < 0.1 else None
                drawn = {
                    "KeyTwice": any(place_of(it) == (topic, key) for it in records),
                    "RepeatedId": repeated,
                    "Tombstone": rng.random() < 0.1,
                }
                records.append({
                    "number": number, "append": len(self.model["appends"]),
                    "topic": topic, "partition": self.partitions[key], "key": key,
                    "id": repeated["id"] if repeated else number, "kind": rng.randrange(3),
                    "timestamp_ms": 0, "expected_version": None, "offset": None,
                    "features": [*features, *(name for name, it in drawn.items() if it)],
                })  # fmt: skip
            numbers = {"start": start, "end": start + len(records)}
            append = {"span": self.span(), "outcome": outcome, "records": numbers}
            self.model["appends"].append(append | {"is_resent": False})
            known += records
            return self.model["appends"][-1], records

    def end_append(self, append, outcome):
        append["outcome"] = outcome
        self.end(append["span"])

    def seen(self, event):
        """Fails if an event differs from what was sent."""
        number = int(event["headers"]["ce_number"])
        sent = cloud_event(self.model["records"][number])
        got = [event.get(name) for name in ("id", "type", "key", "data")]
        assert got == [sent.get(name) for name in ("id", "type", "subject", "data")], event
        return {"number": number, "offset": event["offset"], "version": event.get("version")}

    def add_read(self, path, topic, span, events, partitions=PARTITIONS, **claims):
        """Notes one read for each partition. By default it claims to have all records."""
        for partition in partitions:
            records = [self.seen(it) for it in events if it["partition"] == partition]
            read = {
                "path": path, "topic": topic, "partition": partition, "selector": "All",
                "span": span, "is_linearizable": True, "covered": {"start": 0, "end": 0},
                "is_complete": True, "is_gone": False, "records": records,
            }  # fmt: skip
            self.model["reads"].append(read | claims)

    def save(self, path):
        path.write_text(json.dumps(self.model))


def place_of(record):
    return record["topic"], record["key"]


def cloud_event(record):
    event = {
        "specversion": "1.0", "source": "/model", "id": str(record["id"]),
        "type": f"t{record['kind']}", "subject": str(record["key"]), "number": record["number"],
    }  # fmt: skip
    # Only a batch that gets smaller is compressed.
    data = {"data": {"text": f"{SECRET}{record['number']}{'.' * 150}"}}
    return event if "Tombstone" in record["features"] else event | data
