"""Encodes Kafka's requests and decodes its responses as dictionaries, in any version.

The field names and layouts come from the message definitions in Kafka's own client jar, so the
comparison does not depend on the library that Quipu's nodes use.
"""

import io
import json
import re
import struct
import zipfile
from pathlib import Path
from typing import Any

Message = dict[str, Any]

NUMBERS = {
    "bool": ">?",
    "int8": ">b",
    "int16": ">h",
    "uint16": ">H",
    "int32": ">i",
    "int64": ">q",
    "float64": ">d",
}
UUID_BYTES = 16
NO_UUID = "00" * UUID_BYTES


def load_definitions(jars: Path) -> dict[str, Message]:
    """The definition of every message, by names such as `FetchRequest`."""
    with zipfile.ZipFile(next(jars.glob("kafka-clients-*.jar"))) as jar:
        names = [name for name in jar.namelist() if re.fullmatch(r"common/message/.*\.json", name)]
        texts = [re.sub(r"(?m)^\s*//.*$", "", jar.read(name).decode()) for name in names]
    return {definition["name"]: definition for definition in map(json.loads, texts)}


def includes(versions: str, version: int) -> bool:
    """Whether a range such as `3+`, `0-7` or `none` has the version."""
    if versions == "none":
        return False
    if versions.endswith("+"):
        return version >= int(versions[:-1])
    first, _, last = versions.partition("-")
    return int(first) <= version <= int(last or first)


def varint(number: int) -> bytes:
    """An unsigned number, seven bits to a byte."""
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


def read_varint(stream: io.BytesIO) -> int:
    number = 0
    for shift in range(0, 70, 7):
        (byte,) = stream.read(1)
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number
    raise ValueError("a varint has more than ten bytes")


class Codec:
    """One version of one message. Fields that a request leaves out get their defaults."""

    def __init__(self, definition: Message, version: int) -> None:
        self._definition = definition
        self._version = version
        self._shared = {one["name"]: one["fields"] for one in definition.get("commonStructs", [])}
        self.is_flexible = includes(definition["flexibleVersions"], version)

    def encode(self, message: Message) -> bytes:
        return self._encode_struct(self._definition["fields"], message)

    def decode(self, stream: io.BytesIO) -> Message:
        return self._decode_struct(self._definition["fields"], stream)

    def _has(self, field: Message, versions: str) -> bool:
        return includes(field.get(versions, "none"), self._version)

    def _untagged(self, fields: list[Message]) -> list[Message]:
        return [
            f for f in fields if self._has(f, "versions") and not self._has(f, "taggedVersions")
        ]

    def _fields_of(self, field: Message, kind: str) -> list[Message]:
        fields: list[Message] = field.get("fields") or self._shared[kind]
        return fields

    def _encode_struct(self, fields: list[Message], message: Message) -> bytes:
        unknown = message.keys() - {field["name"] for field in fields}
        if unknown:
            raise ValueError(f"{self._definition['name']} has no field {unknown}")
        parts = [
            self._encode(field, field["type"], message.get(field["name"], default(field)))
            for field in self._untagged(fields)
        ]
        return b"".join(parts) + b"\0" * self.is_flexible

    def _encode(self, field: Message, kind: str, value: Any) -> bytes:
        if kind in NUMBERS:
            return struct.pack(NUMBERS[kind], value)
        if kind == "uuid":
            return bytes.fromhex(value)
        if kind == "string" and value is not None:
            value = value.encode()
        if kind in ("string", "bytes", "records") or kind.startswith("[]"):
            length = -1 if value is None else len(value)
            prefix = varint(length + 1) if self.is_flexible else struct.pack(size(kind), length)
            if kind.startswith("[]"):
                value = b"".join(self._encode(field, kind[2:], item) for item in value or [])
            return prefix + (value or b"")
        if value is None:
            return b"\xff"
        is_nullable = field["type"] == kind and self._has(field, "nullableVersions")
        return b"\x01" * is_nullable + self._encode_struct(self._fields_of(field, kind), value)

    def _decode_struct(self, fields: list[Message], stream: io.BytesIO) -> Message:
        message = {f["name"]: self._decode(f, f["type"], stream) for f in self._untagged(fields)}
        tagged = {int(f["tag"]): f for f in fields if self._has(f, "taggedVersions")}
        for _ in range(read_varint(stream) if self.is_flexible else 0):
            field = tagged.get(read_varint(stream))
            content = io.BytesIO(stream.read(read_varint(stream)))
            if field:
                message[field["name"]] = self._decode(field, field["type"], content)
        return message

    def _decode(self, field: Message, kind: str, stream: io.BytesIO) -> Any:
        if kind in NUMBERS:
            return read_number(NUMBERS[kind], stream)
        if kind == "uuid":
            return stream.read(UUID_BYTES).hex()
        if kind in ("string", "bytes", "records") or kind.startswith("[]"):
            length = (
                read_varint(stream) - 1 if self.is_flexible else read_number(size(kind), stream)
            )
            if length < 0:
                return None
            if kind.startswith("[]"):
                return [self._decode(field, kind[2:], stream) for _ in range(length)]
            return stream.read(length).decode() if kind == "string" else stream.read(length)
        is_nullable = field["type"] == kind and self._has(field, "nullableVersions")
        if is_nullable and read_number(">b", stream) < 0:
            return None
        return self._decode_struct(self._fields_of(field, kind), stream)


def size(kind: str) -> str:
    """The format of a length before flexible versions."""
    return ">h" if kind == "string" else ">i"


def read_number(layout: str, stream: io.BytesIO) -> Any:
    return struct.unpack(layout, stream.read(struct.calcsize(layout)))[0]


def default(field: Message) -> Any:
    kind, given = field["type"], str(field.get("default", ""))
    if given == "null":
        return None
    if kind == "bool":
        return given.lower() == "true"
    if kind in NUMBERS:
        return int(given or "0", 0)
    if kind.startswith("[]"):
        return []
    return {"string": given, "bytes": b"", "records": b"", "uuid": NO_UUID}.get(kind, {})
