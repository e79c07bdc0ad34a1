"""What is measured against which peer."""

from dataclasses import dataclass
from functools import partial

import brokers
import loads
from disks import Disk
from loads import Load, bench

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
    # Only the latency and the CPU time can differ.
    has_fixed_rate: bool = False
    # The least number of runs on each broker.
    runs: int = RUNS

    @property
    def figure(self) -> str:
        """The field of a sample by which the brokers are compared."""
        return "p99_ms" if self.has_fixed_rate else "rate"


@dataclass
class Part:
    table: str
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
CAPPED = Disk("ext4", 125_000_000)
# The table whose runs are long enough to include flushes, deletions and the peer's garbage collection.
SUSTAINED = "sustained"


def producer_performance(title: str, replicas: int = 1, tls: bool = False) -> Row:
    return Row(title, partial(loads.producer_performance, tls=tls), replicas, is_warmed=True, is_long=True)


def share_group(title: str, members: int) -> Row:
    return Row(f"Share group, {title}", partial(loads.share_consumer_performance, members=members), runs=2)


def latency(rate: int, suffix: str = "") -> Row:
    return Row(f"End to end at {rate:,}/s{suffix}", bench(f"kafka latency --rate {rate}"), has_fixed_rate=True)


def sustained(suffix: str, disk: Disk | None) -> dict[str, Part]:
    """The rows in which a peer is closest, on one disk."""
    on_disk = f", {disk.file_system}" if disk else ""
    kafka = [
        Row(f"Kafka: `ProducerPerformance`{on_disk}", loads.SustainedProducerPerformance(), 1, is_warmed=True),
        Row(f"Kafka: produce to 1 partition{on_disk}", bench("kafka produce"), 1, is_warmed=True),
        Row(f"Kafka: consume 1 partition{on_disk}", bench("kafka consume --stored 1000000"), is_warmed=True),
        Row(f"Kafka: consume 12 partitions{on_disk}", bench("kafka consume 12 --stored 1000000"), is_warmed=True),
        Row(f"Kafka: end to end at 40,000/s{on_disk}", bench("kafka latency --rate 40000"), 1, has_fixed_rate=True),
    ]
    nats = [Row(f"NATS: KV put, 16 clients{on_disk}", bench("put --clients 16"))]
    if not disk:
        nats.append(Row("NATS: request/reply 1:1", bench("request")))
    amqp = [Row(f"AMQP: 1 queue{on_disk}", bench(QUEUES), 1)]
    return {
        f"sustained-kafka{suffix}": Part(SUSTAINED, brokers.kafka, 1, kafka, disk),
        f"sustained-nats{suffix}": Part(SUSTAINED, brokers.nats_server, 1, nats, disk),
        f"sustained-amqp{suffix}": Part(SUSTAINED, brokers.rabbitmq, 1, amqp, disk),
    }


def blobs(name: str, disk: Disk | None) -> Part:
    """Every commit in a blob, against none. A producer of one batch at a time sets their size."""
    rows = [
        *(
            Row(f"{name}, commits of {kib} KiB", bench(f"kafka produce --window 1 --batch {kib}"), 1)
            for kib in (128, 256, 512)
        ),
        Row(f"{name}, 12 partitions", bench("kafka produce 12"), 1),
    ]
    always, never = (partial(brokers.mainstem, MAINSTEM_STREAMS_BLOB_THRESHOLD=size) for size in ("1KiB", "1GiB"))
    return Part("blobs", never, 1, rows, disk, always)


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
    "amqp": Part(
        "amqp",
        brokers.rabbitmq,
        1,
        [
            Row("1 queue", bench(QUEUES), 1),
            Row("1 queue, TLS", bench(QUEUES, tls=True), 1),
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
    "kafka": Part(
        "kafka",
        brokers.kafka,
        1,
        [
            producer_performance("`ProducerPerformance`"),
            Row("Produce to 12 partitions", bench("kafka produce 12"), 1),
            Row("Produce to 1 partition", bench("kafka produce"), 1),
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
    "kafka-capped": Part(
        "kafka",
        brokers.kafka,
        1,
        [Row("Produce to 12 partitions, disk of 125 MB/s", bench("kafka produce 12"), 1, is_warmed=True)],
        CAPPED,
    ),
    "kafka-3": Part("kafka", brokers.kafka, 3, [producer_performance("R3, `ProducerPerformance`", 3)]),
    "kafka-share": Part("share", brokers.kafka, 1, [share_group("1 member", 1), share_group("16 members", 16)]),
    **sustained("", None),
    **sustained("-ext4", Disk("ext4")),
    "blobs": blobs("Own disk", None),
    "blobs-ext4": blobs("ext4", Disk("ext4")),
    "blobs-xfs": blobs("XFS", Disk("xfs")),
    "blobs-capped": Part(
        "blobs",
        partial(brokers.mainstem, MAINSTEM_STREAMS_BLOB_THRESHOLD="1GiB"),
        1,
        [Row("ext4 at 125 MB/s, 12 partitions", bench("kafka produce 12"), 1)],
        CAPPED,
    ),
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
