"""Reads by SQL, which a node passes to the cluster's `quipu-sql`."""

import json

import quipu

from .calls import Http, check
from .history import KEYS, TOPICS

COLUMNS = 'partition, "offset", id, type, key, headers, data'
UNDEFINED_TABLE = "SQLSTATE 42P01"


class Sql:
    def __init__(self, history, rng, cluster):
        self.history, self.rng, self.http = history, rng, Http(cluster)

    def read_all(self, topic):
        """Asks with each kind of condition that the nodes apply. Returns the errors."""
        kind, key, errors = self.rng.randrange(3), self.rng.choice(KEYS), []
        reads = [("true", "All"), (f"type = 't{kind}'", {"Kind": kind})]
        reads += [(f"key = '{key}'", {"Key": key})]
        recent = [it["id"] for it in self.history.model["records"][-20:] if it["topic"] == topic]
        reads += [(f"id = '{id}'", {"Ids": {"start": id, "end": id + 1}}) for id in recent[-1:]]
        for condition, selector in reads:
            try:
                self.select(topic, condition, selector)
            except quipu.QuipuError as error:
                errors.append(error if UNDEFINED_TABLE in str(error) else check(error))
        return errors

    def select(self, topic, condition, selector):
        span = self.history.span()
        query = f'SELECT {COLUMNS} FROM "{TOPICS[topic]}" WHERE {condition} ORDER BY "offset"'
        answer = self.http.call("POST", "sql", {"sql": query, "limit": 10_000})
        assert not answer["more"]
        events = [event_of(*row) for row in answer["rows"]]
        self.history.add_read(
            "Filter", topic, self.history.end(span), events, selector=selector, is_sql=True
        )


def event_of(partition, offset, id, type, key, headers, data):
    return {
        "partition": int(partition), "offset": int(offset), "id": id, "type": type, "key": key,
        "headers": json.loads(headers), "data": data and json.loads(data),
    }  # fmt: skip
