"""Memory, idle CPU time and throughput with 10 million per-message TTLs."""

import os
import time
from collections.abc import Iterator
from pathlib import Path

from broker import Broker

MESSAGES = 10_000_000
SIZE = 16


def cpu_ms(broker: Broker) -> float:
    stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in broker.pids)
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) * 1000 / os.sysconf("SC_CLK_TCK")


def rows(broker: Broker, scale: float) -> Iterator[tuple[str, float, str]]:
    quarter = max(1, int(MESSAGES * scale) // 4)
    for name in ("ttl", "brief"):
        broker.api(f"STREAM.CREATE.{name}", {"name": name, "num_replicas": broker.replicas, "allow_msg_ttl": True})
    began = time.monotonic()
    for part in range(1, 5):
        broker.fill("ttl", quarter, SIZE, "Nats-TTL: 24h\r\n")
        yield f"Memory with {part * quarter:,} TTLs", broker.rss_mib(), "MiB"
    yield "Publishing with a TTL", 4 * quarter / (time.monotonic() - began), "msg/s"
    if broker.api("STREAM.INFO.ttl")["state"]["messages"] != 4 * quarter:
        raise RuntimeError(f"{broker.name} dropped messages")

    idle_s = max(1, 10 * scale)
    time.sleep(idle_s)
    before_ms = cpu_ms(broker)
    time.sleep(idle_s)
    yield "CPU time while TTLs are pending", (cpu_ms(broker) - before_ms) / idle_s, "ms/s"

    began = time.monotonic()
    broker.fill("brief", quarter, SIZE, "Nats-TTL: 1s\r\n")
    while broker.api("STREAM.INFO.brief")["state"]["messages"]:
        if time.monotonic() - began > 600 * max(1, scale):
            raise RuntimeError(f"{broker.name} did not expire its messages")
        time.sleep(0.1)
    yield "Publishing and expiring", quarter / (time.monotonic() - began), "msg/s"
