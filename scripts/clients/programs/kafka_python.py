"""kafka-python under the checks. Each of these programs takes the same words:

create ADDRESSES TOPIC PARTITIONS
settings ADDRESSES TOPIC                  prints name=value, a line each
produce ADDRESSES TOPIC CODEC             records from standard input, until it ends
consume ADDRESSES TOPIC GROUP PROTOCOL    records to standard output, until SIGTERM
"""

import os
import signal
import sys

import lines
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.admin import ConfigResource, ConfigResourceType
from kafka.errors import KafkaConnectionError


def create(addresses, topic, partitions):
    admin = KafkaAdminClient(bootstrap_servers=addresses)
    admin.create_topics({topic: {"num_partitions": int(partitions)}})
    admin.close()


def settings(addresses, topic):
    admin = KafkaAdminClient(bootstrap_servers=addresses)
    resource = ConfigResource(ConfigResourceType.TOPIC, topic)
    described = admin.describe_configs([resource], config_filter="all")
    for name, setting in described["topic"][topic].items():
        print(f"{name}={setting['value']}")
    admin.close()


def produce(addresses, topic, codec):
    compression = None if codec == "none" else codec
    producer = KafkaProducer(bootstrap_servers=addresses, compression_type=compression, linger_ms=5)
    sent = []
    for line in sys.stdin:
        key, value, headers = lines.read(line)
        sent.append(producer.send(topic, key=key, value=value, headers=list(headers)))
    producer.flush()
    for future in sent:
        future.get()
    producer.close()


def consume(addresses, topic, group, _protocol):
    consumer = KafkaConsumer(
        topic,
        bootstrap_servers=addresses,
        group_id=group,
        auto_offset_reset="earliest",
        isolation_level=os.environ.get("ISOLATION_LEVEL", "read_uncommitted"),
        session_timeout_ms=6_000,
        heartbeat_interval_ms=1_000,
    )
    stopping = []
    signal.signal(signal.SIGTERM, lambda *_: stopping.append(True))
    while not stopping:
        try:
            polled = consumer.poll(timeout_ms=200)
        except KafkaConnectionError:
            # The client raises this if it looks for its coordinator at a node that is down.
            continue
        for found in polled.values():
            for it in found:
                record = lines.Record(it.key, it.value, it.headers)
                sys.stdout.write(lines.write_consumed(it.partition, it.offset, record))
        sys.stdout.flush()
    consumer.close()


def transact(addresses: str, topic: str, *values: str) -> None:
    """transactions.py describes this verb."""
    producer = KafkaProducer(bootstrap_servers=addresses, transactional_id=topic)
    # The client drops a request whose coordinator refuses the connection, and then waits for its
    # response for ever. The alarm ends the process, which the caller restarts.
    signal.alarm(10)
    producer.init_transactions()
    for value in values:
        signal.alarm(10)
        producer.begin_transaction()
        for partition in 0, 1:
            producer.send(topic, value.encode(), partition=partition).get()
        if value.startswith("abort"):
            producer.abort_transaction()
        else:
            producer.commit_transaction()
    producer.close()


VERBS = {verb.__name__: verb for verb in [create, settings, produce, consume, transact]}
VERBS[sys.argv[1]](*sys.argv[2:])
