"""The clusters that the scenes share. Each scene creates topics of its own."""

from contextlib import ExitStack, closing

import pytest

from cluster import Cluster
from drivers import Asyncio, Blocking, Java, TypeScript

pytest_plugins = ["chromium", "quipu._pytest_plugin"]


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def flights(cluster):
    cluster.topic(6, "flights", events="indexed", ids="unique")
    events = cluster.quipu("demo", "--print-events")
    cluster.quipu("append", "flights", "--cloudevents", "--key-path", ".subject", input=events)
    return events


@pytest.fixture(scope="session")
def secure(tmp_path_factory):
    """A cluster with TLS, and the user `root` with the password `pässword`."""
    with Cluster(
        tmp_path_factory.mktemp("secure"), "--secure", QUIPU_NEW_PASSWORD="pässword"
    ) as cluster:
        cluster.quipu("user", "add", "root")
        cluster.quipu("acl", "add", "root", "admin")
        yield cluster


@pytest.fixture(params=[Blocking, Asyncio, TypeScript, pytest.param(Java, marks=pytest.mark.java)])
def connect(request, cluster):
    with ExitStack() as clients:
        yield lambda urls=cluster.urls, **options: clients.enter_context(
            closing(request.param(urls, **options))
        )
