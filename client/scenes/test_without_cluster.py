"""The clients' typed events and their kit for tests, which need no cluster."""

import enum
import json
import sqlite3
import threading
from collections import defaultdict
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Literal, NamedTuple, NewType
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
import quipu
import quipu.aio
from quipu import EventTypes, NewEvent, Repository, ShapeError, Snapshots
from quipu._json import from_json, to_json
from quipu._session import Response
from quipu.testing import Scenario

from cluster import ROOT, run

Name = NewType("Name", str)
NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)
BERLIN = ZoneInfo("Europe/Berlin")


class Level(enum.StrEnum):
    LOW = "low"


@dataclass(frozen=True)
class Paid:
    amount: Decimal
    currency: str


@dataclass
class Everything:
    id: UUID
    name: Name
    due: datetime | None
    day: date
    level: Level
    kind: Literal["a", "b"]
    payments: dict[int, list[Paid]]
    pair: tuple[int, timedelta]
    tags: frozenset[str] = frozenset()
    parent: Everything | None = None
    notes: list[str] = field(default_factory=list)


class Opened(pydantic.BaseModel, strict=True):
    owner: UUID = pydantic.Field(alias="ownerId")
    at: datetime


TYPES = EventTypes(
    {"paid": Paid, "opened": Opened, "everything": Everything},
    upcasts={"paid": [lambda it: {"amount": it["sum"]}, lambda it: it | {"currency": "EUR"}]},
)


def stored(type, data, **attributes):
    return {"specversion": "1.0", "id": "1", "source": "/", "type": type, "data": data} | attributes


def total(sum, event):
    return sum + event.data.amount


def test_the_typescript_client_passes_its_own_tests():
    run("node", "--test", ROOT / "client/typescript/dist/test/without-cluster.js")


def test_typed_events_come_back_as_they_were():
    payments = {7: [Paid(Decimal("0.10"), "EUR")]}
    plain = (uuid4(), Name("n"), NOON, NOON.date(), Level.LOW, "b", payments, (1, timedelta(0.1)))
    events = [Everything(*plain, frozenset("xy"), Everything(*plain))]
    events += [Opened(ownerId=uuid4(), at=NOON), payments[7][0]]
    client, key = Scenario(TYPES).client, uuid4()
    client.append("t", events, key=key)
    assert [event.data for event in client.load("t", str(key)).events] == events
    assert client.load("t", key).events[0].data.level is Level.LOW


def test_a_missing_field_that_may_be_none_is_none():
    @dataclass
    class Noted:
        note: str | None
        other: str | None = "default"

    assert from_json(Noted, {"unknown": 1}) == Noted(None)


def test_plain_data_may_have_times_decimals_and_uuids():
    client, id = Scenario().client, uuid4()
    client.append("t", NewEvent("t", [NOON, Decimal("1.50"), id], id=id), key="k")
    [event] = client.load("t", "k").events
    assert (event.id, event.data) == (str(id), ["2030-01-02T12:00:00+00:00", "1.50", str(id)])


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (int, True),
        (int, 1.5),
        (str, None),
        (Decimal, "ten"),
        (UUID, "7"),
        (datetime, 7),
        (Level, "high"),
        (Literal["a"], "b"),
        (tuple[int, int], [1]),
        (list[int], "12"),
        (dict[int, int], {"a": 1}),
        (Paid, {"amount": "1"}),
        (Paid | None, []),
    ],
)
def test_a_value_of_another_shape_is_refused(kind, value):
    with pytest.raises(ValueError):
        from_json(kind, value)


def test_an_event_that_no_reader_could_take_is_not_appended():
    scenario = Scenario(TYPES)
    with pytest.raises(ShapeError, match="data.currency is None, which is no str"):
        scenario.client.append("t", Paid(Decimal(1), None), key="k")
    with pytest.raises(TypeError, match="client's `types`.*not a Paid"):
        Scenario().client.append("t", Paid(Decimal(1), "EUR"), key="k")
    with pytest.raises(TypeError, match="no form in JSON"):
        to_json(object())
    scenario.then({})


def test_old_shapes_are_upcast_and_a_newer_one_is_refused():
    old = [stored("paid", {"sum": 1.1}), stored("paid", {"amount": "2"}, dataversion=2)]
    scenario = Scenario(TYPES).given({"t/k": [*old, Paid(Decimal(3), "USD"), stored("other", 4)]})
    assert [event.data for event in scenario.client.load("t", "k").events] == [
        Paid(Decimal("1.1"), "EUR"),
        Paid(Decimal(2), "EUR"),
        Paid(Decimal(3), "USD"),
        4,
    ]
    scenario.given({"t/k": [stored("paid", {}, dataversion=4)]})
    with pytest.raises(ShapeError, match="at t/0:4: it has shape 4, and this program 3"):
        scenario.client.load("t", "k")


@pytest.mark.parametrize("module", [quipu, quipu.aio])
def test_a_scenario_compares_all_that_a_command_appends(module):
    scenario, paid = Scenario(TYPES), Paid(Decimal(2), "EUR")
    client = scenario.client if module is quipu else scenario.aio_client
    accounts = module.Repository(client, "accounts", 0, total)
    scenario.given({"accounts/a/1": [paid, paid]})
    scenario.when(accounts.execute, "a/1", lambda sum: [Paid(sum, "EUR")])
    scenario.then({"accounts/a/1": [Paid(Decimal(4), "EUR")]})
    for wrong in {}, {"accounts/a/1": [paid]}, {"accounts/b": [Paid(Decimal(4), "EUR")]}:
        with pytest.raises(AssertionError, match="appended {'accounts/a/1': .Paid"):
            scenario.then(wrong)


def test_the_events_of_a_command_share_a_correlation():
    client, paid = Scenario(TYPES).client, Paid(Decimal(2), "EUR")
    accounts = Repository(client, "t", 0, total)
    client.decide(lambda it: [it.append(accounts, key, paid) for key in "ab"])
    first, second = (client.last("t", key)[0] for key in "ab")
    assert first.correlation_id == second.correlation_id == first.id


def test_a_command_that_would_lose_events_is_refused():
    client, paid, ended = Scenario(TYPES).client, Paid(Decimal(2), "EUR"), []
    accounts = Repository(client, "t", 0, total)

    async def for_asyncio(_):
        pass

    client.decide(ended.append)
    for text, command in {
        "give them to `decision.append`": lambda _: [paid],
        "never run": for_asyncio,
        "has returned": lambda _: ended[0].append(accounts, "k", paid),
        "before you append": lambda it: (it.append(accounts, "k", paid), it.load(accounts, "k")),
        "its own client": lambda it: it.load(Repository(Scenario().client, "t", 0, total), "k"),
    }.items():
        with pytest.raises((TypeError, ValueError), match=text):
            client.decide(command)


def test_no_snapshot_drops_an_attribute_that_its_dataclass_does_not_compare():
    @dataclass
    class Seen:
        count: int = 0

        def __post_init__(self):
            self.offsets = []

    def note(states, event):
        states[0].offsets.append(event.offset)
        return states

    client = Scenario().given({"t/k": [NewEvent("t")]}).client
    snapshots = Snapshots("v1", every=1, type=list[Seen])
    for _ in range(2):
        with pytest.warns(quipu.QuipuWarning, match="JSON changes the state"):
            loaded = Repository(client, "t", [Seen()], note, snapshots=snapshots).load("k")
        assert loaded.state[0].offsets == [0]


@dataclass
class Loans:
    due: datetime = NOON
    days: frozenset[datetime] = frozenset()
    counts: dict[str, int] = field(default_factory=dict)
    lists: list[list[int]] = field(default_factory=list)
    level: str = ""
    fine: float = 0
    paid: tuple[Paid, ...] = ()


def load_with_snapshot(state):
    client = Scenario().given({"t/k": [NewEvent("t")]}).client
    snapshots = Snapshots("v1", every=1)
    Repository(client, "t", Loans(), lambda *_: state, snapshots=snapshots).load("k")
    return client


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        (Loans(due=NOON.astimezone(BERLIN)), "state.due loses its zone Europe/Berlin"),
        (Loans(days=frozenset([NOON.astimezone(BERLIN)])), "of state.days loses its zone"),
        (Loans(counts=defaultdict(int)), "state.counts from defaultdict to dict"),
        (Loans(level=Level.LOW), "state.level from Level to str"),
        (Loans(lists=[[1]] * 2), r"state.lists\[1\] is the same object as state.lists\[0\]"),
    ],
)
def test_no_snapshot_has_a_state_that_is_equal_but_evolves_differently(state, reason):
    with pytest.warns(quipu.QuipuWarning, match=reason):
        load_with_snapshot(state)


def test_a_snapshot_may_have_a_fixed_offset_and_a_frozen_object_twice():
    state = Loans(NOON.astimezone(timezone(timedelta(hours=2))), paid=(Paid(Decimal(1), "E"),) * 2)
    assert load_with_snapshot(state).load("t.snapshots", b"t\0v1\0k").version == 1


def test_a_named_tuple_is_an_array_and_a_tuple_is_no_key():
    class Place(NamedTuple):
        shelf: str
        since: date

    place = Place("a", NOON.date())
    assert type(read := from_json(Place, to_json(place))) is Place and read == place
    with pytest.raises(TypeError, match=r"the key \('a', 1\) has no form in JSON"):
        to_json({("a", 1): 2})


def test_a_snapshot_is_only_for_the_same_evolve_and_for_a_state_that_json_keeps():
    client = Scenario(TYPES).given({"t/k": [Paid(Decimal(2), "EUR")]}).client
    options = {"snapshots": Snapshots("v1", every=1)}

    def doubled(sum, event):
        return sum + 2 * event.data.amount

    for evolve, state in (total, 2), (doubled, 4), (doubled, 4):
        assert Repository(client, "t", Decimal(0), evolve, **options).load("k").state == state
    assert client.load("t.snapshots", b"t\0v1\0k").version == 2
    with pytest.warns(quipu.QuipuWarning, match="JSON changes the state"):
        Repository(client, "t", {}, lambda _, event: {"at": event.time}, **options).load("k")


@pytest.mark.parametrize("stops", [False, True])
def test_a_projection_commits_only_at_complete_pages(tmp_path, stops):
    """The cursor 1 is within an atomic append, which ends at the cursor 2."""
    stop, counts = threading.Event(), []
    [event] = Scenario().given({"t/k": [NewEvent("t")]})._events["t/k"]

    def connect():
        return sqlite3.connect(tmp_path / "model.db")

    def count():
        with closing(connect()) as db:
            return db.execute("SELECT count(*) FROM seen").fetchone()[0]

    class Paged(quipu.Client):
        def _send(self, request):
            cursor = int(request.url.partition("cursor=")[2][:1] or -1) + 1
            if cursor:
                counts.append(count())
            if cursor == (1 if stops else 3):
                stop.set()
            page = {"cursor": str(cursor), "more": True, "complete": cursor != 1}
            return Response(200, json.dumps(page | {"events": [event] * (cursor > 0)}).encode())

    def handle(db, _):
        db.execute("INSERT INTO seen VALUES (1)")

    options = {"connect": connect, "setup": "CREATE TABLE seen (n)"}
    quipu.Projection(Paged(), "p", "t", handle, **options).run(stop=stop)
    assert [*counts, count()] == ([0, 0] if stops else [0, 0, 2, 3])
