"""Logins to SQL by the tokens of a real Keycloak, which last 20 s."""

import psycopg
import pytest
import sqlalchemy
from psycopg import errors

from cluster import Cluster, until
from issuers import Keycloak
from servers import connect, port_of, rows

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def keycloak(tmp_path_factory):
    with Keycloak(tmp_path_factory.mktemp("keycloak")) as keycloak:
        keycloak.start()
        yield keycloak


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, keycloak):
    folder = tmp_path_factory.mktemp("issuers")
    file = folder / "issuers.toml"
    file.write_text(f"""[acme]
        url = "{keycloak.url}"
        audience = "quipu-api"
        leeway-seconds = 0""")
    with Cluster(folder, "--secure", "--sql", QUIPUD_OIDC_ISSUERS=str(file)) as cluster:
        for topic in "mine", "theirs":
            cluster.quipu("append", cluster.topic(1, topic), input="1")
        cluster.quipu("acl", "add", "group:acme:/services", "consumer", "topic:mine")
        yield cluster


def log_in(cluster, token):
    tls = {"sslmode": "verify-full", "sslrootcert": cluster.authority}
    return connect(port_of(cluster), password=token, **tls)


def test_a_token_reads_the_topics_of_its_groups(cluster, keycloak):
    with log_in(cluster, keycloak.token()) as sql:
        assert rows(sql, "SELECT data FROM mine") == [(1,)]
        assert "theirs" not in str(rows(sql, "SELECT * FROM information_schema.tables"))
        with pytest.raises(errors.InsufficientPrivilege):
            sql.execute("SELECT data FROM theirs")
    login = {"Authorization": f"Bearer {keycloak.token()}"}
    answer = cluster.send("POST", "sql", {"sql": "SELECT data FROM mine"}, login)
    assert answer.json()["rows"] == [["1"]]


def test_a_wrong_token_is_refused_with_its_reason(cluster, keycloak):
    keycloak.add_service("stranger", mappers=[])
    with pytest.raises(psycopg.OperationalError, match="its audience"):
        log_in(cluster, keycloak.token("stranger"))


def test_a_pool_replaces_a_connection_whose_token_has_ended(cluster, keycloak):
    pool = sqlalchemy.create_engine(
        "postgresql+psycopg://", creator=lambda: log_in(cluster, keycloak.token())
    )

    def read():
        try:
            with pool.connect() as sql:
                return sql.exec_driver_sql("SELECT data FROM mine").all()
        except sqlalchemy.exc.OperationalError as error:
            return str(error)

    assert read() == [(1,)]
    failure = until(lambda: isinstance(result := read(), str) and result, 60)
    assert "expired" in failure or "ended" in failure
    assert read() == [(1,)]
    pool.dispose()
