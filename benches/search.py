"""Measures the rate and memory of message searches, and what a search costs a publisher."""

import argparse
import json
import socket
import statistics
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from console import request
from cross import serve

BATCH = 250
MIB = 1 << 20
MEMORY_SAMPLE_SECONDS = 0.1
# Decoding is slower than the goal, so the Avro topic is smaller.
AVRO_SHARE = 10
FIELDS = {"id": "long", "customer": "string", "note": "string"}
SCHEMA = {"type": "record", "name": "Order", "fields": [{"name": name, "type": kind} for name, kind in FIELDS.items()]}
NOTE = "Leave the parcel with a neighbour, or at the kiosk on Market Street 12, if nobody answers the door. "
# No message matches, so each search reads everything.
STREAM_TEXT = "kind=stream&name=orders&search=Invoice-4711"
SEARCHES = {
    "Stream, text": STREAM_TEXT,
    "Stream, text, oldest first": f"{STREAM_TEXT}&position=0",
    "Stream, JSON field": "kind=stream&name=orders&field=customer=Invoice-4711",
    "Topic, text": "kind=topic&name=json&search=Invoice-4711",
    "Topic, key": "kind=topic&name=json&key=Invoice-4711",
    "Topic, Avro field": "kind=topic&name=avro&field=customer=Invoice-4711",
    "Queue, text": "kind=queue&name=orders&search=Invoice-4711",
}


def orders(size: int) -> list[dict[str, Any]]:
    note = (NOTE * size)[: max(size - 50, 0)]
    return [{"id": number, "customer": f"customer-{number}", "note": note} for number in range(BATCH)]


def fill_stream_and_queue(addresses: dict[str, str], batches: int, size: int) -> None:
    with closing(HTTPConnection(addresses["console"])) as connection:
        request(connection, "streams", {"name": "orders", "subjects": ["orders.>"]})
        request(connection, "queues", {"name": "orders"})
        request(connection, "bindings", {"source": "amq.topic", "destination": "orders", "routing_key": "orders.#"})
    payloads = [json.dumps(order) for order in orders(size)]
    batch = "".join(f"PUB orders.new ack {len(payload)}\r\n{payload}\r\n" for payload in payloads).encode()
    host, port = addresses["nats"].rsplit(":", 1)
    with socket.create_connection((host, int(port))) as client, client.makefile("rb") as reader:
        client.sendall(b'CONNECT {"verbose": false}\r\nSUB ack 1\r\n')
        for _ in range(batches):
            client.sendall(batch)
            acknowledged = 0
            while acknowledged < BATCH:
                line = reader.readline()
                if not line or b'"error"' in line:
                    raise SystemExit(f"a publish failed: {line.decode()}")
                if line == b"PING\r\n":
                    client.sendall(b"PONG\r\n")
                acknowledged += line.startswith(b"{")


def fill_topic(addresses: dict[str, str], encoding: str, batches: int, size: int) -> None:
    with closing(HTTPConnection(addresses["console"])) as connection:
        request(connection, "topics", {"name": encoding, "partitions": 3})
    schema = {"value_schema": json.dumps(SCHEMA)} if encoding == "avro" else {}
    bodies = [
        json.dumps({**schema, "records": [{"value": order, "partition": partition} for order in orders(size)]})
        for partition in range(3)
    ]
    with closing(HTTPConnection(addresses["rest"])) as connection:
        for number in range(batches):
            headers = {"content-type": f"application/vnd.kafka.{encoding}.v2+json"}
            connection.request("POST", f"/topics/{encoding}", bodies[number % 3], headers)
            response = connection.getresponse().read()
            if "offsets" not in json.loads(response):
                raise SystemExit(f"a produce failed: {response.decode()}")


def scan(address: str, query: str) -> Iterator[dict[str, Any]]:
    """Follows a search to its end, and yields the progress of each request."""
    conditions, forward, _ = query.partition("&position=")
    with closing(HTTPConnection(address)) as connection:
        while True:
            page = json.loads(request(connection, f"messages?{query}"))
            yield page["scan"]
            if page["scan"]["remaining"] == "0":
                return
            query = f"{conditions}&after={page['next']}" if forward else f"{conditions}&before={page['previous']}"


def sample_memory(address: str, done: threading.Event) -> list[int]:
    samples = []
    with closing(HTTPConnection(address)) as connection:
        while True:
            samples.append(json.loads(request(connection, "overview"))["nodes"][0]["stats"]["memory_bytes"])
            if done.wait(MEMORY_SAMPLE_SECONDS):
                return samples


def measure_searches(address: str, runs: int) -> None:
    print("| Search (goal: 500 MB/s) | MB | MB/s | messages/s | memory before, MiB | peak, MiB |")
    print("|---|---:|---:|---:|---:|---:|")
    for name, query in SEARCHES.items():
        done = threading.Event()
        with ThreadPoolExecutor() as pool:
            sampling = pool.submit(sample_memory, address, done)
            times = []
            try:
                for _ in range(runs):
                    start = time.perf_counter()
                    slices = list(scan(address, query))
                    times.append(time.perf_counter() - start)
            finally:
                done.set()
        megabytes = sum(part["bytes"] for part in slices) / 1e6
        messages = sum(part["messages"] for part in slices)
        seconds = statistics.median(times)
        memory = sampling.result()
        rates = f"{megabytes / seconds:,.0f} | {messages / seconds:,.0f}"
        print(f"| {name} | {megabytes:,.0f} | {rates} | {memory[0] // MIB} | {max(memory) // MIB} |", flush=True)


def search_until(address: str, done: threading.Event) -> float:
    """Returns the rate in MB/s."""
    start = time.perf_counter()
    scanned = 0
    while True:
        for part in scan(address, STREAM_TEXT):
            scanned += int(part["bytes"])
            if done.is_set():
                return scanned / 1e6 / (time.perf_counter() - start)


def measure_cost(binary: Path, addresses: dict[str, str], runs: int, options: list[str]) -> None:
    publish = [str(binary), "bench", "store", "--json", "--url", f"nats://{addresses['nats']}", *options]
    rates: tuple[list[float], list[float]] = ([], [])
    search_rates = []
    for run in range(runs):
        for searches in (run % 2, 1 - run % 2):
            done = threading.Event()
            with ThreadPoolExecutor() as pool:
                running = [pool.submit(search_until, addresses["console"], done) for _ in range(searches)]
                try:
                    rates[searches].append(json.loads(subprocess.check_output(publish))["per_second"])
                finally:
                    done.set()
            search_rates += [search.result() for search in running]
    alone, beside = map(statistics.median, rates)
    spread = (max(rates[0]) - min(rates[0])) / alone
    print("\n| JetStream publishes/s | during a search | cost | spread of runs | that search, MB/s |")
    print("|---:|---:|---:|---:|---:|")
    cost = f"{1 - beside / alone:.1%} | {spread:.1%}"
    print(f"| {alone:,.0f} | {beside:,.0f} | {cost} | {statistics.median(search_rates):,.0f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other options go to `mainstem bench store`.")
    parser.add_argument("binary", type=Path)
    parser.add_argument("--megabytes", type=int, default=1000, help="size of the stream, the topic and the queue")
    parser.add_argument("--value-bytes", type=int, default=1000)
    parser.add_argument("--runs", type=int, default=3)
    arguments, options = parser.parse_known_args()
    if min(arguments.runs, arguments.megabytes, arguments.value_bytes) < 1:
        parser.error("--runs, --megabytes and --value-bytes must be at least 1")
    binary, size = arguments.binary.resolve(), arguments.value_bytes
    batches = max(arguments.megabytes * 1_000_000 // (size * BATCH), 1)
    with serve(binary) as addresses:
        fill_stream_and_queue(addresses, batches, size)
        fill_topic(addresses, "json", batches, size)
        fill_topic(addresses, "avro", max(batches // AVRO_SHARE, 1), size)
        measure_searches(addresses["console"], arguments.runs)
        measure_cost(binary, addresses, arguments.runs, options)


if __name__ == "__main__":
    main()
