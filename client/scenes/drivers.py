"""The clients behind one interface, so that each scene is written once.

A driver has the calls of the blocking Python client, and returns plain dictionaries. Also:

- `read(topic)` returns a list, and `follow(topic, count)` the first events.
- `consume(topic, count, then)` takes events in a group. At the last, its handler will "stop" or
  "fail"; with "dawdle" it takes 0.3 s for each.
- `append_atomic(parts)` takes a list. `copy(topic, to, count)` copies events in a group, exactly
  once, and its handler fails after the last.
- `process(topic, count, poison)` handles events by key until `count` have succeeded, and returns
  them. Each takes 50 ms, and those whose data is in `poison` fail.
- `increment(topic, key)` appends the next number through a repository, and
  `execute(topic, key, events)` these events.
- `collect(topic, key, how)` folds the events' data into a list, by "load", "execute" or "decide",
  in one repository for each set of options. It returns that `state`, and how many events were
  `evolved`. A command appends "+". Then it damages the state that it was given.
- `transfer(accounts, limits, payer, payee, amount)` decides over two accounts and the key "limit".
- `book(topic, course, student, seats)` decides by the course's tag, and returns whether it had a
  free seat. The event's data is the number of earlier ones.
- `keys(topic)` returns a list, and `token()` the client's token.
"""

import asyncio
import dataclasses
import json
import os
import re
import ssl
import subprocess
import threading
import time
import warnings
from contextlib import suppress
from datetime import datetime
from functools import partial
from itertools import islice

import quipu
import quipu.aio

from cluster import ROOT

# `scripts/java.sh --scenes` builds these. Short runs start faster without the optimising compiler.
CLASS_PATH = ":".join(
    str(ROOT / "client/java/target" / it) for it in ("classes", "test-classes", "dependency/*")
)
JVM_FLAGS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "--enable-native-access=ALL-UNNAMED"]
JAVA = ["java", *JVM_FLAGS, "-cp", CLASS_PATH]


class HandlerError(Exception):
    pass


class Blocking:
    module = quipu

    def __init__(self, urls, authority=None, **options):
        context = authority and ssl.create_default_context(cafile=authority)
        self.client = self.module.Client(urls, ssl=context, **options)
        self.repositories, self.evolved = {}, []

    def __getattr__(self, name):
        own = getattr(type(self), f"_{name}", None)
        call = partial(own, self) if own else getattr(self.client, name)
        return lambda *args, **options: plain(self.finish(call(*args, **options)))

    def finish(self, result):
        return result

    def _read(self, topic, **options):
        return list(self.client.read(topic, **options))

    def _follow(self, topic, count, **options):
        return list(islice(self.client.follow(topic, **options), count))

    def _consume(self, topic, count, then, **options):
        taken = []
        with suppress(HandlerError), quipu.Consumer(self.client, topic, **options) as events:
            while not handle(taken, next(events), count, then):
                pass
        return taken

    def _process(self, topic, count, poison, **options):
        handled, stop = [], threading.Event()

        def handle(event):
            time.sleep(0.05)
            succeed(handled, event, poison, count, stop)

        self.client.process(topic, handle, stop=stop, **options)
        return handled

    def _append_atomic(self, parts):
        return self.client.append_atomic(*parts)

    def _copy(self, topic, to, count, **options):
        with suppress(HandlerError), quipu.Consumer(self.client, topic, **options) as events:
            for event in islice(events, count):
                self.client.append_atomic(copy_of(event, to), commit=events.current_commit())
            raise HandlerError

    def _execute(self, topic, key, events):
        repository = self.module.Repository(self.client, topic, 0, lambda count, _: count + 1)
        return repository.execute(key, lambda _: events)

    def _token(self):
        return self.call(lambda: self.client.token)

    def _observe(self, token):
        return self.call(self.client.observe, token)

    def call(self, function, *args):
        return function(*args)

    def _keys(self, topic):
        return list(self.client.keys(topic))

    def decide_on(self, loads, command):
        def load_all(decision):
            return command(decision, *[decision.load(*it) for it in loads])

        return self.client.decide(load_all)

    def collect(self, topic, key, how, cache=0, snapshots=None):
        def evolve(state, event):
            self.evolved.append(event)
            state.append(event.data)
            return state

        def command(state):
            seen[:] = state
            state.append("damage")
            return [quipu.NewEvent("t", "+")]

        options = {"cache": cache, "snapshots": snapshots and quipu.Snapshots(**snapshots)}
        new = self.module.Repository(self.client, topic, [], evolve, **options)
        lists, seen = self.repositories.setdefault((topic, *options.values()), new), []
        self.evolved.clear()
        if how == "load":
            command(self.finish(lists.load(key)).state)
        elif how == "execute":
            self.finish(lists.execute(key, command))
        else:
            self.finish(
                self.decide_on(
                    [(lists, key)], lambda it, state: it.append(lists, key, command(state))
                )
            )
        return {"state": seen, "evolved": len(self.evolved)}

    def _transfer(self, accounts, limits, payer, payee, amount):
        accounts, limits = (
            self.module.Repository(self.client, topic, 0, lambda total, event: total + event.data)
            for topic in (accounts, limits)
        )

        def command(decision, paying, paid, limit):
            if paying < amount or paid + amount > limit:
                return False
            decision.append(accounts, payer, quipu.NewEvent("paid", -amount))
            decision.append(accounts, payee, quipu.NewEvent("received", amount))
            return True

        return self.decide_on([(accounts, payer), (accounts, payee), (limits, "limit")], command)

    def book(self, topic, course, student, seats):
        tags = [f"course:{course}", f"student:{student}"]

        def command(count):
            return [quipu.NewEvent("booked", count, tags=tags)] if count < seats else []

        query = quipu.QueryItem(tags=tags[:1])
        appended = self.client.decide_by_query(topic, query, 0, lambda it, _: it + 1, command)
        return bool(self.finish(appended).events)

    def _increment(self, topic, key):
        counters = self.module.Repository(self.client, topic, 0, lambda _, event: event.data)
        return counters.execute(key, lambda count: [quipu.NewEvent("counted", count + 1)])


class Asyncio(Blocking):
    module = quipu.aio

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.loop = asyncio.new_event_loop()

    def finish(self, result):
        return self.loop.run_until_complete(result)

    def close(self):
        self.finish(self.client.close())
        self.loop.close()

    async def call(self, function, *args):
        return function(*args)

    async def _keys(self, topic):
        return [key async for key in self.client.keys(topic)]

    def decide_on(self, loads, command):
        async def load_all(decision):
            return command(decision, *[await decision.load(*it) for it in loads])

        return self.client.decide(load_all)

    async def _read(self, topic, **options):
        return [event async for event in self.client.read(topic, **options)]

    async def _follow(self, topic, count, **options):
        events = self.client.follow(topic, **options)
        return [await anext(events) for _ in range(count)]

    async def _process(self, topic, count, poison, **options):
        handled, stop = [], asyncio.Event()

        async def handle(event):
            await asyncio.sleep(0.05)
            succeed(handled, event, poison, count, stop)

        await self.client.process(topic, handle, stop=stop, **options)
        return handled

    async def _copy(self, topic, to, count, **options):
        with suppress(HandlerError):
            async with quipu.aio.Consumer(self.client, topic, **options) as events:
                for _ in range(count):
                    copy = copy_of(await anext(events), to)
                    await self.client.append_atomic(copy, commit=events.current_commit())
                raise HandlerError

    async def _consume(self, topic, count, then, **options):
        taken = []
        with suppress(HandlerError):
            async with quipu.aio.Consumer(self.client, topic, **options) as events:
                while not handle(taken, await anext(events), count, then):
                    pass
        return taken


class Program:
    """A driver in a process of its own, which answers each line of JSON with one."""

    def __init__(self, command, **variables):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.program = subprocess.Popen(command, env=os.environ | variables, **pipes)

    def __getattr__(self, name):
        return partial(self.call, name)

    def exchange(self, line, object_hook):
        print(line, file=self.program.stdin, flush=True)
        answer = json.loads(self.program.stdout.readline(), object_hook=object_hook)
        if "error" in answer:
            kind = re.sub("(Error|Exception)?$", "Error", answer["error"], count=1)
            raise getattr(quipu, kind)(answer["problem"])
        for warning in answer["warnings"]:
            warnings.warn(warning, quipu.QuipuWarning, stacklevel=1)
        return answer.get("result")

    def close(self):
        self.program.kill()
        self.program.communicate()


class TypeScript(Program):
    def __init__(self, urls, authority=None, **options):
        program = ROOT / "client/typescript/dist/test/driver.js"
        command = ["node", program, ",".join(urls), json.dumps(typescript_options(options))]
        super().__init__(command, NODE_EXTRA_CA_CERTS=str(authority or ""))

    def call(self, name, /, *args, **options):
        line = json.dumps([camel(name), *args, typescript_options(options)], default=to_typescript)
        return self.exchange(line, of_typescript)


class Java(Program):
    def __init__(self, urls, **options):
        super().__init__([*java("Driver"), ",".join(urls), json.dumps(options, default=str)])

    def call(self, name, /, *args, **options):
        line = json.dumps({"name": name, "args": args} | options, default=to_java)
        return self.exchange(line, of_java)


def java(program):
    return [*JAVA, f"io.quipu.client.scenes.{program}"]


def copy_of(event, topic):
    return quipu.Part(topic, quipu.NewEvent("copied", event.data))


def handle(taken, event, count, then):
    time.sleep(0.3 if then == "dawdle" else 0)
    taken.append(event)
    if len(taken) == count and then == "fail":
        raise HandlerError
    return len(taken) == count


def succeed(handled, event, poison, count, stop):
    if event.data in poison:
        raise HandlerError(f"poison {event.data}")
    handled.append(event)
    if len(handled) >= count:
        stop.set()


def plain(result):
    if isinstance(result, list):
        return [plain(item) for item in result]
    return dataclasses.asdict(result) if dataclasses.is_dataclass(result) else result


def camel(name):
    return re.sub("_(.)", lambda match: match[1].upper(), name)


def typescript_options(options):
    return dict(
        (f"{camel(name)}Ms", value * 1000)
        if name.endswith(("timeout", "backoff", "wait"))
        else (camel(name), value)
        for name, value in options.items()
    )


def to_typescript(value):
    if isinstance(value, bytes):
        return {"bytes": value.hex()}
    if isinstance(value, datetime):
        return value.isoformat()
    return {camel(name): it for name, it in vars(value).items() if it is not None or name == "data"}


def of_typescript(value):
    if "causationId" in value:
        value["causation_id"] = value.pop("causationId")
        value["correlation_id"] = value.pop("correlationId")
        value["complete_at"] = value.pop("completeAt", None)
        appended_at = value.pop("appendedAt", None)
        return {
            "version": None,
            "error": None,
            "position": None,
            "tags": [],
            **value,
            "time": datetime.fromisoformat(value["time"]),
            "appended_at": appended_at and datetime.fromisoformat(appended_at),
        }
    if "nextOffset" in value:
        return {re.sub("([A-Z])", r"_\1", name).lower(): it for name, it in value.items()}
    if "heldBackBy" in value:
        value["held_back_by"] = value.pop("heldBackBy")
    return bytes.fromhex(value["bytes"]) if "bytes" in value else value


def to_java(value):
    return to_typescript(value) if isinstance(value, bytes | datetime) else vars(value)


def of_java(value):
    if "causation_id" in value:
        times = {name: value[name] for name in ("time", "appended_at")}
        return value | {name: it and datetime.fromisoformat(it) for name, it in times.items()}
    return bytes.fromhex(value["bytes"]) if "bytes" in value else value
