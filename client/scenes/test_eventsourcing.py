"""The adapters for the library `eventsourcing`, by that library's own test cases and by ours."""

import os
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from itertools import cycle, product
from operator import methodcaller
from uuid import uuid4

import pytest
from eventsourcing import system
from eventsourcing.application import Application
from eventsourcing.dcb import tests as dcb
from eventsourcing.dcb.api import DCBAppendCondition, DCBEvent, DCBQuery, DCBQueryItem
from eventsourcing.dcb.msgpack import MessagePackMapper
from eventsourcing.domain import Aggregate
from eventsourcing.persistence import (
    DataError,
    IntegrityError,
    OperationalError,
    ProgrammingError,
    StoredEvent,
    Tracking,
)
from eventsourcing.popo import POPOApplicationRecorder, POPOTrackingRecorder
from eventsourcing.tests import application, persistence, projection
from eventsourcing.utils import Environment, get_topic
from quipu import eventsourcing as adapters
from quipu.eventsourcing import QuipuFactory

from cluster import until

VIEW_IN_MEMORY = {"EVENTCOUNTERS_PERSISTENCE_MODULE": "eventsourcing.popo"}


def factory():
    return QuipuFactory(Environment("App", os.environ))


class Counters(POPOTrackingRecorder, projection.EventCountersView):
    """The view that the library's cases of projections leave to a subclass."""

    def __init__(self):
        super().__init__()
        self.created = self.subsequent = 0

    def get_created_event_counter(self):
        return self.created

    def get_subsequent_event_counter(self):
        return self.subsequent

    def incr_created_event_counter(self, tracking):
        self.created += 1
        self.insert_tracking(tracking)

    def incr_subsequent_event_counter(self, tracking):
        self.subsequent += 1
        self.insert_tracking(tracking)


class First(system.ProcessApplication):
    """Answers each aggregate's first event with a new aggregate, and only tracks the others."""

    def policy(self, event, processing):
        if event.originator_version == 1:
            processing.collect_events(Aggregate())


class Second(First):
    pass


class TheirCases:
    """Subclasses of the library's cases. In here, pytest does not collect them by itself."""

    class Aggregates(persistence.AggregateRecorderTestCase):
        def create_recorder(self):
            return factory().aggregate_recorder()

    class AggregatesWithTextIds(Aggregates):
        test_performance = None

        def new_originator_id(self):
            return f" 100%, {uuid4()} "

    class Applications(persistence.ApplicationRecorderTestCase):
        test_insert_subscribe = (
            persistence.ApplicationRecorderTestCase.optional_test_insert_subscribe
        )

        def create_recorder(self):
            return factory().application_recorder()

    class NonInterleaving(persistence.NonInterleavingNotificationIDsBaseCase):
        def create_recorder(self):
            return factory().application_recorder()

    class Trackings(persistence.TrackingRecorderTestCase):
        def create_recorder(self):
            return factory().tracking_recorder()

    class Processes(persistence.ProcessRecorderTestCase):
        def create_recorder(self):
            return factory().process_recorder()

    class Dcb(dcb.DCBRecorderTestCase):
        def test_append_read(self):
            self._test_append_read(factory().dcb_recorder())

        def test_append_subscribe(self):
            self._test_append_subscribe(factory().dcb_recorder())

    class Factory(persistence.InfrastructureFactoryTestCase):
        class Tracker(adapters.QuipuTrackingRecorder):
            pass

        def setUp(self):
            self.env = Environment("App", os.environ)
            super().setUp()

        def expected_factory_class(self):
            return QuipuFactory

        def expected_aggregate_recorder_class(self):
            return adapters.QuipuAggregateRecorder

        def expected_application_recorder_class(self):
            return adapters.QuipuApplicationRecorder

        def expected_tracking_recorder_class(self):
            return adapters.QuipuTrackingRecorder

        def expected_process_recorder_class(self):
            return adapters.QuipuProcessRecorder

        def tracking_recorder_subclass(self):
            return self.Tracker

    class BankAccounts(application.ExampleApplicationTestCase):
        expected_factory_topic = get_topic(QuipuFactory)

    class AnyApplication(application.ApplicationTestCase):
        pass

    class EventSourcedProjections(projection.EventSourcedProjectionTestCase):
        pass

    class AggregateProjections(projection.AggregateEventCountersProjectionTestCase):
        env = VIEW_IN_MEMORY
        view_class = Counters

    class DcbProjections(projection.TaggedDecisionCountersProjectionTestCase):
        env = VIEW_IN_MEMORY | {"MAPPER_TOPIC": get_topic(MessagePackMapper)}
        view_class = Counters


THEIR_TESTS = [
    pytest.param(case, name, id=f"{case.__name__}.{name}")
    for case in vars(TheirCases).values()
    if isinstance(case, type)
    for name in unittest.defaultTestLoader.getTestCaseNames(case)
]


@pytest.fixture(autouse=True)
def variables(cluster, monkeypatch):
    """Nothing else tells the library of Quipu. The test's topics are deleted after it."""
    prefix = f"es-{uuid4().hex[:8]}-"
    monkeypatch.setenv("PERSISTENCE_MODULE", "quipu.eventsourcing")
    monkeypatch.setenv("QUIPU_URL", ",".join(cluster.urls))
    monkeypatch.setenv("QUIPU_TOPIC_PREFIX", prefix)
    yield
    for topic in cluster.call("GET", "topics", node=1)["topics"]:
        if topic["name"].startswith(prefix):
            cluster.call("DELETE", f"topics/{topic['name']}", node=1)


@pytest.fixture(scope="class", params=["three_nodes", "first_node_killed"])
def nodes(request, cluster):
    with cluster.killed(0) if "killed" in request.param else nullcontext():
        yield


@pytest.mark.usefixtures("nodes")
class TestTheirCases:
    @pytest.mark.parametrize(("case", "name"), THEIR_TESTS)
    def test_passes(self, case, name):
        case(name).debug()


def stored(id, version, state=b"state"):
    return StoredEvent(id, version, "topic", state)


def versions(events):
    return [event.originator_version for event in events]


def test_their_concurrent_writers_lose_and_double_nothing_when_the_leader_is_killed(cluster):
    recorder, name = factory().application_recorder(), "test_concurrent_no_conflicts"
    leader = cluster.leader(recorder.topic)
    with ThreadPoolExecutor() as threads:
        writers = threads.submit(TheirCases.Applications(name).debug)
        until(recorder.max_notification_id)
        with cluster.killed(leader):
            assert not writers.done()
            writers.result()
    notifications = recorder.select_notifications(None, 20_000)
    assert [it.id for it in notifications] == list(range(1, 10_001))
    assert versions(notifications) == list(range(100)) * 100


@pytest.mark.parametrize(("aggregates", "each"), [(2, 1), (2, 600), (1100, 1)])
def test_one_of_several_inserts_with_a_common_version_wins_whole(aggregates, each):
    recorder, common = factory().application_recorder(), stored("common", 1)

    def insert(writer):
        own = [stored(f"{writer}/{id}", it) for id in range(aggregates) for it in range(each)]
        try:
            return recorder.insert_events([*own, common])
        except IntegrityError:
            return []

    with ThreadPoolExecutor(4) as writers:
        ids = [id for inserted in writers.map(insert, range(4)) for id in inserted]
    assert ids == list(range(1, aggregates * each + 2))
    assert recorder.max_notification_id() == ids[-1]


def test_followers_that_race_process_each_notification_once():
    recorder = factory().process_recorder()

    def follow(_):
        while (id := (recorder.max_tracking_id("up") or 0) + 1) <= 20:
            with suppress(IntegrityError):
                events = [stored(uuid4(), id)] * (id % 2)
                recorder.insert_events(events, tracking=Tracking("up", id))

    with ThreadPoolExecutor(4) as followers:
        list(followers.map(follow, range(4)))
    notifications = recorder.select_notifications(None, 100)
    assert versions(notifications) == list(range(1, 20, 2))
    assert recorder.max_notification_id() == notifications[-1].id


@pytest.mark.parametrize(
    "runner",
    [
        system.SingleThreadedRunner,
        system.MultiThreadedRunner,
        system.NewSingleThreadedRunner,
        system.NewMultiThreadedRunner,
    ],
)
def test_a_system_passes_each_event_on_once_also_after_a_restart(runner):
    for total in 3, 6:
        with runner(system.System([[Application, First, Second]])) as running:
            for _ in range(3):
                aggregate = Aggregate()
                aggregate.trigger_event(Aggregate.Event)
                [_, last] = running.get(Application).save(aggregate)
            first, second = running.get(First).recorder, running.get(Second).recorder
            first.wait("Application", last.notification.id, timeout=30)
            second.wait("First", first.max_notification_id(), timeout=30)
            assert len(second.select_notifications(None, 100)) == total


@pytest.mark.parametrize("kind", ["aggregate_recorder", "application_recorder"])
def test_a_selection_is_that_of_the_library_s_own_recorder(kind):
    ours, theirs = getattr(factory(), kind)(), POPOApplicationRecorder()
    for recorder in ours, theirs:
        recorder.insert_events([stored(id, it) for it in (0, 1, 2, 5, 1 << 40) for id in "ab"])
    bounds = [None, 0, 2, 3, 1 << 41]
    for gt, lte, desc, limit in product(bounds, bounds, [False, True], [None, 2]):
        select = methodcaller("select_events", "a", gt=gt, lte=lte, desc=desc, limit=limit)
        assert select(ours) == select(theirs), select
    if kind == "application_recorder":
        for start, stop in product([None, 0, 4, 10, 11, 99], repeat=2):
            select = methodcaller("select_notifications", start, 5, stop)
            assert select(ours) == select(theirs), select


def test_any_id_tag_and_bytes_come_back_as_they_were():
    texts = ["", " ", "%", "a,b", "a%2Cb", " a", "a", "a\u00a0", "a\nb", "\0", "é🐈"]
    states = [b"", b"null", b'{ "a" : 1.0 }\n', b"\xff"]
    recorder, dcb = factory().application_recorder(), factory().dcb_recorder()
    for id, state in zip([*texts, "x" * 300, "x" * 301, uuid4()], cycle(states)):
        recorder.insert_events([stored(id, 1, state)])
        assert recorder.select_events(id) == [stored(id, 1, state)]
    for tag, state in zip(texts, cycle(states)):
        event, query = DCBEvent("t", state, ["z", tag]), DCBQuery([DCBQueryItem(tags=[tag])])
        dcb.append([event], DCBAppendCondition(query))
        assert [it.event for it in dcb.read(query)] == [event]
    response = dcb.read(after=99)
    assert (list(response), response.head) == ([], len(texts))


def test_errors_are_those_of_the_library(monkeypatch):
    dcb = factory().dcb_recorder()
    for tags in ["x" * 256], list("abcdefghijklmnopq"):
        with pytest.raises(DataError):
            dcb.append([DCBEvent("t", b"", tags)])
    with pytest.raises(OperationalError, match="OFFSET_OUT_OF_RANGE"):
        next(dcb.subscribe(after=1))
    with pytest.raises(TypeError, match="APP_PERSISTENCE_MODULE"):
        factory().tracking_recorder(Counters)
    monkeypatch.setenv("CREATE_TABLE", "no")
    with pytest.raises(ProgrammingError, match="UNKNOWN_TOPIC"):
        factory().application_recorder().max_notification_id()


def test_a_read_from_a_deleted_position_is_not_taken_for_the_end(cluster):
    recorder = factory().application_recorder()
    recorder.insert_events([stored("a", it) for it in range(4)])
    cluster.quipu("partition", "trim", recorder.topic, 0, "--before", 2, "--yes")
    with pytest.raises(OperationalError, match="OFFSET_OUT_OF_RANGE"):
        recorder.select_notifications(2, 10)
    assert versions(recorder.select_notifications(3, 10)) == [2, 3]
    assert recorder.select_notifications(9, 10) == []


def test_a_decision_and_a_subscription_notice_a_topic_that_was_created_again(cluster):
    recorder, event = factory().dcb_recorder(), DCBEvent("t", b"", ["a"])
    recorder.append([event])
    stale, subscription = recorder.read().head, recorder.subscribe()
    assert next(subscription).position == stale == 1
    cluster.call("DELETE", f"topics/{recorder.topic}")
    factory().dcb_recorder().append([event])
    with pytest.raises(IntegrityError, match="created again"):
        recorder.append([event], DCBAppendCondition(DCBQuery(), after=stale))
    assert recorder.append([event], DCBAppendCondition(DCBQuery(), recorder.read().head)) == 2
    with pytest.raises(OperationalError, match="created again"):
        next(subscription)
    with pytest.raises(OperationalError, match="created again"):
        recorder.read(after=stale)


def test_another_thread_stops_a_subscription_that_waits():
    subscription = factory().application_recorder().subscribe()
    with ThreadPoolExecutor() as threads, subscription:
        waiting = threads.submit(list, subscription)
        until(waiting.running)
    assert waiting.result() == []


def test_an_aggregate_is_erased_by_its_tag():
    app = application.BankAccounts()
    ada, bob = (app.open_account(name, f"{name}@example.com") for name in ("ada", "bob"))
    app.take_snapshot(ada)
    for recorder in app.recorder, app.snapshots.recorder:
        recorder.client.erase(recorder.topic, tag=f"originator:{ada}")
    assert (ada in app.repository, bob in app.repository) == (False, True)


def test_the_login_comes_from_the_environment(secure, monkeypatch):
    monkeypatch.setenv("QUIPU_URL", ",".join(secure.urls))
    monkeypatch.setenv("QUIPU_TLS_AUTHORITY", str(secure.authority))
    monkeypatch.setenv("QUIPU_USER", "root")
    with pytest.raises(OperationalError, match="UNAUTHENTICATED"):
        Application(env={"QUIPU_PASSWORD": "wrong"})
    with Application(env={"QUIPU_PASSWORD": "pässword"}) as app:
        assert app.save(Aggregate())[0].notification.id == 1
