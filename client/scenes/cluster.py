"""A local cluster of real nodes, which `quipu cluster up` starts, and raw calls to its API."""

import json
import os
import random
import ssl
import subprocess
import time
import uuid
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode

import urllib3

ROOT = Path(__file__).resolve().parents[2]
BIN = Path(os.environ.get("QUIPU_BIN", ROOT / "target/debug")).resolve()
FLIGHT = "13b17c6a-4a4b-5c72-af24-415fea12ec96"
AIRCRAFT = "N730MQ"
LATE = 'type == "flight.departed" && data.dep_delay_min > 300'


def run(*command, **options):
    ran = subprocess.run(command, capture_output=True, text=True, timeout=280, **options)
    assert ran.returncode == 0, f"{command}:\n{ran.stdout[-6000:]}{ran.stderr}"
    return ran.stdout


def until(check, seconds=60):
    deadline = time.monotonic() + seconds
    while not (found := check()):
        assert time.monotonic() < deadline, f"not within {seconds} s"
        time.sleep(0.1)
    return found


class Cluster:
    def __init__(self, folder, *flags, **variables):
        self.folder, self.flags = folder, flags
        self.env = os.environ | variables | {"PATH": f"{BIN}:{os.environ['PATH']}"}
        self.env.pop("QUIPU_NODES", None)
        # The login of `send` and `client`, if they need one.
        self.token = None

    def __enter__(self):
        for tries_left in range(5, -1, -1):
            try:
                port = random.randrange(21000, 31000)
                self.quipu("cluster", "up", "--base-port", port, *self.flags)
                break
            except AssertionError as error:
                if "nothing was started" not in str(error):
                    self.__exit__()
                    raise
                if not tries_left:
                    raise
        self.authority = self.folder / ".quipu/tls/authority.pem"
        self.ssl = (
            ssl.create_default_context(cafile=self.authority) if self.authority.exists() else None
        )
        scheme = "https" if self.ssl else "http"
        self.urls = [f"{scheme}://127.0.0.1:{node['api_port']}" for node in self.nodes()]
        self.env["QUIPU_URL"] = ",".join(self.urls)
        self.http = urllib3.PoolManager(ssl_context=self.ssl, retries=False, timeout=60, maxsize=8)
        return self

    def __exit__(self, *_):
        self.quipu("cluster", "down", "--delete-data")

    def nodes(self):
        return json.loads((self.folder / ".quipu/cluster.json").read_text())["nodes"]

    def run(self, *command, **options):
        return run(*map(str, command), cwd=self.folder, env=self.env, **options)

    def quipu(self, *arguments, **options):
        return self.run(BIN / "quipu", *arguments, **options)

    def lines(self, *arguments, form="json"):
        return [json.loads(line) for line in self.quipu(*arguments, "-o", form).splitlines()]

    def topic(self, partitions=3, name=None, **settings):
        name = name or f"t-{uuid.uuid4().hex[:8]}"
        pairs = ({"keys": "indexed"} | settings).items()
        self.quipu(
            "topic", "create", name, "-p", partitions, *(f"--set={a}={b}" for a, b in pairs if b)
        )
        return name

    def client(self):
        # The tests in sql/tests import this file, and have no client.
        from quipu import Client

        return Client(self.urls, token=self.token, ssl=self.ssl)

    def send(self, method, path, body=None, headers=None, node=0, stream=False, **query):
        """Returns the response, whatever its status. Write `from_` for the parameter `from`."""
        content = body if body is None or isinstance(body, bytes) else json.dumps(body)
        login = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        headers = {"Content-Type": "application/json"} | login | (headers or {})
        query = urlencode({name.rstrip("_"): value for name, value in query.items()})
        url = f"{self.urls[node]}/v1/{path}?{query}"
        return self.http.urlopen(
            method, url, body=content, headers=headers, preload_content=not stream
        )

    def call(self, *arguments, **options):
        response = self.send(*arguments, **options)
        assert response.status < 300, response.data
        return response.json() if response.data else None

    def leader(self, topic):
        """The node that leads the first partition, as `killed` takes it."""
        path = f"topics/{topic}/partitions"
        return until(lambda: self.call("GET", path)["partitions"][0]["leader"]) - 1

    @contextmanager
    def killed(self, node):
        self.quipu("cluster", "kill", node + 1)
        try:
            yield
        finally:
            self.quipu("cluster", "up")
