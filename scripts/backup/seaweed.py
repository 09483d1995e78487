"""An S3 server on loopback: SeaweedFS from conda-forge, with one bucket."""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from urllib.parse import quote

from processes import Failed, free_ports, last_lines, run
from software import installed, need

VERSION = "4.18"
BUCKET = "quipu"
STORE = f"s3://{BUCKET}/backups"
KEY, SECRET = "AKIAQUIPUTEST", "a-secret-that-no-log-may-have"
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
        identities = [
            {"name": "quipu", "credentials": credentials, "actions": ["Read", "Write", "List"]},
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

    def _connect(self) -> HTTPConnection:
        return HTTPConnection("127.0.0.1", self._ports["-s3.port"], timeout=30)
