"""Checks brokers with confluent-kafka, which is librdkafka; see ../README.md."""

import sys
import time

import confluent_kafka
from confluent_kafka import Consumer, Message, Producer
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

from checks import PATIENCE_S, expect, expect_equal, report

BROKERS = {"bootstrap.servers": ",".join(sys.argv[1:])}


def send(topic: str, values: list[str], **options) -> list[int]:
    """Sends values, and returns their offsets."""
    offsets: list[int] = []

    def told(problem, message: Message) -> None:
        expect(problem is None, f"not stored: {problem}")
        offsets.append(message.offset())

    writer = Producer(BROKERS | {"enable.idempotence": True} | options)
    for value in values:
        writer.produce(topic, value, key=f"k{value}", headers=[("a", b"1"), ("a", None)], on_delivery=told)
    expect(writer.flush(PATIENCE_S) == 0, "not all are answered")
    return offsets


def read(topic: str, group: str, count: int) -> list[Message]:
    """The next messages of a topic for a group."""
    options = {"group.id": group, "auto.offset.reset": "earliest", "partition.assignment.strategy": "cooperative-sticky"}
    reader = Consumer(BROKERS | options)
    reader.subscribe([topic])
    got, until = [], time.monotonic() + 2 * PATIENCE_S
    while len(got) < count and time.monotonic() < until:
        message = reader.poll(0.5)
        if message is not None and message.error() is None:
            got.append(message)
    reader.close()
    expect(len(got) == count, f"got {len(got)} of {count}")
    return got


def records():
    sent = [str(number) for number in range(500)]
    for compression in ["none", "gzip", "snappy", "lz4", "zstd"]:
        topic = f"rd.records.{compression}"
        offsets = send(topic, sent, **{"compression.type": compression})
        expect_equal(offsets, list(range(500)), "offsets")
        got = read(topic, "rd-records", 500)
        expect_equal([message.value().decode() for message in got], sent, "values")
        expect_equal((got[499].key(), got[499].headers()), (b"k499", [("a", b"1"), ("a", None)]), "key and headers")


def group():
    send("rd.group", ["1", "2"])
    read("rd.group", "rd-group", 2)
    send("rd.group", ["later"])
    expect_equal(read("rd.group", "rd-group", 1)[0].value(), b"later", "after them")


def topics():
    keeper = AdminClient(BROKERS)
    keeper.create_topics([NewTopic("rd.topics", 3)])["rd.topics"].result(PATIENCE_S)
    keeper.create_partitions([NewPartitions("rd.topics", 4)])["rd.topics"].result(PATIENCE_S)
    expect_equal(len(keeper.list_topics("rd.topics").topics["rd.topics"].partitions), 4, "partitions")
    keeper.delete_topics(["rd.topics"])["rd.topics"].result(PATIENCE_S)
    expect("rd.topics" not in keeper.list_topics().topics, "it is still there")


report(f"confluent-kafka {confluent_kafka.version()}", [records, group, topics])
