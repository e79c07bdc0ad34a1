"""Follows docs/migrate/kafka.md with Kafka and MirrorMaker 2: `migrate_kafka.py BROKERS`."""

import os
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

import runner
from confluent_kafka import Consumer, Producer, TopicPartition
from diff_kafka import JAVA, LIBRARIES, Connection, start_peer, until

TARGET = sys.argv[1]
JVM = ["java", "-XX:+UseSerialGC", "-cp", f"{LIBRARIES}/*"]
PARTITIONS, COUNT = 3, 300
TOPICS = {
    "orders": {"retention.ms": "86400000", "compression.type": "zstd", "local.retention.ms": "-2"},
    "state": {"cleanup.policy": "compact", "max.message.bytes": "5000000", "compression.gzip.level": "4"},
}


def client(brokers):
    return {"bootstrap.servers": brokers, "log_level": 2, "message.max.bytes": 5_000_000}


def consumer(brokers, group):
    return Consumer(client(brokers) | {"group.id": group, "auto.offset.reset": "earliest"})


def read(brokers, group, count):
    reader, got = consumer(brokers, group), []
    reader.subscribe(list(TOPICS))
    until(f"{count} records", lambda: got.extend(reader.consume(1000, 0.5)) or len(got) >= count, 300)
    reader.close()
    got.sort(key=lambda one: (one.topic(), one.partition()))
    return [(one.topic(), one.partition(), one.key(), one.value(), one.headers(), one.timestamp()) for one in got]


def populate(source):
    aborting = Producer(client(source) | {"transactional.id": "aborting"})
    aborting.init_transactions(120)
    aborting.begin_transaction()
    aborting.produce("orders", b"aborted", partition=0)
    aborting.flush(60)
    aborting.abort_transaction(60)
    producer = Producer(client(source))
    for number in range(COUNT):
        producer.produce("orders", f"order {number}", str(number), number % PARTITIONS, headers={"trace": str(number)})
    producer.produce("state", os.urandom(2_000_000), "large", 0)
    producer.produce("state", None, "tombstone", 0)
    assert producer.flush(60) == 0


def has_settings(broker):
    return all(
        {name: value for name, (value, source) in broker.settings(topic).items() if source == 1} == settings
        for topic, settings in TOPICS.items()
    )


def migrate(directory, source):
    kafka, mainstem = Connection(source), Connection(TARGET.split(",")[0])
    for topic, settings in TOPICS.items():
        assert kafka.create(topic, settings, PARTITIONS).error_code == 0
    populate(source)
    records = read(source, "billing", COUNT + 2)

    config = (runner.ROOT / "docs/migrate/kafka.md").read_text().split("```properties")[1].split("```")[0]
    config = config.replace("kafka1:9092", source).replace("node1:9092,node2:9092,node3:9092", TARGET)
    (directory / "mm2.properties").write_text(config)
    command = [*JVM, "org.apache.kafka.connect.mirror.MirrorMaker", "mm2.properties"]
    with runner.server(command, directory, lambda: True, JAVA):
        until("the topics", lambda: time.sleep(0.5) or has_settings(mainstem), 400)
        assert read(TARGET, "verifier", COUNT + 2) == records
        assert [len(partition.replica_nodes) for partition in mainstem.partitions("orders")] == [3] * PARTITIONS
        assert kafka.alter("orders", [("retention.ms", 0, "-1"), ("local.retention.ms", 1, None)]) == 0
        TOPICS["orders"] = {"retention.ms": "-1", "compression.type": "zstd"}
        until("the changed settings", lambda: has_settings(mainstem))
        billing = consumer(TARGET, "billing")
        partitions = [TopicPartition(topic, number) for topic in TOPICS for number in range(PARTITIONS)]
        until(
            "the offsets",
            lambda: sum(max(0, one.offset) for one in billing.committed(partitions, 60)) == COUNT + 2,
            180,
        )
        billing.close()
        tool = [*JVM, "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand", "--bootstrap-server", TARGET]
        table = subprocess.check_output(
            [*tool, "--describe", "--all-groups"], text=True, env=os.environ | JAVA, timeout=120
        )
        assert {line.split()[5] for line in table.splitlines() if line.startswith("billing")} == {"0"}, table
    internal = [topic.name for topic in mainstem.call("Metadata", 7, None).topics if topic.name.endswith(".internal")]
    assert {result.error_code for result in mainstem.call("DeleteTopics", 3, internal, 60_000).responses} == {0}


with TemporaryDirectory() as temporary, start_peer(Path(temporary)) as port:
    migrate(Path(temporary), f"{runner.HOST}:{port}")
application = Producer(client(TARGET))
application.produce("orders", b"after the switch")
assert application.flush(60) == 0
assert [record[3] for record in read(TARGET, "billing", 1)] == [b"after the switch"]
