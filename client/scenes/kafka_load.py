"""A steady load of Kafka clients on the topic `orders`."""

import threading
import time

from confluent_kafka import Consumer, Producer, TopicPartition

PARTITIONS = 12


class Load(threading.Thread):
    """A Kafka producer with default settings, and a consumer that can be stopped."""

    def __init__(self, servers):
        super().__init__(daemon=True)
        self.config = {"bootstrap.servers": servers}
        self.acknowledged, self.errors, self.slowest = set(), [], 0.0
        self.consumed = set()
        self.producing, self.consuming = True, True

    def delivered(self, error, message):
        self.errors.extend([error] if error else [])
        self.acknowledged.add(message.value())
        self.slowest = max(self.slowest, message.latency() or 0)

    def run(self):
        producer = Producer(self.config | {"log_level": 0})
        group = {"group.id": "billing", "auto.commit.interval.ms": 500, "log_level": 0}
        consumer = Consumer(self.config | group | {"auto.offset.reset": "earliest"})
        consumer.subscribe(["orders"])
        for number in range(1_000_000):
            if not self.producing:
                break
            value = str(number).encode()
            producer.produce("orders", value, value, on_delivery=self.delivered)
            producer.poll(0)
            if self.consuming:
                self.consumed.update(it.value() for it in consumer.consume(1000, 0))
            time.sleep(0.01)
        self.errors.extend(["not delivered"] * producer.flush(30))
        consumer.close()

    def stored(self):
        consumer = Consumer(self.config | {"group.id": "check", "enable.partition.eof": True})
        consumer.assign([TopicPartition("orders", number, 0) for number in range(PARTITIONS)])
        values, ends = set(), 0
        while ends < PARTITIONS:
            message = consumer.poll(30)
            ends += bool(message.error())
            values.add(message.value())
        consumer.close()
        return values
