"""Atomic batches of 128-byte messages. They are encoded beforehand, so the client makes one write per batch."""

import itertools
import time
from collections.abc import Iterator

from broker import Broker, Connection, frame

SECONDS = 5


def encode(batch: int, size: int, inbox: str) -> bytes:
    headers = [f"Nats-Batch-Id: b{batch}\r\nNats-Batch-Sequence: {seq + 1}\r\n" for seq in range(size)]
    commit = frame("batches", inbox, headers.pop() + "Nats-Batch-Commit: 1\r\n", b"x" * 128)
    return b"".join(frame("batches", "", lines, b"x" * 128) for lines in headers) + commit


def measure(broker: Broker, size: int, window: int, seconds: float) -> tuple[float, float]:
    """Stored messages per second, and the client's share of a core."""
    config = {"name": "batches", "allow_atomic": True, "num_replicas": broker.replicas}
    created = broker.api("STREAM.CREATE.batches", config)
    leader = int(created["cluster"]["leader"].removeprefix("n")) if broker.replicas > 1 else 0
    with Connection(broker.ports[leader]) as client:
        batches = itertools.cycle([encode(batch, size, client.inbox) for batch in range(2 * window)])
        started, cpu = time.monotonic(), time.process_time()
        client.pipeline(itertools.takewhile(lambda _: time.monotonic() < started + seconds, batches), window)
        elapsed, cpu = time.monotonic() - started, time.process_time() - cpu
    stored = broker.api("STREAM.INFO.batches")["state"]["messages"]
    broker.api("STREAM.DELETE.batches")
    return stored / elapsed, cpu / elapsed


def rows(broker: Broker, scale: float) -> Iterator[tuple[str, float, str]]:
    busiest = 0.0
    for size, window in [(10, 16), (100, 1), (100, 16), (1000, 4)]:
        rate, load = measure(broker, size, window, SECONDS * scale)
        busiest = max(busiest, load)
        yield f"Atomic batches of {size}, {window} in flight", rate, "messages/s"
    yield "Atomic batches, highest load of the client", 100 * busiest, "% of a core"
