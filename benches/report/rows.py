"""What is measured against which peer."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import brokers
import loads
from disks import Disk
from lag import lagging_consumer
from loads import Load, Sides, bench

RUNS = 3


@dataclass
class Row:
    title: str
    load: Load
    # How many replicas store each 1 KiB message, for the share of the disk's rate.
    stored_kib: int = 0
    # Warm the peer up until its rate is steady.
    is_warmed: bool = False
    # Measure each broker for half a minute.
    is_long: bool = False
    # The field of a sample by which the brokers are compared.
    figure: str = "rate"
    # The least number of runs on each broker.
    runs: int = RUNS
    # The load changes a broker for good, so it runs once, on new brokers.
    is_single: bool = False


@dataclass
class Part:
    # The table of the manual that shows these rows, if any.
    table: str | None
    peer: brokers.Start
    nodes: int
    rows: list[Row]
    disk: Disk | None = None
    ours: brokers.Start = brokers.mainstem


SMALL = "store --publishers 16"
LARGE = "store --publishers 16 --outstanding 100 --size 1KiB"
SYNCHRONOUS = "store --publishers 100 --outstanding 1"
QOS_1 = "mqtt pubsub --qos 1"
QUEUES = "amqp queues --queue-type quorum"
IMPORT = Sides(sender_login="sender:sender@", receiver_login="receiver:receiver@")
TO_HUB = Sides(sender_node=1)
TO_LEAF = Sides(receiver_node=1)
CAPPED = Disk("ext4", 125_000_000)


def producer_performance(title: str, replicas: int = 1, tls: bool = False) -> Row:
    return Row(title, partial(loads.producer_performance, tls=tls), replicas, is_warmed=True, is_long=True)


def share_group(title: str, members: int) -> Row:
    return Row(f"Share group, {title}", partial(loads.share_consumer_performance, members=members), runs=2)


def latency(rate: int, suffix: str = "") -> Row:
    return Row(f"End to end at {rate:,}/s{suffix}", bench(f"kafka latency --rate {rate}"), figure="p99_ms")


def commits(name: str, disk: Disk | None) -> Part:
    """A producer of one batch at a time sets the size of commits."""
    rows = [
        Row(f"Commits of {kib} KiB, {name}", bench(f"kafka produce --window 1 --batch {kib}"), 1, is_warmed=True)
        for kib in (16, 128, 512)
    ]
    return Part(None, brokers.kafka, 1, rows, disk)


def configured(config: Callable[[brokers.Broker, int], str], nodes: int, rows: list[Row]) -> Part:
    """Both brokers read the same nats-server configuration."""
    peer = partial(brokers.nats_server, config=config)
    return Part(None, peer, nodes, rows, ours=partial(peer, is_mainstem=True))


def idle(title: str, load: Load) -> Row:
    return Row(f"Idle: {title}", load, figure="kib_each", is_single=True)


PARTS = {
    "nats": Part(
        "nats",
        brokers.nats_server,
        1,
        [
            Row("Core 1:1, 128 B", bench("pubsub 1:1 --size 128")),
            Row("Core 1:100, 128 B", bench("fanout 100 --size 128")),
            Row("Request/reply 1:1", bench("request")),
            Row("Request/reply 64:4", bench("request 64:4")),
            Row("Stream, 16 x 500 in flight, 128 B", bench(SMALL)),
            Row("Stream, 16 x 100 in flight, 1 KiB", bench(LARGE), 1),
            Row("Stream, 100 synchronous publishers", bench(SYNCHRONOUS)),
            Row("Stream, `nats bench js pub async`, 128 B", loads.nats_bench),
            Row("Pull consumer with acks, 4 clients", bench("pull --clients 4 --stored 200000")),
            Row("KV put, 16 clients", bench("put --clients 16")),
            Row("KV get, 16 clients", bench("get --clients 16")),
        ],
    ),
    "nats-fsync": Part(
        "nats",
        partial(brokers.nats_server, sync="always"),
        1,
        [
            Row("KV put, 16 clients, peer fsyncs too", bench("put --clients 16")),
        ],
    ),
    "nats-ext4": Part(
        "nats",
        brokers.nats_server,
        1,
        [Row("KV put, 16 clients, journaled ext4", bench("put --clients 16"))],
        Disk("ext4"),
    ),
    "nats-3": Part(
        "nats",
        brokers.nats_server,
        3,
        [
            Row("R3 stream, 16 x 500 in flight, 128 B", bench(f"{SMALL} --replicas 3")),
            Row("R3 stream, 16 x 100 in flight, 1 KiB", bench(f"{LARGE} --replicas 3"), 3),
            Row("R3 stream, 100 synchronous publishers", bench(f"{SYNCHRONOUS} --replicas 3")),
        ],
    ),
    "nats-more": Part(
        None,
        brokers.nats_server,
        1,
        [
            Row("Core 1:1, 64 subjects in turn", bench("pubsub --spread 64 --own-ids")),
            Row("Core 1:1000", bench("fanout 1000")),
            Row("Core 8:8, 200,000 other subscriptions", bench("pubsub 8:8 --extra-subs 200000")),
            Row("Core latency at 10,000/s", bench("latency"), figure="p99_ms"),
            Row("Stream, 1 x 500 in flight", bench("store")),
            Row("Stream replay", bench("replay --stored 500000")),
            Row("KV put, 64 clients", bench("put --clients 64")),
            idle("15,000 NATS connections", bench("idle 15000")),
            idle("10,000 streams", bench("streams 10000")),
        ],
    ),
    # Its stream has the name of the other rows' stream, with other subjects.
    "nats-subjects": Part(
        None, brokers.nats_server, 1, [Row("Stream, 10,000 subjects", bench(f"{SMALL} --subjects 10000"))]
    ),
    "nats-3-more": Part(
        None,
        brokers.nats_server,
        3,
        [
            Row("R3 stream at 60,000/s", bench(f"{SMALL} --replicas 3 --rate 60000"), figure="p99_ms"),
            Row("Core 1:300 over three nodes", bench("fanout 300")),
            idle("1,000 R3 streams", bench("streams 1000 --replicas 3")),
            Row(
                "R3 stream, leader killed",
                bench("kill-leader --replicas 3 --duration 10s"),
                figure="gap_ms",
                is_single=True,
            ),
        ],
    ),
    "accounts": configured(
        brokers.accounts,
        1,
        [
            Row("Stream import, 1:1", bench("pubsub", sides=IMPORT)),
            Row("Stream import, 64 subjects in turn", bench("pubsub --spread 64", sides=IMPORT)),
            Row("Stream import, 1:100", bench("fanout 100", sides=IMPORT)),
            Row("Service import, 64:4", bench("request 64:4", sides=IMPORT)),
        ],
    ),
    "leaf": configured(
        brokers.hub_and_leaf,
        2,
        [
            Row("Leaf to hub, 1:1", bench("pubsub", sides=TO_HUB)),
            Row("Leaf to hub, 4 KiB", bench("pubsub --size 4KiB", sides=TO_HUB)),
            Row("Leaf to hub, request/reply 64:4", bench("request 64:4", sides=TO_HUB)),
            Row("Hub to leaf, 1:1", bench("pubsub", sides=TO_LEAF)),
            Row("Hub to leaf, 1:100", bench("fanout 100", sides=TO_LEAF)),
        ],
    ),
    "mqtt": Part(
        "mqtt",
        brokers.mosquitto,
        1,
        [
            Row("QoS 0, 1:1", bench("mqtt pubsub")),
            Row("QoS 1, one pair, 100 in flight", bench(f"{QOS_1} --window 100")),
            Row("QoS 1, 1:1, TLS", bench(QOS_1, tls=True)),
            Row("QoS 1, 16:16", bench(f"{QOS_1} 16:16")),
            Row("QoS 1, 1:100", bench(f"{QOS_1} 1:100")),
            Row("QoS 2, 1:1", bench("mqtt pubsub --qos 2")),
            Row("QoS 1, `mosquitto_pub` to `mosquitto_sub`", loads.mosquitto_clients),
        ],
    ),
    "mqtt-3": Part(
        "mqtt",
        brokers.mosquitto,
        3,
        [
            Row("R3, QoS 1, 1:1", bench(QOS_1)),
            Row("R3, QoS 1, 16:16", bench(f"{QOS_1} 16:16")),
            Row("R3, QoS 1, 16:16, TLS", bench(f"{QOS_1} 16:16", tls=True)),
        ],
    ),
    "mqtt-more": Part(
        None,
        brokers.mosquitto,
        1,
        [
            Row("QoS 0, 1:1000", bench("mqtt pubsub 1:1000")),
            idle("5,000 MQTT connections", bench("mqtt idle 5000")),
        ],
    ),
    "flashmq": Part(
        None,
        brokers.flashmq,
        1,
        [
            Row("QoS 1, one pair, 100 in flight, FlashMQ", bench(f"{QOS_1} --window 100")),
            Row("QoS 1, 16:16, FlashMQ", bench(f"{QOS_1} 16:16")),
        ],
    ),
    "amqp": Part(
        "amqp",
        brokers.rabbitmq,
        1,
        [
            Row("1 queue", bench(QUEUES), 1),
            Row("1 queue, TLS", bench(QUEUES, tls=True), 1),
            Row("1 queue, AMQP 1.0", bench(f"{QUEUES} --amqp10"), 1),
            Row("16 queues", bench(f"{QUEUES} 16"), 1),
            Row("1 synchronous publisher", bench("amqp confirm --queue-type quorum"), 1),
            Row("1 queue, `PerfTest`", loads.perf_test, 1),
        ],
    ),
    "amqp-3": Part(
        "amqp",
        brokers.rabbitmq,
        3,
        [
            Row("R3, 1 queue", bench(QUEUES), 3),
            Row("R3, 1 queue, TLS", bench(QUEUES, tls=True), 3),
        ],
    ),
    "amqp-more": Part(
        None,
        brokers.rabbitmq,
        1,
        [
            Row(
                "1 transient queue, 16 B",
                bench("amqp queues --transient --queue-type classic --window 0 --auto-ack --size 16"),
            ),
            Row("Fanout to 100 queues", bench("amqp fanout 100 --queue-type quorum")),
            idle("2,000 queues", bench("amqp idle 2000 --queue-type quorum")),
        ],
    ),
    "kafka": Part(
        "kafka",
        brokers.kafka,
        1,
        [
            producer_performance("`ProducerPerformance`"),
            Row("Produce to 12 partitions", bench("kafka produce 12"), 1, is_warmed=True),
            Row("Produce to 1 partition", bench("kafka produce"), 1, is_warmed=True),
            Row("Consume 1 partition", bench("kafka consume --stored 300000"), is_warmed=True),
            Row("Consume 12 partitions", bench("kafka consume 12 --stored 300000")),
            latency(10_000),
            latency(40_000),
            producer_performance("`ProducerPerformance`, TLS", tls=True),
        ],
    ),
    "kafka-fsync": Part(
        "kafka",
        partial(brokers.kafka, is_synced=True),
        1,
        [
            producer_performance("`ProducerPerformance`, peer fsyncs too"),
            Row("Produce to 12 partitions, peer fsyncs too", bench("kafka produce 12"), 1),
            latency(10_000, ", peer fsyncs too"),
        ],
    ),
    "kafka-ext4": Part(
        "kafka",
        brokers.kafka,
        1,
        [
            producer_performance("`ProducerPerformance`, journaled ext4"),
            Row("Produce to 1 partition, journaled ext4", bench("kafka produce"), 1, is_warmed=True),
        ],
        Disk("ext4"),
    ),
    "kafka-capped": Part(
        "kafka",
        brokers.kafka,
        1,
        [Row("Produce to 12 partitions, disk of 125 MB/s", bench("kafka produce 12"), 1, is_warmed=True)],
        CAPPED,
    ),
    "kafka-3": Part("kafka", brokers.kafka, 3, [producer_performance("R3, `ProducerPerformance`", 3)]),
    "kafka-share": Part("share", brokers.kafka, 1, [share_group("1 member", 1), share_group("16 members", 16)]),
    "kafka-more": Part(None, brokers.kafka, 1, [idle("9,999 partitions", loads.idle_partitions)]),
    "kafka-lag": Part(
        None,
        brokers.kafka,
        1,
        [
            Row("Consumer 1 s behind, disk of 125 MB/s", partial(lagging_consumer, lag_seconds=1), 1),
            Row("Consumer 1 GB behind, disk of 125 MB/s", partial(lagging_consumer, lag_records=10**9 // 1024), 1),
        ],
        CAPPED,
    ),
    "commits": commits("own disk", None),
    "commits-ext4": commits("ext4", Disk("ext4")),
    "commits-xfs": commits("XFS", Disk("xfs")),
}

# Loads on one node whose pools are sized for 16 cores.
SCALING = {
    "Core NATS, 16:16": bench("pubsub 16:16"),
    "JetStream, 16 streams, 128 B": bench(f"{SMALL} --streams 16"),
    "JetStream, 16 streams, 1 KiB": bench(f"{LARGE} --streams 16"),
    "MQTT QoS 1, 16:16": bench(f"{QOS_1} 16:16"),
    "AMQP, 16 queues": bench(f"{QUEUES} 16"),
    "Kafka, 12 partitions": bench("kafka produce 12"),
    "Kafka offset commits, 256 groups": loads.offset_commits,
}
