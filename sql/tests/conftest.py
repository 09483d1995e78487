"""One cluster with its SQL server, the flights, their airports, and a view of them."""

import json
import os

import pytest

from cluster import Cluster, until
from servers import connect, copy_folder, is_copied, port_of

pytest_plugins = ["chromium"]
# So that the small topics of the tests get a columnar copy.
os.environ["QUIPU_SQL_COPY_EVENTS"] = "40"

VIEW = """CREATE VIEW departures AS
    SELECT timestamp, key AS aircraft, data->>'carrier' AS carrier, data->>'origin' AS origin,
        (data->>'flight')::int AS flight, (data->>'dep_delay_min')::float AS delay, data AS event
    FROM flights WHERE type = 'flight.departed'"""


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), "--sql") as cluster:
        cluster.quipu("cluster", "set", f"sql.copy.url={copy_folder(cluster)}")
        cluster.topic(6, "flights", events="indexed")
        cluster.topic(2, "airports")
        airports = [
            {"specversion": "1.0", "id": code, "source": "/", "type": "opened", "subject": code}
            | {"time": "2013-01-01T00:00:00Z", "data": {"at": {"state": state}, "runways": runways}}
            for code, state, runways in [("JFK", "NY", [4, 13]), ("EWR", "NJ", [4, 11, 22])]
        ]
        for topic, events in [
            ("flights", cluster.quipu("demo", "--print-events")),
            ("airports", json.dumps(airports)),
        ]:
            cluster.quipu("append", topic, "--cloudevents", "--key-path=.subject", input=events)
        cluster.quipu("sql", VIEW)
        with connect(port_of(cluster)) as sql:
            until(lambda: is_copied(sql, "flights"))
        yield cluster


@pytest.fixture
def sql(cluster):
    with connect(port_of(cluster)) as connection:
        yield connection
