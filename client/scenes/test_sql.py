"""The clients' `sql`, through a node to the `quipu-sql` that $QUIPU_SQL names."""

import os
from datetime import UTC, date, datetime

import pytest
import quipu

from cluster import Cluster
from test_clients import javascript

pytestmark = pytest.mark.skipif("QUIPU_SQL" not in os.environ, reason="QUIPU_SQL is not set")

NAME = "O'Hare\"); DROP VIEW v; --"
QUERY = """SELECT data, 9007199254740993 AS big, 1.5 AS half, true AS yes, NULL AS nothing,
    '2013-01-02 03:04:05.5Z'::timestamptz AS at, '2013-01-02'::date AS day FROM airports
    WHERE data->>'name' = $1 AND partition < $2 AND data->>'name' = ANY($3) AND timestamp > $4"""
REFUSED = ["SELECT * FROM generate_series(0, 10000)", "SELECT 1 AS a, 2 AS a", "SELECT nothing"]


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("sql"), "-n", 1, "--sql") as cluster:
        with quipu.Client(cluster.urls) as client:
            client.create_topic("airports")
            client.append("airports", [quipu.NewEvent("opened", {"name": it}) for it in (NAME, "")])
        yield cluster


def test_python_passes_parameters_and_converts_values(own):
    with quipu.Client(own.urls) as client:
        [row] = client.sql(QUERY, NAME, 100, [NAME, None], datetime(2000, 1, 1, tzinfo=UTC))
        at, day = datetime(2013, 1, 2, 3, 4, 5, 500_000, UTC), date(2013, 1, 2)
        assert list(row.values()) == [{"name": NAME}, 2**53 + 1, 1.5, True, None, at, day]
        for query in REFUSED:
            with pytest.raises(quipu.QuipuError) as raised:
                client.sql(query)
            assert raised.value.code == "INVALID_ARGUMENT"


def test_typescript_passes_parameters_and_converts_values(own):
    row, codes = javascript(
        own,
        f"""const [name, refused] = [{NAME!r}, {REFUSED!r}];
        const [row] = await client.sql({QUERY!r}, name, 100, [name, null], new Date(0));
        const codes = refused.map((query) => client.sql(query).catch((error) => error.code));
        console.log(quipu.stringifyJson([row, await Promise.all(codes)]));""",
    )
    at, day = "2013-01-02T03:04:05.500Z", "2013-01-02"
    assert list(row.values()) == [{"name": NAME}, 2**53 + 1, 1.5, True, None, at, day]
    assert codes == ["INVALID_ARGUMENT"] * len(REFUSED)
