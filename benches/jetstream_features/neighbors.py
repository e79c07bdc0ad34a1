"""Measures a stream's publish latency while a large stream in the same Raft group undergoes whole-stream operations."""

import argparse
import itertools
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Event
from typing import Any

from row_ttl import cpu_ms

from broker import HOST, Broker, Connection, frame, free_ports

PAYLOAD = b"x" * 16
PROBES_PER_S = 500
# Messages per write while loading. Only the last of them is acknowledged.
BLOCK = 1000
IDLE_S = 5
POLL_S = 0.25
# Cleanup has ended when the broker uses no more than this share of a core above its use under probes alone.
CPU_MARGIN = 0.15
TIMEOUT_S = 1800


@contextmanager
def serve(binary: Path) -> Iterator[Broker]:
    """Runs a standalone node with one Raft group for all streams."""
    [port] = free_ports(1)
    command = [str(binary), "serve", "--set=limits.stream_groups=1", f"--nats-host={HOST}", f"--nats-port={port}"]
    for name in ("mqtt", "amqp", "stomp", "kafka", "http", "rest", "registry", "console", "admin"):
        command += [f"--{name}-host={HOST}", f"--{name}-port=0"]
    with (
        tempfile.TemporaryDirectory() as directory,
        subprocess.Popen(command, cwd=directory, stderr=subprocess.DEVNULL) as process,
    ):
        try:
            broker = Broker("mainstem", [port], [process.pid], 1)
            for _ in range(600):
                with suppress(OSError, RuntimeError):
                    broker.api("STREAM.CREATE.neighbor", {"name": "neighbor", "max_msgs": 1000})
                    break
                time.sleep(0.1)
            else:
                raise SystemExit("the broker did not start")
            yield broker
        finally:
            process.kill()


@contextmanager
def probing(broker: Broker) -> Iterator[list[float]]:
    """Publishes to the neighbor at a fixed rate. Each latency, in ms, counts from when its publish was due."""
    latencies: list[float] = []
    due_times: SimpleQueue[float | None] = SimpleQueue()
    stop = Event()

    def send(client: Connection) -> None:
        probe = frame("neighbor", client.inbox, "", PAYLOAD)
        due = time.monotonic()
        try:
            while True:
                client.socket.sendall(probe)
                due_times.put(due)
                due += 1 / PROBES_PER_S
                if stop.wait(due - time.monotonic()):
                    return
        finally:
            due_times.put(None)

    def receive(client: Connection) -> None:
        while (due := due_times.get()) is not None:
            client.response()
            latencies.append((time.monotonic() - due) * 1000)

    with Connection(broker.ports[0], TIMEOUT_S) as client, ThreadPoolExecutor(2) as pool:
        tasks = [pool.submit(send, client), pool.submit(receive, client)]
        try:
            yield latencies
        finally:
            stop.set()
        for task in tasks:
            task.result()


def cpu_share(broker: Broker, seconds: float) -> float:
    before_ms = cpu_ms(broker)
    time.sleep(seconds)
    return (cpu_ms(broker) - before_ms) / 1000 / seconds


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out waiting until {what}")


@dataclass
class LargeStream:
    """The stream `large`. Its subjects are `large.0.N` and `large.1.N`, in turn."""

    broker: Broker
    messages: int
    subjects: int

    def api(self, route: str, body: dict[str, Any] | None = None) -> dict[str, Any]:
        return self.broker.api(route, body, TIMEOUT_S)

    def configure(self, verb: str = "UPDATE", **settings: object) -> None:
        config = {"name": "large", "subjects": ["large.>"], "allow_rollup_hdrs": True, "duplicate_window": 10**9}
        self.api(f"STREAM.{verb}.large", config | settings)

    def consumer(self, name: str, subject: str) -> None:
        config = {"durable_name": name, "ack_policy": "explicit", "filter_subject": subject}
        self.api(f"CONSUMER.CREATE.large.{name}", {"stream_name": "large", "config": config})

    def count(self) -> int:
        streams = self.api("STREAM.LIST")["streams"]
        return sum(info["state"]["messages"] for info in streams if info["config"]["name"] == "large")

    def roll_up(self, subject: str, scope: str) -> None:
        with Connection(self.broker.ports[0], TIMEOUT_S) as client:
            client.pipeline(iter([frame(subject, client.inbox, f"Nats-Rollup: {scope}\r\n", PAYLOAD)]), 1)

    def top_up(self, subjects: list[str] | None = None) -> None:
        """Publishes the messages that the stream lacks, to `subjects` or to all."""
        subjects = subjects or [f"large.{number % 2}.{number}" for number in range(self.subjects)]
        frames = itertools.cycle([frame(subject, "", "", PAYLOAD) for subject in subjects])
        with Connection(self.broker.ports[0], TIMEOUT_S) as client:

            def block(count: int) -> bytes:
                *plain, last = itertools.islice(frames, count)
                return b"".join(plain) + frame(last.split()[1].decode(), client.inbox, "", PAYLOAD)

            client.pipeline((block(min(left, BLOCK)) for left in range(self.messages - self.count(), 0, -BLOCK)), 16)
        if (count := self.count()) != self.messages:
            raise SystemExit(f"the stream has {count:,} messages instead of {self.messages:,}")


def operations(stream: LargeStream) -> Iterator[tuple[str, Callable[[], object], int]]:
    """Prepares each operation in turn, and yields its name, the operation, and the most messages that it leaves."""
    whole = stream.messages
    half = whole // 2
    stream.configure("CREATE")
    stream.top_up()
    yield "Create a filtered consumer", partial(stream.consumer, "even", "large.0.*"), whole
    stream.consumer("all", "large.>")
    yield "Change retention to interest", partial(stream.configure, retention="interest"), whole
    yield "Refilter a consumer of an interest stream", partial(stream.consumer, "all", "large.0.>"), half
    stream.consumer("odd", "large.1.*")
    stream.top_up([f"large.1.{number}" for number in range(1, stream.subjects, 2)])
    yield "Delete a consumer of an interest stream", partial(stream.api, "CONSUMER.DELETE.large.odd"), half
    stream.configure()
    for name in ("even", "all"):
        stream.api(f"CONSUMER.DELETE.large.{name}")
    stream.top_up([f"large.1.{number}" for number in range(1, stream.subjects, 2)])
    yield "Roll up one subject", partial(stream.roll_up, "large.0.0", "sub"), whole

    per_subject = max(1, half // stream.subjects)
    size = stream.api("STREAM.INFO.large")["state"]["bytes"]
    removals: list[tuple[str, Callable[[], object], int]] = [
        ("Lower `max_msgs_per_subject`", partial(stream.configure, max_msgs_per_subject=per_subject), half),
        ("Lower `max_msgs`", partial(stream.configure, max_msgs=half), half),
        ("Lower `max_bytes`", partial(stream.configure, max_bytes=size // 2), whole * 3 // 5),
        ("Purge with a filter", partial(stream.api, "STREAM.PURGE.large", {"filter": "large.0.*"}), whole * 3 // 5),
        ("Lower `max_age`", partial(stream.configure, max_age=10**9), 0),
        ("Roll up the stream", partial(stream.roll_up, "large.0.0", "all"), 1),
        ("Purge", partial(stream.api, "STREAM.PURGE.large"), 0),
        ("Delete the stream", partial(stream.api, "STREAM.DELETE.large"), 0),
    ]
    for removal in removals:
        stream.configure()
        stream.top_up()
        yield removal


def report(name: str, times: str, latencies: list[float]) -> None:
    p99 = sorted(latencies)[len(latencies) * 99 // 100]
    print(f"| {name} | {times} | {p99:,.1f} | {max(latencies):,.1f} |", flush=True)


def measure(stream: LargeStream, name: str, operation: Callable[[], object], left: int, busy_share: float) -> None:
    broker = stream.broker
    wait_until("the broker is idle", lambda: cpu_share(broker, 4 * POLL_S) < CPU_MARGIN)
    with probing(broker) as latencies:
        began = time.monotonic()
        operation()
        confirmed_s = time.monotonic() - began
        wait_until(f"'{name}' ends", lambda: cpu_share(broker, POLL_S) < busy_share and stream.count() <= left)
        ended_s = time.monotonic() - began
    report(name, f"{confirmed_s:,.2f} | {ended_s:,.1f}", latencies)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--messages", type=int, default=10_000_000)
    parser.add_argument("--subjects", type=int, default=1000)
    args = parser.parse_args()
    if args.subjects < 2 or args.subjects % 2 or args.messages < 1 or args.messages % (2 * args.subjects):
        parser.error("--subjects must be even, and --messages a positive multiple of twice that")
    print(f"{args.messages:,} messages on {args.subjects:,} subjects, {os.cpu_count()} cores\n")
    print("| Operation | confirmed, s | ended, s | p99, ms | maximum, ms |\n|---|---:|---:|---:|---:|")
    with serve(args.binary.resolve()) as broker:
        with probing(broker) as latencies:
            idle_share = cpu_share(broker, IDLE_S)
        report("None", "|", latencies)
        stream = LargeStream(broker, args.messages, args.subjects)
        for name, operation, left in operations(stream):
            measure(stream, name, operation, left, idle_share + CPU_MARGIN)


if __name__ == "__main__":
    main()
