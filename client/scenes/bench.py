"""Measures the HTTP API beside gRPC on one cluster, in alternating rounds (make bench-http)."""

import asyncio
import json
import re
import resource
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

import aiohttp
import quipu
import quipu.aio

from cluster import Cluster

ROUNDS, SECONDS, FOLLOWERS, FOLLOWED_EVENTS = 5, 5, 1000, 50
WRK = """wrk.method, wrk.body = "POST", '"' .. string.rep("x", 1022) .. '"'
wrk.headers["Content-Type"] = "application/json"
"""


def of_rust(cluster: Cluster, command: str, figure: str) -> float:
    flags = f"--dir .quipu --seconds {SECONDS} -o json"
    report = json.loads(cluster.quipu("bench", *f"{command} {flags}".split()))
    return float(report["figures"][figure]["median"])


def http_rate(cluster: Cluster) -> float:
    """64 connections, spread over the nodes as by a load balancer. The log's end counts."""
    topic = cluster.topic(1, keys=None)
    (cluster.folder / "append.lua").write_text(WRK)

    def load(url: str, connections: int) -> None:
        flags = f"-t1 -c{connections} -d{SECONDS} -s append.lua".split()
        assert "Non-2xx" not in cluster.run("wrk", *flags, f"{url}/v1/topics/{topic}/events")

    begun = time.monotonic()
    with ThreadPoolExecutor() as threads:
        list(threads.map(load, cluster.urls, [22, 21, 21]))
    took = time.monotonic() - begun
    [partition] = cluster.call("GET", f"topics/{topic}/partitions")["partitions"]
    cluster.call("DELETE", f"topics/{topic}")
    return float(partition["end_offset"]) / took


def python_p50_ms(cluster: Cluster) -> float:
    """Through a node that does not lead the partition."""
    topic, took = cluster.topic(1), list[float]()
    [partition] = cluster.call("GET", f"topics/{topic}/partitions")["partitions"]
    client, end = quipu.Client(cluster.urls[partition["leader"] % 3]), time.monotonic() + SECONDS
    while (begun := time.monotonic()) < end:
        client.append(
            topic, quipu.NewEvent("paid", {"amount": 9}), key="order", expected_version=len(took)
        )
        took.append(time.monotonic() - begun)
    return 1000 * median(took)


async def followers_mb(cluster: Cluster) -> float:
    """The peak while every follower of one node gets each event of 1 KiB, from 6 partitions."""
    topic, status = cluster.topic(6), Path(f"/proc/{cluster.nodes()[0]['process']['pid']}/status")

    def megabytes(field: str) -> float:
        return int(re.findall(rf"{field}:\s*(\d+)", status.read_text())[0]) * 1024 / 1e6

    async def take_all(stream: aiohttp.ClientResponse) -> None:
        for _ in range(FOLLOWED_EVENTS):
            assert await stream.content.readuntil(b'"offset"')

    before = megabytes("VmRSS")
    async with (
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as http,
        quipu.aio.Client(cluster.urls) as client,
    ):
        url = f"{cluster.urls[0]}/v1/topics/{topic}/follow"
        streams = await asyncio.gather(*(http.get(url) for _ in range(FOLLOWERS)))
        taken = asyncio.gather(*map(take_all, streams))
        for key in range(FOLLOWED_EVENTS):
            await client.append(topic, quipu.NewEvent("t", "x" * 1022), key=str(key))
            await asyncio.sleep(0.1)
        await taken
        return megabytes("VmHWM") - before


def report(name: str, values: list[float]) -> None:
    print(f"{name}: median {median(values):.2f}, {min(values):.2f} to {max(values):.2f}")


def main(cluster: Cluster) -> None:
    print(f"{FOLLOWERS} followers: {asyncio.run(followers_mb(cluster)):.0f} MB more")
    unbatched = (
        "append --producers 64 --batch-records 1 --linger-ms 0 --in-flight 1 --buffer-bytes 8KiB"
    )
    rates = [
        (http_rate(cluster), of_rust(cluster, unbatched, "records_per_s")) for _ in range(ROUNDS)
    ]
    report("HTTP, events/s", [http for http, _ in rates])
    report("HTTP / gRPC", [http / grpc for http, grpc in rates])
    p50s = [
        (python_p50_ms(cluster), of_rust(cluster, "conditional", "p50_ms")) for _ in range(ROUNDS)
    ]
    report("Python, p50, ms", [python for python, _ in p50s])
    report("Python - Rust, p50, ms", [python - rust for python, rust in p50s])
    files = [f"{cluster.urls[0]}/{name}" for name in ["", "main.js", "style.css", "icon.svg"]]
    gzip = {"Accept-Encoding": "gzip"}
    sizes = (
        len(cluster.http.request("GET", url, headers=gzip, decode_content=False).data)
        for url in files
    )
    print(f"the console: {sum(sizes) / 1000:.0f} kB")


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder)) as local:
        main(local)
