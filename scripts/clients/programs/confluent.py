"""confluent-kafka, which is librdkafka, under the checks."""

import os
import signal
import sys
import threading

import lines
from confluent_kafka import Consumer, KafkaError, Producer
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic


def create(addresses, topic, partitions):
    admin = AdminClient({"bootstrap.servers": addresses})
    for created in admin.create_topics([NewTopic(topic, int(partitions))]).values():
        created.result()


def settings(addresses, topic):
    admin = AdminClient({"bootstrap.servers": addresses})
    (described,) = admin.describe_configs([ConfigResource("topic", topic)]).values()
    for setting in described.result().values():
        print(f"{setting.name}={setting.value}")


def produce(addresses, topic, codec):
    failures = []

    def delivered(error, _message):
        if error:
            failures.append(error)

    producer = Producer(
        {"bootstrap.servers": addresses, "compression.type": codec, "enable.idempotence": True}
    )
    for line in sys.stdin:
        key, value, headers = lines.read(line)
        headers = list(headers)
        producer.produce(topic, key=key, value=value, headers=headers, on_delivery=delivered)
        producer.poll(0)
    producer.flush()
    if failures:
        sys.exit(f"{len(failures)} records failed: {failures[0]}")


def consume(addresses, topic, group, protocol):
    settings = {
        "bootstrap.servers": addresses,
        "group.id": group,
        "group.protocol": protocol,
        "auto.offset.reset": "earliest",
    }
    if protocol == "classic":
        # In the newer protocol the nodes decide.
        settings.update({"session.timeout.ms": 6_000, "heartbeat.interval.ms": 1_000})
    consumer = Consumer(settings)
    consumer.subscribe([topic])
    stopping = []
    signal.signal(signal.SIGTERM, lambda *_: stopping.append(True))
    while not stopping:
        for it in consumer.consume(1_000, timeout=0.2):
            if it.error():
                print(it.error(), file=sys.stderr)
                continue
            record = lines.Record(it.key(), it.value(), it.headers() or ())
            sys.stdout.write(lines.write_consumed(it.partition(), it.offset(), record))
        sys.stdout.flush()
    consumer.close()


def contend(addresses: str, topic: str, key: str, writers: str) -> None:
    """versions.py describes this verb."""
    newest, lock, stopping = 0, threading.Lock(), threading.Event()

    def write(writer: int) -> None:
        nonlocal newest
        producer = Producer({"bootstrap.servers": addresses, "enable.idempotence": True})
        errors: list[KafkaError | None] = []
        while not stopping.is_set():
            version = newest
            producer.produce(
                topic,
                key=key,
                value=f"{writer}-{version}",
                headers={"quipu-expected-version": str(version)},
                on_delivery=lambda error, _message: errors.append(error),
            )
            producer.flush()
            error = errors.pop()
            if error and error.code() != KafkaError.INVALID_RECORD:
                raise RuntimeError(error)
            with lock:
                print("conflict" if error else "acknowledged", writer, version, flush=True)
                newest = max(newest, version + 1)

    def fail(failure: threading.ExceptHookArgs) -> None:
        threading.__excepthook__(failure)
        os._exit(1)

    threading.excepthook = fail
    for writer in range(int(writers)):
        threading.Thread(target=write, args=[writer]).start()
    sys.stdin.read()
    stopping.set()


def transact(addresses: str, topic: str, *values: str) -> None:
    """transactions.py describes this verb."""
    producer = Producer({"bootstrap.servers": addresses, "transactional.id": topic})
    producer.init_transactions()
    for value in values:
        producer.begin_transaction()
        for partition in 0, 1:
            producer.produce(topic, value, partition=partition)
        producer.flush()
        if value.startswith("abort"):
            producer.abort_transaction()
        else:
            producer.commit_transaction()


VERBS = {verb.__name__: verb for verb in [create, settings, produce, consume, contend, transact]}
VERBS[sys.argv[1]](*sys.argv[2:])
