"""All features on the same two topics, through real clients (docs/TESTING.md).

The clients only take notes, in `history`. The simulator's reference model judges them afterwards.

- `calls`: what a client of the HTTP API writes and reads; `kafka`: the same for librdkafka.
- `sql`: the reads of `quipu-sql`.
- `steps`: the operator and the handlers.
"""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from drivers import Asyncio, Blocking, TypeScript

from .calls import Calls, Http
from .history import History
from .kafka import Kafka
from .sql import Sql
from .steps import Operator


def run(cluster, seed, seconds):
    """Returns the history."""
    history, stop = History(), threading.Event()
    rng = random.Random(seed)
    with (
        closing(Blocking(cluster.urls)) as blocking,
        closing(Asyncio(cluster.urls)) as asyncio,
        closing(TypeScript(cluster.urls)) as typescript,
        closing(Kafka(history, random.Random(rng.random()), cluster)) as kafka,
    ):
        clients = blocking, asyncio, typescript, Http(cluster)
        writers = [*(Calls(history, random.Random(rng.random()), it) for it in clients), kafka]
        has_sql = "--sql" in cluster.flags
        users = [*writers, Sql(history, random.Random(seed), cluster)] if has_sql else writers
        operator = Operator(history, rng, cluster)

        def work(user):
            """Asks about all records after each step, and writes in between."""
            asked = None
            while not stop.wait(0.05):
                if asked != (step := operator.last_step):
                    asked = step
                    user.read_all(step[1])
                for _ in range(5 if user in writers else 0):
                    user.write()

        with operator.handlers(), ThreadPoolExecutor(len(users)) as threads:
            working = [threads.submit(work, user) for user in users]
            try:
                end = time.monotonic() + seconds
                while time.monotonic() < end and not any(it.done() for it in working):
                    time.sleep(1.5)
                    operator.step()
            finally:
                stop.set()
            for it in working:
                it.result()
            operator.finish()
            for topic in (0, 1):
                failures = [*threads.map(lambda user, topic=topic: user.read_all(topic), users)]
                assert not any(failures), "without writers and steps, every read must succeed"
    return history
