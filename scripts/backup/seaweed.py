"""An S3 server on loopback: SeaweedFS from conda-forge, with one bucket."""

import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from urllib.parse import quote
from xml.etree import ElementTree

from processes import Failed, free_ports, last_lines, run
from software import installed, need

VERSION = "4.18"
BUCKET = "quipu"
FOLDER = "backups"
STORE = f"s3://{BUCKET}/{FOLDER}"
KEY, SECRET = "AKIAQUIPUTEST", "a-secret-that-no-log-may-have"
READER_KEY, READER_SECRET = "AKIAQUIPUREADER", "a-secret-that-only-reads"
PORT_FLAGS = [
    f"-{server}.port{grpc}"
    for server in ("master", "volume", "filer", "s3")
    for grpc in ("", ".grpc")
]
WAIT_SECONDS = 300


def install() -> Path:
    def create(folder: Path) -> None:
        options = ["--yes", "--quiet", "--channel", "conda-forge", "--prefix", folder / "env"]
        run([need("micromamba"), "create", *options, f"seaweedfs={VERSION}"])

    return installed(f"seaweedfs-{VERSION}", create) / "env/bin/weed"


def wait(what: str, is_done: Callable[[], object], seconds: float = WAIT_SECONDS) -> None:
    deadline = time.monotonic() + seconds
    while not is_done():
        if time.monotonic() > deadline:
            raise Failed(f"waited {seconds} s in vain for {what}")
        time.sleep(0.2)


class Seaweed:
    """While it is entered, the environment leads all new processes to it."""

    def __init__(self, weed: Path, folder: Path) -> None:
        self._weed, self._folder = weed, folder
        self._ports = dict(zip(PORT_FLAGS, free_ports(len(PORT_FLAGS)), strict=True))

    def __enter__(self) -> Seaweed:
        (self._folder / "data").mkdir(parents=True)
        credentials = [{"accessKey": KEY, "secretKey": SECRET}]
        readers = [{"accessKey": READER_KEY, "secretKey": READER_SECRET}]
        identities = [
            {"name": "quipu", "credentials": credentials, "actions": ["Read", "Write", "List"]},
            {"name": "reader", "credentials": readers, "actions": ["Read", "List"]},
            # For this script's unsigned requests. Nodes always sign theirs.
            {"name": "anonymous", "actions": ["Admin"]},
        ]
        (self._folder / "s3.json").write_text(json.dumps({"identities": identities}))
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(
            AWS_ACCESS_KEY_ID=KEY,
            AWS_SECRET_ACCESS_KEY=SECRET,
            AWS_ENDPOINT_URL=f"http://127.0.0.1:{self._ports['-s3.port']}",
        )
        self.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self.kill()

    def start(self) -> None:
        command = [
            *[str(self._weed), "server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-dir=data"],
            *["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-master.telemetry=false"],
            *["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"],
            *["-volume.max=100", "-master.volumeSizeLimitMB=4000"],
            # A restarted master waits this long before it elects itself.
            "-master.electionTimeout=1s",
            *[f"{flag}={port}" for flag, port in self._ports.items()],
        ]
        log = self._folder / "log"
        with log.open("ab") as output:
            self.process = subprocess.Popen(command, cwd=self._folder, stdout=output, stderr=output)
        try:
            wait("SeaweedFS", self._accepts_writes, 90)
        except Failed as reason:
            self.kill()
            raise Failed(f"{reason}\n{last_lines(log.read_text(errors='replace'))}") from None

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    @contextmanager
    def swapped(self) -> Iterator[None]:
        """The stopped server runs with an empty bucket during the block, and then with its own."""
        data, away = self._folder / "data", self._folder / "away"
        data.rename(away)
        data.mkdir()
        self.start()
        yield
        self.kill()
        shutil.rmtree(data)
        away.rename(data)
        self.start()

    @contextmanager
    def read_only(self) -> Iterator[None]:
        """The processes that start during the block get keys that can't write."""
        os.environ.update(AWS_ACCESS_KEY_ID=READER_KEY, AWS_SECRET_ACCESS_KEY=READER_SECRET)
        try:
            yield
        finally:
            os.environ.update(AWS_ACCESS_KEY_ID=KEY, AWS_SECRET_ACCESS_KEY=SECRET)

    def objects(self, prefix: str = "") -> dict[str, str]:
        """The names below `FOLDER` that begin with `prefix`, ascending, with time and checksum."""
        found: dict[str, str] = {}
        path, token = f"/{BUCKET}?list-type=2&prefix={quote(f'{FOLDER}/{prefix}')}", ""
        while True:
            page = ElementTree.fromstring(self._request("GET", path + token))
            for it in page.iterfind("{*}Contents"):
                name = it.findtext("{*}Key", "").removeprefix(f"{FOLDER}/")
                found[name] = f"{it.findtext('{*}LastModified')} {it.findtext('{*}ETag')}"
            if page.findtext("{*}IsTruncated") != "true":
                return dict(sorted(found.items()))
            token = f"&continuation-token={quote(page.findtext('{*}NextContinuationToken', ''))}"

    def get(self, name: str) -> bytes:
        return self._request("GET", f"/{BUCKET}/{FOLDER}/{quote(name)}")

    def put(self, name: str, data: bytes) -> None:
        self._request("PUT", f"/{BUCKET}/{FOLDER}/{quote(name)}", data)

    def put_empty(self, names: Iterable[str]) -> None:
        with closing(self._connect()) as connection:
            for name in names:
                connection.request("PUT", f"/{BUCKET}/{FOLDER}/{quote(name)}", b"")
                with connection.getresponse() as response:
                    if response.read() or response.status != HTTPStatus.OK:
                        raise Failed(f"SeaweedFS answers PUT {name} with {response.status}")

    def delete(self, name: str) -> None:
        self._request("DELETE", f"/{BUCKET}/{FOLDER}/{quote(name)}")

    def names(self) -> list[str]:
        """The first 1,000 objects."""
        with closing(self._connect()) as connection:
            connection.request("GET", f"/{BUCKET}?list-type=2")
            return re.findall(r"<Key>(.*?)</Key>", connection.getresponse().read().decode())

    def download(self, names: list[str]) -> int:
        """Reads these objects one after another, and returns their size."""
        buffer, size = bytearray(1 << 20), 0
        with closing(self._connect()) as connection:
            for name in names:
                connection.request("GET", f"/{BUCKET}/{quote(name)}")
                response = connection.getresponse()
                while count := response.readinto(buffer):
                    size += count
        return size

    def _accepts_writes(self) -> bool:
        with suppress(OSError, HTTPException), closing(self._connect()) as connection:
            connection.request("PUT", f"/{BUCKET}")
            connection.getresponse().read()
            # It is too large for the filer's own database, so it needs a volume.
            connection.request("PUT", f"/{BUCKET}/ready", bytes(100_000))
            return connection.getresponse().status == 200
        return False

    def _request(self, method: str, path: str, body: bytes | None = None) -> bytes:
        with closing(self._connect()) as connection:
            connection.request(method, path, body)
            response = connection.getresponse()
            if response.status >= HTTPStatus.MULTIPLE_CHOICES:
                raise Failed(f"SeaweedFS answers {method} {path} with {response.status}")
            return response.read()

    def _connect(self) -> HTTPConnection:
        return HTTPConnection("127.0.0.1", self._ports["-s3.port"], timeout=30)
