"""Writes and reads with librdkafka: with all codecs, in transactions, at both isolation levels."""

import json
import time

from confluent_kafka import OFFSET_BEGINNING as START
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from .history import KEYS, PARTITIONS, TOPICS, cloud_event

CODECS = None, "Gzip", "Snappy", "Lz4", "Zstd"
SECONDS = 10


class Kafka:
    def __init__(self, history, rng, cluster):
        self.history, self.rng, self.producer = history, rng, None
        servers = ",".join(f"127.0.0.1:{node['kafka_port']}" for node in cluster.nodes())
        self.settings = {"bootstrap.servers": servers, "allow.auto.create.topics": False}
        self.settings |= {"log_level": 0}

    def close(self):
        self.producer = None

    def write(self):
        history, rng = self.history, self.rng
        if self.producer is None or rng.random() < 0.15:
            self.connect()
        is_transaction = "KafkaTransaction" in self.features
        count = rng.randint(1, 4) if is_transaction else 1
        places = [(rng.randrange(2), rng.choice(KEYS[:4])) for _ in range(count)]
        outcome = "Aborted" if is_transaction else "Unknown"
        append, records = history.begin_append(rng, places, self.features, outcome)
        try:
            if is_transaction:
                self.producer.begin_transaction()
            self.send(records)
            if is_transaction and rng.random() < 0.3:
                self.producer.abort_transaction(SECONDS)
                history.end_append(append, "Aborted")
                return
            append["outcome"] = "Unknown"
            if is_transaction:
                self.producer.commit_transaction(SECONDS)
            history.end_append(append, "Acknowledged")
        except KafkaException:
            # A new session aborts the transaction sooner than its timeout would.
            self.connect(is_transaction)

    def connect(self, is_transaction=False):
        codec, is_transaction = self.rng.choice(CODECS), is_transaction or self.rng.random() < 0.6
        self.features = ["KafkaTransaction" if is_transaction else "KafkaProduce"]
        self.features += [codec] if codec else []
        own = {
            "enable.idempotence": True, "partitioner": "murmur2_random",
            "compression.type": (codec or "none").lower(), "message.timeout.ms": 3_000,
        }  # fmt: skip
        own |= {"transactional.id": "model"} if is_transaction else {}
        self.producer = Producer(self.settings | own)
        if is_transaction:
            self.producer.init_transactions(3 * SECONDS)

    def send(self, records):
        delivered = {}
        for record in records:
            event = cloud_event(record)
            data = event.pop("data", None)
            headers = [(f"ce_{name}", str(value)) for name, value in event.items()]
            self.producer.produce(
                TOPICS[record["topic"]],
                data and json.dumps(data),
                event["subject"],
                headers=[*headers, ("content-type", "application/json")],
                on_delivery=lambda error, sent, number=record["number"]: delivered.update(
                    {} if error else {number: sent.offset()}
                ),
            )
        self.producer.flush(SECONDS)
        if len(delivered) < len(records):
            raise KafkaException("a record was not delivered")
        for record in records:
            record["offset"] = delivered[record["number"]]

    def read_all(self, topic):
        """Returns the errors."""
        errors = [self.consume(topic, path) for path in ("KafkaCommitted", "KafkaUncommitted")]
        return [error for error in errors if error]

    def consume(self, topic, path):
        level = "read_committed" if path == "KafkaCommitted" else "read_uncommitted"
        own = {"group.id": "model", "isolation.level": level, "enable.partition.eof": True}
        own |= {"enable.auto.commit": False, "auto.offset.reset": "error", "fetch.wait.max.ms": 20}
        consumer, span = Consumer(self.settings | own), self.history.span()
        events, ends, deadline = [], {}, time.monotonic() + SECONDS
        try:
            consumer.assign([TopicPartition(TOPICS[topic], it, START) for it in PARTITIONS])
            while len(ends) < len(PARTITIONS):
                message = consumer.poll(max(deadline - time.monotonic(), 0))
                if message is None:
                    return f"{path} does not reach the end"
                if not message.error():
                    events.append(event_of(message))
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    ends[message.partition()] = message.offset()
                else:
                    return message.error()
        finally:
            consumer.close()
        self.history.end(span)
        for partition, end in ends.items():
            claims = {"covered": {"start": 0, "end": end}, "is_complete": False}
            self.history.add_read(path, topic, span, events, [partition], **claims)
        return None


def event_of(message):
    headers = {name: value.decode() for name, value in message.headers()}
    return {
        "partition": message.partition(), "offset": message.offset(), "headers": headers,
        "id": headers["ce_id"], "type": headers["ce_type"], "key": message.key().decode(),
        "data": message.value() and json.loads(message.value()),
    }  # fmt: skip
