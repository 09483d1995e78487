"""Writes and reads through a driver of the HTTP API."""

from urllib.parse import quote

import quipu

from .history import KEYS, TOPICS, cloud_event

# A step of the operator may cause these. Any other error fails the test.
EXPECTED = {
    "UNKNOWN_TOPIC", "UNKNOWN_PARTITION", "OFFSET_OUT_OF_RANGE", "KEYS_NOT_INDEXED",
    "KEY_VERSION_CONFLICT", "NOT_FOUND",
}  # fmt: skip
EXPECTED_TEXTS = "created again", "some events are duplicates", "does not index its events"


class Http:
    """Some calls of a driver, as plain requests that are never repeated."""

    def __init__(self, cluster):
        self.cluster = cluster

    def call(self, *arguments, **options):
        response = self.cluster.send(*arguments, node=1, **options)
        if response.status >= 300:
            raise quipu.QuipuError(response.json())
        return response.json()

    def append(self, topic, events, key=None, expected_version=None):
        path = f"topics/{topic}" + (f"/keys/{quote(key)}" if key else "")
        headers = {} if expected_version is None else {"If-Match": f'"{expected_version}"'}
        return self.call("POST", f"{path}/events", events, headers)

    def append_atomic(self, parts):
        return self.call("POST", "append", {"parts": [vars(part) for part in parts]})["parts"]

    def read(self, topic, **query):
        pages = [self.call("GET", f"topics/{topic}/events", limit=50, **query)]
        while pages[-1]["more"]:
            query["cursor"] = pages[-1]["cursor"]
            pages.append(self.call("GET", f"topics/{topic}/events", limit=50, **query))
        return [event for page in pages for event in page["events"]]

    def load(self, topic, key, after=0):
        """A page may end at any event, also below its limit."""
        events, page = [], {"more": True}
        while page["more"]:
            try:
                path = f"topics/{topic}/keys/{key}/events"
                page = self.call("GET", path, after=after + len(events), limit=5)
            except quipu.QuipuError as error:
                if not error.problem.get("erased"):
                    raise
                return self.load(topic, key, error.problem["version"])
            events += page["events"]
        return {"events": events, "version": page["version"]}

    def get(self, id, topics):
        return self.call("GET", "events", id=id, topics=topics[0])["events"]


class Calls:
    def __init__(self, history, rng, client):
        self.history, self.rng, self.client = history, rng, client

    def write(self):
        history, rng, is_atomic = self.history, self.rng, self.rng.random() < 0.4
        count = rng.randint(1, 3)
        places = [(rng.randrange(2), rng.choice(KEYS)) for _ in range(count if is_atomic else 1)]
        places = places if is_atomic else places * count
        append, records = history.begin_append(rng, places, ["Atomic" if is_atomic else "Append"])
        parts = {}
        for record in records:
            parts.setdefault((record["topic"], record["key"]), []).append(record)
        calls = [self.part(*place, own) for place, own in parts.items()]
        try:
            if is_atomic:
                answers = self.client.append_atomic(calls)
            else:
                answers = [self.client.append(calls[0].topic, calls[0].events, **options(calls[0]))]
        except quipu.QuipuError as error:
            check(error)
            if not error.may_have_happened:
                history.end_append(append, "Refused")
            return
        for own, answer in zip(parts.values(), answers, strict=True):
            for record, placed in zip(own, answer["events"], strict=True):
                record["offset"] = placed["offset"]
        history.end_append(append, "Acknowledged")

    def part(self, topic, key, records):
        """Half of them expect the key's version, and now and then a wrong one."""
        version = None
        if self.history.has(topic, "Keys") and self.rng.random() < 0.5:
            try:
                version = self.client.load(TOPICS[topic], str(key), after=2**31)["version"]
                version ^= self.rng.random() < 0.15
                for index, record in enumerate(records):
                    record["expected_version"] = version + index
                    record["features"].append("Condition")
            except quipu.QuipuError as error:
                check(error)
        events = [cloud_event(record) for record in records]
        return quipu.Part(TOPICS[topic], events, key=str(key), expected_version=version)

    def read_all(self, topic):
        """Returns the errors."""
        history, errors = self.history, []
        reads = [(self.scan, None), (self.scan, self.rng.randrange(3))]
        reads += [(self.load, key) for key in KEYS if history.has(topic, "Keys")]
        recent = [it["id"] for it in history.model["records"][-20:] if it["topic"] == topic]
        reads += [(self.find, id) for id in recent[-3:] if history.has(topic, "EventIndex")]
        for read, selector in reads:
            try:
                read(topic, selector, history.span())
            except quipu.QuipuError as error:
                errors.append(check(error))
        return errors

    def scan(self, topic, kind, span):
        where = {} if kind is None else {"where": f'type == "t{kind}"'}
        events = self.client.read(TOPICS[topic], **where)
        path, selector = ("Fetch", "All") if kind is None else ("Filter", {"Kind": kind})
        self.history.add_read(path, topic, self.history.end(span), events, selector=selector)

    def load(self, topic, key, span):
        try:
            loaded = self.client.load(TOPICS[topic], str(key))
            events, claims = loaded["events"], {"version": loaded["version"]}
        except quipu.QuipuError as error:
            if error.code != "OFFSET_OUT_OF_RANGE":
                raise
            events, claims = [], {"is_gone": True, "is_complete": False}
        partitions, span = [self.history.partitions[key]], self.history.end(span)
        claims["selector"] = {"Key": key}
        self.history.add_read("Aggregate", topic, span, events, partitions, **claims)

    def find(self, topic, id, span):
        try:
            events = self.client.get(str(id), topics=[TOPICS[topic]])
        except quipu.QuipuError as error:
            if error.code != "NOT_FOUND":
                raise
            events = []
        selector = {"Ids": {"start": id, "end": id + 1}}
        self.history.add_read("Find", topic, self.history.end(span), events, selector=selector)


def options(part):
    version = {} if part.expected_version is None else {"expected_version": part.expected_version}
    return {"key": part.key} | version


def check(error):
    is_passing = error.problem["retriable"] or error.may_have_happened
    is_named = any(it in str(error) for it in EXPECTED_TEXTS)
    assert error.code in EXPECTED or is_passing or is_named, error
    return error
