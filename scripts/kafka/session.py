"""Sends a scenario's requests to one broker, and keeps the answers in a form that compares."""

import io
import json
import socket
import struct
import time
from collections.abc import Callable
from typing import Any

import batches
from messages import NO_UUID, Codec, Message, read_varint

ANSWER_SECONDS = 60
RETRY_SECONDS = 0.1

#: The versions of each request that both brokers serve, by API key.
Versions = dict[int, range]

# Each broker chooses these values itself. Only whether a value is there is compared.
IDENTIFIERS = {"ClusterId", "TopicId", "ProducerId", "MemberId", "Leader", "Host", "Port", "LogDir"}
# Of these, only whether they are negative.
COUNTERS = {
    *("LeaderEpoch", "LogAppendTimeMs", "MemberEpoch", "GroupEpoch", "AssignmentEpoch"),
    *("PartitionSize", "TotalBytes", "UsableBytes", "HeartbeatIntervalMs"),
}
# Text for people.
TEXTS = {"ErrorMessage", "BatchIndexErrorMessage", "Documentation"}
# A list of structures with one of these fields is compared by that field, in any order.
KEYS = (
    *("Name", "Topic", "TopicName", "GroupId", "ResourceName", "Key"),
    *("PartitionIndex", "Index", "Partition", "PartitionId"),
)


class Session:
    """A connection to one broker. `answers` has the fields of each labelled answer, by path."""

    def __init__(self, address: str, definitions: dict[str, Message], versions: Versions) -> None:
        host, _, port = address.rpartition(":")
        self._address = (host, int(port))
        self._definitions = definitions
        self._versions = versions
        self._socket = socket.create_connection(self._address, ANSWER_SECONDS)
        self.answers: dict[str, Message] = {}

    def close(self) -> None:
        self._socket.close()

    def versions(self, api: str) -> range:
        return self._versions.get(self._definitions[f"{api}Request"]["apiKey"], range(0))

    def compare(self, label: str, api: str, version: int | None = None, **request: Any) -> Message:
        """Like `ask`, and the answer must equal the other broker's."""
        try:
            answer = self.ask(api, version, **request)
        except ConnectionError:
            self.close()
            self._socket = socket.create_connection(self._address, ANSWER_SECONDS)
            answer = {"ConnectionClosed": True}
        name = f"{api} {label}" + ("" if version is None else f" v{version}")
        if name in self.answers:
            raise ValueError(f"two answers are labelled {name}")
        self.answers[name] = dict(self._flatten("", "", answer))
        return answer

    def ask(self, api: str, version: int | None = None, **request: Any) -> Message:
        """The answer to a request, by default in the newest version that both brokers serve."""
        version = self.versions(api)[-1] if version is None else version
        definition = self._definitions[f"{api}Request"]
        codec = Codec(definition, version)
        header = struct.pack(">hhih", definition["apiKey"], version, 1, 7) + b"compare"
        frame = header + b"\0" * codec.is_flexible + codec.encode(request)
        self._socket.sendall(struct.pack(">i", len(frame)) + frame)
        (length,) = struct.unpack(">i", self._receive(4))
        stream = io.BytesIO(self._receive(length)[4:])
        if codec.is_flexible and api != "ApiVersions":
            read_varint(stream)
        answer = Codec(self._definitions[f"{api}Response"], version).decode(stream)
        if stream.read():
            raise ValueError(f"bytes follow the answer to {api} v{version}")
        return answer

    def wait(self, is_done: Callable[[Message], bool], api: str, **request: Any) -> Message:
        """Repeats a request until the answer shows a change: brokers apply some a moment later."""
        deadline = time.monotonic() + ANSWER_SECONDS
        while not is_done(answer := self.ask(api, **request)):
            if time.monotonic() > deadline:
                raise TimeoutError(f"{api} still answers {answer}")
            time.sleep(RETRY_SECONDS)
        return answer

    def _receive(self, count: int) -> bytes:
        received = bytearray()
        while len(received) < count:
            part = self._socket.recv(count - len(received))
            if not part:
                raise ConnectionError("the broker closed the connection")
            received += part
        return bytes(received)

    def _flatten(self, path: str, name: str, value: Any) -> list[tuple[str, Any]]:
        if name == "Records":
            value = batches.describe(value or b"")
        if isinstance(value, dict):
            fields = [(key, item) for key, item in value.items() if key not in TEXTS]
            return [p for key, item in fields for p in self._flatten(f"{path}.{key}", key, item)]
        if isinstance(value, list) and value and isinstance(value[0], dict):
            found = []
            seen: list[str] = []
            for number, item in enumerate(value):
                key = next((str(item[key]) for key in KEYS if key in item), str(number))
                found += self._flatten(f"{path}[{key}{'+' * seen.count(key)}]", "", item)
                seen.append(key)
            return found
        return [(path.removeprefix("."), self._comparable(name, value))]

    def _comparable(self, name: str, value: Any) -> str:
        if name in IDENTIFIERS and value not in (None, "", -1, NO_UUID):
            return f"some {name}"
        if name in COUNTERS and value >= 0:
            return "not negative"
        return json.dumps(value, default=repr)


def served_versions(address: str, definitions: dict[str, Message]) -> Versions:
    session = Session(address, definitions, {})
    served = session.ask("ApiVersions", 0)["ApiKeys"]
    session.close()
    return {api["ApiKey"]: range(api["MinVersion"], api["MaxVersion"] + 1) for api in served}
