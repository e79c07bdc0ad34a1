"""A Kafka consumer that stays at a distance behind a producer at full speed."""

import socket
import statistics
import struct
import subprocess
import time
from collections import deque
from contextlib import ExitStack
from dataclasses import dataclass

from brokers import HOST, Broker
from confluent_kafka import TopicPartition
from confluent_kafka.admin import OffsetSpec
from loads import TIMEOUT, Sample, kafka_admin

POLL_SECONDS = 0.02
FETCH_BYTES = 1 << 20
# The rate is measured for this many times the length of other runs, so that it includes changes of segment.
LENGTH_FACTOR = 5


@dataclass
class End:
    """The end offset of the partition at one time."""

    at: float
    offset: int


def fetch(connection: socket.socket, topic: str, offset: int) -> int:
    """Sends one Fetch (version 4), and returns the next offset. A client library would read ahead."""
    request = struct.pack(">hhihiiiibih", 1, 4, 0, 0, -1, 500, 1, FETCH_BYTES, 0, 1, len(topic)) + topic.encode()
    request += struct.pack(">iiqi", 1, 0, offset, FETCH_BYTES)
    connection.sendall(struct.pack(">i", len(request)) + request)
    response = connection.recv(int.from_bytes(connection.recv(4, socket.MSG_WAITALL)), socket.MSG_WAITALL)
    error_at = 22 + len(topic)
    if not response or any(response[error_at : error_at + 2]):
        raise RuntimeError(f"the fetch at offset {offset} failed: {response[:100]!r}")
    position = error_at + 26
    # The last batch may be truncated.
    while position + 27 <= len(response):
        base, length, last = struct.unpack_from(">qi11xi", response, position)
        position += 12 + length
        if position <= len(response):
            offset = base + last + 1
    return offset


def lagging_consumer(broker: Broker, seconds: float, lag_seconds: float = 0, lag_records: int = 0) -> Sample:
    """The rate is the consumer's, so it falls if either side slows down. The latency is that of its fetches."""
    admin, prefix = kafka_admin(broker), f"lag{time.time_ns()}"
    generator = broker.tools.generator or broker.tools.mainstem
    # Large batches let one partition reach the disk's cap.
    command = [str(generator), *f"bench kafka produce --batch 256 --topic {prefix} --duration {TIMEOUT}s".split()]
    with ExitStack() as stack:
        url = broker.addresses("kafka", "kafka://")
        producer = stack.enter_context(subprocess.Popen([*command, "--url", url], stdout=subprocess.DEVNULL))
        stack.callback(producer.kill)

        def pause() -> None:
            if producer.poll() is not None:
                raise RuntimeError("the producer ended before the consumer")
            time.sleep(POLL_SECONDS)

        while not (names := [name for name in admin.list_topics(timeout=TIMEOUT).topics if name.startswith(prefix)]):
            pause()
        [topic] = names
        ends: deque[End] = deque()

        def limit() -> int:
            """The offset up to which the consumer may read."""
            pause()
            [latest] = admin.list_offsets({TopicPartition(topic, 0): OffsetSpec.latest()}).values()
            now = time.monotonic()
            # A new partition may not answer yet.
            ends.append(End(now, 0 if latest.exception() else latest.result().offset))
            while len(ends) > 1 and ends[1].at <= now - lag_seconds:
                ends.popleft()
            return ends[0].offset - lag_records if ends[0].at <= now - lag_seconds else 0

        while (end := limit()) <= 0:
            pass
        connection = stack.enter_context(socket.create_connection((HOST, broker.ports[0]["kafka"])))
        # MSG_WAITALL needs a blocking socket, so the kernel keeps the timeout.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", TIMEOUT, 0))
        offset, start, before = 0, time.monotonic(), broker.cpu_seconds()
        latencies_ms: list[float] = []
        while (now := time.monotonic()) < start + LENGTH_FACTOR * seconds or len(latencies_ms) < 2:
            if offset < end:
                offset = fetch(connection, topic, offset)
                latencies_ms.append((time.monotonic() - now) * 1e3)
            else:
                end = limit()
        cpu_us = (broker.cpu_seconds() - before) * 1e6 / offset
    admin.delete_topics([topic])[topic].result()
    return Sample(offset / (now - start), statistics.quantiles(latencies_ms, n=100, method="inclusive")[-1], cpu_us)
