"""Builds record batches, also wrong ones, and reads those that a broker returns."""

import gzip
import io
import struct
from collections.abc import Callable
from dataclasses import dataclass

from messages import Message, read_varint, varint

# 2023-11-14: in the past, which every topic allows.
TIME_MS = 1_700_000_000_000

GZIP = 1
LOG_APPEND_TIME = 1 << 3
TRANSACTIONAL = 1 << 4
CONTROL = 1 << 5

# Base offset, length, leader epoch, magic and checksum.
PREFIX = struct.Struct(">qiibI")
# Attributes, last offset delta, first and greatest time, producer id, epoch, sequence, count.
HEADER = struct.Struct(">hiqqqhii")
# The bytes of the prefix that its length counts.
COUNTED_BYTES = 9


@dataclass(frozen=True)
class Producer:
    """An idempotent producer at one sequence number."""

    id: int = -1
    epoch: int = -1
    sequence: int = -1


NO_PRODUCER = Producer()


def zigzag(number: int) -> bytes:
    return varint(number << 1 ^ number >> 63)


def sized(content: bytes | None) -> bytes:
    return zigzag(-1) if content is None else zigzag(len(content)) + content


def record(offset: int, delay_ms: int = 0, key: bytes | None = b"k", value: bytes = b"v") -> bytes:
    """A record without headers; offset and time are relative to its batch."""
    return sized(b"\0" + zigzag(delay_ms) + zigzag(offset) + sized(key) + sized(value) + b"\0")


def batch(
    *records: bytes,
    attributes: int = 0,
    time_ms: int = TIME_MS,
    max_time_ms: int | None = None,
    count: int | None = None,
    producer: Producer = NO_PRODUCER,
    compress: Callable[[bytes], bytes] = lambda content: gzip.compress(content, mtime=0),
) -> bytes:
    """A batch with a right checksum, whatever its other fields say."""
    count = len(records) if count is None else count
    times = (time_ms, time_ms if max_time_ms is None else max_time_ms)
    sender = (producer.id, producer.epoch, producer.sequence)
    content = b"".join(records)
    body = HEADER.pack(attributes, count - 1, *times, *sender, count)
    body += compress(content) if attributes & 7 == GZIP else content
    return PREFIX.pack(0, COUNTED_BYTES + len(body), -1, 2, crc32c(body)) + body


def crc32c(content: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in content:
        crc = CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def describe(record_set: bytes) -> list[Message]:
    """What a consumer sees of each whole batch."""
    stream, found = io.BytesIO(record_set), []
    while len(prefix := stream.read(PREFIX.size)) == PREFIX.size:
        offset, length, epoch, _, crc = PREFIX.unpack(prefix)
        body = stream.read(length - COUNTED_BYTES)
        if len(body) < length - COUNTED_BYTES:
            break
        attributes, _, time_ms, max_time_ms, _, _, sequence, count = HEADER.unpack_from(body)
        content = body[HEADER.size :]
        records = io.BytesIO(gzip.decompress(content) if attributes & 7 == GZIP else content)
        is_stamped = bool(attributes & LOG_APPEND_TIME)
        found.append(
            {
                "BaseOffset": offset,
                "LeaderEpoch": epoch,
                "HasRightChecksum": crc == crc32c(body),
                "Attributes": attributes,
                "FirstTime": None if is_stamped else time_ms,
                "LogAppendTimeMs" if is_stamped else "MaxTime": max_time_ms,
                "Sequence": sequence,
                "Content": [records.read(read_varint(records) >> 1)[:64] for _ in range(count)],
            }
        )
    return found
