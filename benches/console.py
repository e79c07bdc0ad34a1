"""Measures list pages with many queues and MQTT sessions, and the throughput that an open console costs."""

import argparse
import json
import socket
import statistics
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from cross import serve

CLIENTS = 64
POLL_SECONDS = 2
REFRESHES = 100
# What a console requests with a list open.
POLLED = ("overview", "queues", "connections")
LOADS = {"Core NATS": "pubsub", "JetStream publish": "store"}
MQTT_CONNECT = b"\0\4MQTT\4\0\0\0"
MQTT_SUBACK = b"\x90\3\0\1\1"
MQTT_DISCONNECT = b"\xe0\0"


def request(connection: HTTPConnection, path: str, body: dict[str, object] | None = None) -> bytes:
    headers = {"content-type": "application/json"}
    connection.request("POST" if body else "GET", f"/api/v1/{path}", json.dumps(body) if body else None, headers)
    response = connection.getresponse()
    content = response.read()
    if response.status >= HTTPStatus.BAD_REQUEST:
        raise SystemExit(f"{path}: {content.decode()}")
    return content


def create_queues(addresses: dict[str, str], numbers: range) -> None:
    with closing(HTTPConnection(addresses["console"])) as connection:
        for number in numbers:
            request(connection, "queues", {"name": f"jobs.{number}"})


def create_sessions(addresses: dict[str, str], numbers: range) -> None:
    """Each has one QoS 1 subscription, and is offline."""
    host, port = addresses["mqtt"].rsplit(":", 1)
    for number in numbers:
        name = f"devices/{number}".encode()
        name = bytes([0, len(name)]) + name
        packets = ((0x10, MQTT_CONNECT + name), (0x82, b"\0\1" + name + b"\1"))
        with socket.create_connection((host, int(port))) as client, client.makefile("rb") as reader:
            client.sendall(b"".join(bytes([kind, len(body)]) + body for kind, body in packets))
            if not reader.read(4 + len(MQTT_SUBACK)).endswith(MQTT_SUBACK):
                raise SystemExit("the broker refused an MQTT session")
            client.sendall(MQTT_DISCONNECT)
            reader.read()


def populate(addresses: dict[str, str], create: Callable[[dict[str, str], range], None], count: int) -> None:
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(lambda first: create(addresses, range(first, count, CLIENTS)), range(CLIENTS)))


def measure_lists(binary: Path, count: int, runs: int) -> None:
    """The first request of each list finds nothing cached."""
    print(f"| Page of 100 among {count:,} (goal: 300 ms) | first, ms | median, ms |\n|---|---:|---:|")
    queries = ["", f"?offset={max(count - 100, 0)}", "?search=99"]
    for name, create, sort in (("queues", create_queues, "-messages"), ("mqtt/sessions", create_sessions, "-name")):
        with serve(binary) as addresses, closing(HTTPConnection(addresses["console"])) as connection:
            populate(addresses, create, count)
            for path in [*(name + query for query in queries), f"{name}?sort={sort}", "overview"]:
                times = []
                for _ in range(runs):
                    start = time.perf_counter()
                    request(connection, path)
                    times.append((time.perf_counter() - start) * 1000)
                print(f"| `{path}` | {times[0]:.0f} | {statistics.median(times):.0f} |", flush=True)
            page = json.loads(request(connection, name))
            if (page["total"], len(page["items"])) != (count, min(count, 100)):
                raise SystemExit(f"{name} lists {len(page['items'])} of {page['total']}")


def poll(address: str, done: threading.Event) -> None:
    with closing(HTTPConnection(address)) as connection:
        while not done.is_set():
            for path in POLLED:
                request(connection, path)
            done.wait(POLL_SECONDS)


def throughput(binary: Path, load: list[str], queues: int, consoles: int) -> float:
    with serve(binary) as addresses, ThreadPoolExecutor() as pool:
        populate(addresses, create_queues, queues)
        done = threading.Event()
        polls = [pool.submit(poll, addresses["console"], done) for _ in range(consoles)]
        try:
            output = subprocess.check_output([binary, "bench", *load, "--json", "--url", f"nats://{addresses['nats']}"])
        finally:
            done.set()
        for polling in polls:
            polling.result()
        return float(json.loads(output)["per_second"])


def measure_cpu(binary: Path, queues: int) -> None:
    """CPU time shows a cost that is smaller than the spread of throughput runs."""
    with serve(binary) as addresses, closing(HTTPConnection(addresses["console"])) as connection:

        def cpu_seconds() -> float:
            return float(json.loads(request(connection, "overview"))["nodes"][0]["stats"]["cpu_seconds"])

        populate(addresses, create_queues, queues)
        before = cpu_seconds()
        for path in POLLED * REFRESHES:
            request(connection, path)
        each = (cpu_seconds() - before) / REFRESHES
    print(f"\nA refresh takes {each * 1000:.1f} ms of the broker's CPU time: {each / POLL_SECONDS:.2%} of one core.")


def measure_cost(binary: Path, queues: int, runs: int, options: list[str]) -> None:
    print(f"\n| With {queues:,} queues (goal: under 2%) | messages/s | with a console | cost | spread of runs |")
    print("|---|---:|---:|---:|---:|")
    for name, load in LOADS.items():
        rates: tuple[list[float], list[float]] = ([], [])
        for run in range(runs):
            for consoles in (run % 2, 1 - run % 2):
                rates[consoles].append(throughput(binary, [load, *options], queues, consoles))
        closed, opened = map(statistics.median, rates)
        spread = (max(rates[0]) - min(rates[0])) / closed
        print(f"| {name} | {closed:,.0f} | {opened:,.0f} | {1 - opened / closed:.1%} | {spread:.1%} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other options go to `mainstem bench`.")
    parser.add_argument("binary", type=Path)
    parser.add_argument("--items", type=int, default=100_000, help="queues and sessions for the list pages")
    parser.add_argument("--queues", type=int, default=1_000, help="queues during the throughput runs")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--only", choices=("lists", "cost"))
    arguments, options = parser.parse_known_args()
    if arguments.runs < 1:
        parser.error("--runs must be at least 1")
    if arguments.only != "cost":
        measure_lists(arguments.binary.resolve(), arguments.items, arguments.runs)
    if arguments.only != "lists":
        measure_cost(arguments.binary.resolve(), arguments.queues, arguments.runs, options)
        measure_cpu(arguments.binary.resolve(), arguments.queues)


if __name__ == "__main__":
    main()
