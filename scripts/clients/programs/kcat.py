"""kcat under the checks: types its commands, and reads what it prints.

Headers are words of the command, so there is one kcat for each set of them. Those of records that
are sent at a fixed pace are all the same.
"""

import os
import signal
import subprocess
import sys

import lines

KCAT = [os.environ["KCAT"], "-b", sys.argv[2]]

# What neither a key nor a value contains.
BEHIND_KEY, BEHIND_VALUE = b"\xfe\xfd", b"\xff\xfe"

# Partition, offset, lengths of value and key (-1 for null) and headers, then value and key.
FORMAT = "%p %o %S %K %h\n%s%k\n"


def produce(topic, codec):
    """An empty key or value is null to kcat."""
    command = [*KCAT, "-P", "-t", topic, "-z", codec, "-Z", "-X", "enable.idempotence=true"]
    command += ["-K", escaped(BEHIND_KEY), "-D", escaped(BEHIND_VALUE)]
    processes = {}
    for line in sys.stdin:
        key, value, headers = lines.read(line)
        if headers not in processes:
            texts = [name if it is None else f"{name}={it.decode()}" for name, it in headers]
            words = [word for text in texts for word in ("-H", text)]
            processes[headers] = subprocess.Popen([*command, *words], stdin=subprocess.PIPE)
        stdin = processes[headers].stdin
        stdin.write((key or b"") + BEHIND_KEY + (value or b"") + BEHIND_VALUE)
        stdin.flush()
    for process in processes.values():
        process.stdin.close()
    sys.exit(max(process.wait() for process in processes.values()))


def escaped(delimiter):
    return "".join(f"\\x{byte:02x}" for byte in delimiter)


def consume(topic, group, _protocol):
    times = ["-X", "session.timeout.ms=6000", "-X", "heartbeat.interval.ms=1000"]
    start = ["-X", "auto.offset.reset=earliest", *times]
    command = [*KCAT, "-G", group, "-u", "-f", FORMAT, *start, topic]
    process = subprocess.Popen(command, stdout=subprocess.PIPE)
    signal.signal(signal.SIGTERM, lambda *_: process.terminate())
    while line := process.stdout.readline():
        partition, offset, *lengths, headers = line.rstrip(b"\n").decode().split(" ", 4)
        value, key = (taken(process.stdout, int(length)) for length in lengths)
        process.stdout.readline()
        pairs = (header.split("=") for header in headers.split(",") if header)
        pairs = ((name, None if text == "NULL" else text.encode()) for name, text in pairs)
        record = lines.Record(key, value, tuple(pairs))
        sys.stdout.write(lines.write_consumed(int(partition), int(offset), record))
        sys.stdout.flush()
    sys.exit(process.wait())


def taken(stream, length):
    return None if length < 0 else stream.read(length)


def transact(topic: str, *values: str) -> None:
    """transactions.py describes this verb. One kcat is one transaction, which a signal aborts."""
    for value in values:
        for partition in "0", "1":
            place = [*KCAT, "-t", topic, "-p", partition]
            command = [*place, "-P", "-X", f"transactional.id={topic}"]
            with subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0) as producer:
                # It reads whole blocks, and skips empty lines.
                producer.stdin.write(value.encode().ljust(4096, b"\n"))
                if value.startswith("abort"):
                    wait_until_written(place, value)
                    producer.terminate()
            if producer.returncode:
                sys.exit(producer.returncode)


def wait_until_written(kcat: list[str], value: str) -> None:
    command = [*kcat, "-C", "-u", "-Xisolation.level=read_uncommitted"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as consumer:
        for line in consumer.stdout:
            if line == f"{value}\n":
                consumer.kill()


{"produce": produce, "consume": consume, "transact": transact}[sys.argv[1]](*sys.argv[3:])
