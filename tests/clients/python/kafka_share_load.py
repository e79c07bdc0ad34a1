"""Runs a share group until its input ends, whatever the brokers do, and prints what it is told; see ../README.md.

The members send single requests, because a stock client does not tell when a fetch began.
"""

import faulthandler
import itertools
import os
import random
import socket
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import kafka_share_wire as wire
from confluent_kafka import KafkaError, Message, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from kafka_share_wire import ACCEPT, RELEASE
from kafka_wire import until

NODES = sys.argv[1].split(",")
BROKERS = {"bootstrap.servers": sys.argv[1], "log_level": 0, "reconnect.backoff.max.ms": 500, "socket.timeout.ms": 5000}
TOPIC = GROUP = "shared"
PARTITIONS = 2
MEMBERS = [f"member-{number}" for number in range(5)]
LOCK_S = 2
DRAIN_S = 90
# No record reaches the limit, so none is archived.
SETTINGS = {wire.RESET: "earliest", wire.COUNT_LIMIT: 1000, wire.LOCK_MS: LOCK_S * 1000}
START_NS = time.monotonic_ns()
OVER = threading.Event()
STORED: set[int] = set()
ACCEPTING: set[int] = set()

# The partition, offset, number and acknowledgement type of some records.
Acks = list[tuple[int, int, int, int]]


class RefusedError(Exception):
    """The broker answered with an error code."""


def check(code: int) -> None:
    if code:
        raise RefusedError(code)


def say(*words: object) -> None:
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def now_us() -> int:
    return (time.monotonic_ns() - START_NS) // 1000


class Connection(wire.Connection):
    """Raises an `OSError` when the broker goes away."""

    def __init__(self, connected: socket.socket) -> None:
        self.socket, self.input = connected, self

    def read(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (more := self.socket.recv(count - len(data))):
                raise ConnectionResetError
            data += more
        return data


@contextmanager
def connect(address: tuple[str, int] | None = None, timeout_s: float = 1) -> Iterator[Connection]:
    host, port = address or random.choice(NODES).rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout_s) as connected:
        yield Connection(connected)


class Session:
    """A member's share session with the leader of `partitions`."""

    def __init__(self, leader: Connection, member: str, topic_id: bytes, partitions: list[int]) -> None:
        self.leader, self.member, self.topic_id, self.partitions = leader, member, topic_id, partitions
        self.epochs = itertools.count()

    def call(self, api: str, head: list[int], acks: Acks, *tail: object) -> SimpleNamespace:
        batches: dict[int, list[object]] = {partition: [] for partition in self.partitions}
        for partition, offset, number, kind in sorted(acks):
            batches[partition].append((offset, offset, [kind]))
            if kind == ACCEPT:
                say("accepting", number)
                ACCEPTING.add(number)
        topics = [(self.topic_id, [one for one in batches.items() if one[1] or api == "ShareFetch"])]
        response = self.leader.share(api, GROUP, self.member, next(self.epochs), *head, topics, *tail)
        check(response.error)
        confirmed = [one.index for one in wire.partitions(response) if not getattr(one, "ack_error", one.error)]
        for partition, _, number, kind in acks:
            if kind == ACCEPT and partition in confirmed:
                say("accepted", number, now_us())
        return response

    def acknowledge(self, acks: Acks) -> None:
        self.call("ShareAcknowledge", [False], acks)

    def fetch(self, acks: Acks) -> Acks:
        """Sends `acks`, and returns those for the records that it has acquired."""
        max_records, is_exact, began = random.randint(1, 30), random.randint(0, 1), now_us()
        response = self.call("ShareFetch", [300, 1, 1 << 20, max_records, max_records, is_exact, False], acks, [])
        acquired = []
        for partition, offset, _, value in wire.deliveries(response):
            say("delivered", int(value), began)
            acquired.append((partition, offset, int(value), RELEASE if random.random() < 0.1 else ACCEPT))
        for partition in wire.partitions(response):
            check(partition.error)
        return acquired


def consume(member: str) -> None:
    """Works with one leader for a while, and then drops the connection, often with records in hand."""
    with connect() as node:
        metadata = node.call("Metadata", 12, [(None, TOPIC)], False)
    [topic], nodes = metadata.topics, {node.node_id: (node.host, node.port) for node in metadata.brokers}
    check(topic.error_code)
    chosen = random.choice(topic.partitions).leader_id
    if chosen not in nodes:
        return
    partitions = [partition.partition_index for partition in topic.partitions if partition.leader_id == chosen]
    # Some members stay with a leader that is paused or cut off, while others already work with the next one.
    with connect(nodes[chosen], random.choice([1, 3, 20])) as leader:
        session, acks = Session(leader, member, topic.topic_id.bytes, partitions), Acks()
        for _ in range(random.randint(1, 50)):
            acks = session.fetch(acks)
            # A long pause ends at about the same time as the locks.
            time.sleep(LOCK_S * random.uniform(0.9, 1.1) if random.random() < 0.02 else 0.03)
            if acks and random.random() < 0.5:
                session.acknowledge(acks)
                acks = []


def send_heartbeats(member: str) -> None:
    with connect() as node:
        found = node.call("FindCoordinator", 2, GROUP, 0)
    check(found.error_code)
    with connect((found.host, found.port), 5) as coordinator:
        epoch = 0
        while True:
            response = coordinator.share("ShareGroupHeartbeat", GROUP, member, epoch, None, [TOPIC])
            check(response.error)
            epoch = response.epoch
            time.sleep(1)


def repeat(work: Callable[[str], None], member: str) -> None:
    while True:
        with suppress(OSError, RefusedError):
            work(member)
        time.sleep(0.1)


def produce() -> None:
    def stored(problem: KafkaError | None, message: Message) -> None:
        if problem is None:
            say("stored", int(message.value()))
            STORED.add(int(message.value()))

    producer = Producer(BROKERS | {"enable.idempotence": True, "message.timeout.ms": 0, "batch.num.messages": 7})
    numbers = itertools.count()
    while not OVER.wait(0.1):
        for number in itertools.islice(numbers, random.randint(1, 15)):
            producer.produce(TOPIC, str(number), partition=number % PARTITIONS, on_delivery=stored)
        producer.poll(0)
    producer.flush()


def configure() -> bool:
    with connect(timeout_s=60) as node:
        return node.configure(GROUP, SETTINGS) == 0


def fail(problem: threading.ExceptHookArgs) -> None:
    traceback.print_exception(problem.exc_value)
    os._exit(1)


threading.excepthook = fail
admin = AdminClient(BROKERS | {"socket.timeout.ms": 60_000})
admin.create_topics([NewTopic(TOPIC, PARTITIONS, min(3, len(NODES)))])[TOPIC].result()
until("the group's settings", configure)
for task in itertools.product([send_heartbeats, consume], MEMBERS):
    threading.Thread(target=repeat, args=task, daemon=True).start()
writer = threading.Thread(target=produce)
writer.start()
say("begun")
sys.stdin.read()
OVER.set()
faulthandler.dump_traceback_later(120 + DRAIN_S, exit=True)
writer.join()
deadline = time.monotonic() + DRAIN_S
while not STORED <= ACCEPTING and time.monotonic() < deadline:
    time.sleep(0.1)
# If the broker has forgotten one of the last accepts, the record comes again when its lock ends.
time.sleep(LOCK_S + 1)
os._exit(0)
