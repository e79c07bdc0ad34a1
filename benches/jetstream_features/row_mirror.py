"""How fast a new mirror, and a new stream with a source, catch up with a full origin."""

import time
from collections.abc import Iterator

from broker import Broker

MESSAGES = 1_000_000
SIZE = 128
# A slow broker is measured by what it has copied in this time.
LIMIT_S = 30


def rows(broker: Broker, scale: float) -> Iterator[tuple[str, float, str]]:
    count, origin = max(1, int(MESSAGES * scale)), {"name": "origin"}
    broker.api("STREAM.CREATE.origin", {**origin, "num_replicas": broker.replicas})
    filled, start = 0, time.monotonic()
    while filled < count and time.monotonic() - start < LIMIT_S:
        step = min(20_000, count - filled)
        broker.fill("origin", step, SIZE)
        filled += step
    for name, key, value in (("mirror", "mirror", origin), ("source", "sources", [origin])):
        copied, start = 0, time.monotonic()
        broker.api(f"STREAM.CREATE.{name}", {"name": name, "num_replicas": broker.replicas, key: value})
        while copied < filled and time.monotonic() - start < LIMIT_S:
            time.sleep(0.02)
            copied = broker.api(f"STREAM.INFO.{name}")["state"]["messages"]
        yield f"{name} catch-up, {SIZE} B", copied / (time.monotonic() - start), "msg/s"
        broker.api(f"STREAM.DELETE.{name}")
    broker.api("STREAM.DELETE.origin")
