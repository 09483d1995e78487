"""aiokafka under the checks."""

import asyncio
import os
import signal
import sys

import lines
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType


async def create(addresses, topic, partitions):
    admin = AIOKafkaAdminClient(bootstrap_servers=addresses)
    await admin.start()
    await admin.create_topics([NewTopic(topic, int(partitions), replication_factor=3)])
    await admin.close()


async def settings(addresses, topic):
    admin = AIOKafkaAdminClient(bootstrap_servers=addresses)
    await admin.start()
    (answer,) = await admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)])
    # Error, message, kind and name of the resource come before its settings.
    for name, value, *_rest in answer.resources[0][4]:
        print(f"{name}={value}")
    await admin.close()


async def produce(addresses, topic, codec):
    producer = AIOKafkaProducer(
        bootstrap_servers=addresses,
        compression_type=None if codec == "none" else codec,
        enable_idempotence=True,
        linger_ms=5,
    )
    async with producer:
        sent = []
        # Reading waits for the next line, and the producer has to work meanwhile.
        while line := await asyncio.to_thread(sys.stdin.readline):
            key, value, headers = lines.read(line)
            sent.append(await producer.send(topic, value, key, headers=list(headers)))
        await asyncio.gather(*sent)


async def consume(addresses, topic, group, _protocol):
    consumer = AIOKafkaConsumer(
        topic,
        bootstrap_servers=addresses,
        group_id=group,
        auto_offset_reset="earliest",
        isolation_level=os.environ.get("ISOLATION_LEVEL", "read_uncommitted"),
        session_timeout_ms=6_000,
        heartbeat_interval_ms=1_000,
    )
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    async with consumer:
        while not stopping.is_set():
            for found in (await consumer.getmany(timeout_ms=200)).values():
                for it in found:
                    record = lines.Record(it.key, it.value, it.headers)
                    sys.stdout.write(lines.write_consumed(it.partition, it.offset, record))
            sys.stdout.flush()


async def transact(addresses: str, topic: str, *values: str) -> None:
    """transactions.py describes this verb."""
    async with AIOKafkaProducer(bootstrap_servers=addresses, transactional_id=topic) as producer:
        for value in values:
            await producer.begin_transaction()
            for partition in 0, 1:
                await producer.send_and_wait(topic, value.encode(), partition=partition)
            if value.startswith("abort"):
                await producer.abort_transaction()
            else:
                await producer.commit_transaction()


VERBS = {verb.__name__: verb for verb in [create, settings, produce, consume, transact]}
asyncio.run(VERBS[sys.argv[1]](*sys.argv[2:]))
