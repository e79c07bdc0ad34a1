"""Behavior that applications expect from Apache Kafka: `kafka_parity.py BROKERS CHECK...`; see ../README.md."""

import faulthandler
import sys
import time

from checks import expect, expect_equal
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from kafka_wire import GZIP, TIMEOUT_MS, Connection, batch, batches, until

CLIENT = {"bootstrap.servers": sys.argv[1], "log_level": 2, "reconnect.backoff.max.ms": 200}
ONE = [(1, b"key", b"value")]
NODES = sys.argv[1].split(",")
broker = Connection(NODES[0])


def restart():
    """Has the test kill and restart every node."""
    global broker
    broker = Connection(input("restart\n").split(",")[0])


def create(topic, settings=None, **options):
    expect_equal(broker.create(topic, settings, **options).error_code, 0, f"creating {topic}")
    return topic


def send(topic, values):
    producer = Producer(CLIENT | {"message.max.bytes": 5_000_000, "enable.idempotence": True})
    producer.list_topics(topic, 60)
    for value in values:
        producer.produce(topic, value)
    expect_equal(producer.flush(60), 0, "unsent records")


def take(consumer, count):
    got = []
    until(f"{count} records", lambda: got.extend(consumer.consume(count, 0.05)) or len(got) >= count)
    return [message.value() for message in got]


def settings():
    defaults = {name: value for name, (value, _) in broker.settings(create("defaults")).items()}
    expect_equal((len(defaults), defaults["retention.ms"]), (33, "-1"), "defaults")
    topic = create("explicit", defaults)
    expect_equal(broker.settings(topic), {name: (value, 1) for name, value in defaults.items()}, "own settings")
    expect_equal(broker.alter(topic, [(name, 1, None) for name in [*defaults, "unknown"]]), 0, "resetting")
    expect_equal(broker.settings(topic), broker.settings("defaults"), "after resetting")


def large_batches():
    send(create("large", {"max.message.bytes": "3000000"}), [bytes(2_000_000)])
    send(create("small"), [bytes(2_000_000)])
    expect_equal([broker.offset(topic, -1).offset for topic in ("large", "small")], [1, 0], "stored")


def dry_runs():
    huge = str(1 << 60)
    for options, code in [({"replicas": 2}, 38), ({"replicas": 7}, 38), ({"settings": {"retention.bytes": huge}}, 44)]:
        codes = [broker.create("dry", validate_only=dry, **options).error_code for dry in (True, False)]
        expect_equal(codes, [code] * 2, options)
    expect_equal((broker.partitions(create("dry", validate_only=True))), [], "partitions")
    expect_equal(broker.alter(create("dry"), [("retention.bytes", 0, huge)], True), 44, "altering")


def malformed_batches():
    topic = create("malformed")
    for codec in (0, GZIP):
        for damage in (lambda body: body[:-1], lambda body: body * 2, lambda _: b"junk"):
            expect_equal(broker.produce(topic, batch(ONE, codec, damage=damage)).error_code, 87, "error")
    expect_equal(broker.offset(topic, -1).offset, 0, "end")


def timestamps():
    topic = create("timestamps", {"message.timestamp.after.max.ms": "60000"})
    for timestamp, claimed in [(1000, 9000), (2000, -1), (3000, 1)]:
        broker.produce(topic, batch([(timestamp, None, b"")], max_timestamp=claimed))
    expect_equal([broker.offset(topic, at).offset for at in (1, 1500, 3000, 3001, -3)], [0, 1, 2, -1, 2], "offsets")
    expect_equal(broker.produce(topic, batch([(int(time.time() + 3600) * 1000, None, b"")])).error_code, 32, "error")


def compression():
    values, consumer = [b"x" * 100_000, None, b"y"], Consumer(CLIENT | {"group.id": "g", "fetch.wait.max.ms": 10})
    for number, codec in enumerate(["uncompressed", "gzip", "snappy", "lz4", "zstd"]):
        topic = create(codec, {"compression.type": codec})
        for sent in (0, GZIP):
            broker.produce(topic, batch([(1, None, value) for value in values], sent))
        expect_equal([one.compression_type for one in batches(broker.fetch(topic, 0))], [number] * 2, codec)
        consumer.assign([TopicPartition(topic, 0, 0)])
        expect_equal(take(consumer, 6), values * 2, codec)


def acks_and_full_fetches():
    topic = create("acks")
    expect_equal({broker.produce(topic, batch(ONE), acks=1, timeout_ms=0).error_code for _ in range(50)}, {0}, "errors")
    expect_equal(len(batches(broker.fetch(topic, 0, min_bytes=200, max_bytes=200))), 2, "batches")
    other = Connection(sys.argv[1])
    other.send("Produce", 8, None, 0, TIMEOUT_MS, [("missing", [(0, batch(ONE))])])
    expect_equal(other.input.read(), b"", "the response")


def recreated_topic():
    producer = Producer(CLIENT | {"transactional.id": "recreated"})
    producer.init_transactions(60)
    for _ in range(2):
        producer.begin_transaction()
        producer.list_topics(create("recreated"), 60)
        producer.produce("recreated", b"x")
        producer.commit_transaction(60)
        broker.call("DeleteTopics", 3, ["recreated"], TIMEOUT_MS)


def join(group, topic, **options):
    broker.await_coordinator(group)
    broker.send_join(group, topic, instance="static", **options)
    joined = broker.receive()
    broker.call("SyncGroup", 3, group, joined.generation_id, joined.member_id, "static", [(joined.member_id, b"all")])
    return joined


def static_members():
    expect_equal([join("static", "a", session_ms=ms).error_code for ms in (5999, 1_800_001)], [26, 26], "errors")
    expect_equal([join("static", "a", user_data=data).generation_id for data in (b"old", b"")], [1, 1], "generations")
    restart()
    expect_equal([join("static", topic).generation_id for topic in "ab"], [1, 2], "generations")


def leader_epochs():
    topic, epochs = create("epochs"), []
    for step in (restart, lambda: None):
        broker.produce(topic, batch(ONE * 2))
        epochs.append(broker.partitions(topic)[0].leader_epoch)
        step()
    expect_equal([one.leader_epoch for one in batches(broker.fetch(topic, 0))], epochs, "batches")
    expect_equal([broker.offset(topic, at).leader_epoch for at in (-2, -1)], epochs, "offsets")
    epochs.append(epochs[-1] + 1)
    expect_equal([broker.epoch_end(topic, epoch).end_offset for epoch in epochs], [2, 4, -1], "ends")
    for request in (broker.fetch, broker.offset):
        expect_equal([request(topic, 0, epoch=epoch).error_code for epoch in epochs], [74, 0, 75], "errors")


def retention():
    """Needs kafka.retention: 1h, retention_bytes: 2500B and offsets_retention: 1s."""
    topic = create("retained", {"retention.ms": "-1"})
    broker.alter(topic, [("retention.ms", 1, None)])
    expect_equal(broker.settings(topic)["retention.ms"], ("3600000", 4), "the default")
    broker.produce(topic, batch([(1, None, bytes(1000))] * 5))
    expect_equal(len(list(batches(broker.fetch(topic, 0))[0])), 5, "records of a burst")
    for _ in range(4):
        broker.produce(topic, batch([(1, None, bytes(1000))]))
    member = join("active", topic).member_id
    errors = [broker.commit("active", topic, 1, generation=1, member=member), broker.commit("unused", topic, 1)]
    expect_equal(errors, [0, 0], "commits")
    compacted = create("compacted", {"cleanup.policy": "compact"})
    expect_equal(broker.delete_records(compacted, -1).error_code, 44, "deleting compacted records")
    until("expiry", lambda: not broker.committed("unused"))
    until("trimming", lambda: broker.offset(topic, -2).offset == 6)
    expect(broker.committed("active"), "an active group lost its offsets")


def failover():
    topic, members, assignments = "failover", [], []
    until("three brokers", lambda: len(broker.call("Metadata", 7, [], False).brokers) == 3)
    expect_equal(broker.create(topic, replicas=2).replication_factor, 3, "replicas")
    send(topic, [b"before"])
    for protocol in ("classic", "consumer"):
        options = {"group.id": protocol, "group.protocol": protocol, "enable.auto.commit": False}
        members.append(Consumer(CLIENT | options | {"auto.offset.reset": "earliest"}))
        members[-1].subscribe([topic], on_assign=lambda _, partitions: assignments.extend(partitions))
        expect_equal(take(members[-1], 1), [b"before"], protocol)
    restart()
    send(topic, [b"after"])

    def commit(member):
        try:
            return member.commit(asynchronous=False)
        except KafkaException as error:
            expect("COORD" in error.args[0].name(), error)

    for member in members:
        until("a commit", lambda member=member: commit(member))
        expect_equal(take(member, 1), [b"after"], "records")
    expect_equal(len(assignments), 2, "assignments")


def listed_brokers(connection):
    return {node.node_id for node in connection.call("Metadata", 7, [], False).brokers}


def coordinator(connection):
    """The coordinator's index in NODES."""
    found = until("a coordinator", lambda: (node := connection.call("FindCoordinator", 2, "g", 0)).port > 0 and [node])
    return NODES.index(f"{found[0].host}:{found[0].port}")


def replicated_topic():
    for connection in map(Connection, NODES):
        until("three brokers", lambda connection=connection: len(listed_brokers(connection)) == 3)
    return create("replicated", replicas=3)


def lost_coordinator():
    # A producer that hangs ignores its timeout.
    faulthandler.dump_traceback_later(90, exit=True)
    topic, consumer = replicated_topic(), Consumer(CLIENT | {"group.id": "g"})
    producer = Producer(CLIENT | {"transactional.id": "id"})

    def commit(offset):
        producer.begin_transaction()
        producer.produce(topic, b"value")
        producer.flush()
        producer.send_offsets_to_transaction([TopicPartition(topic, 0, offset)], consumer.consumer_group_metadata())
        producer.commit_transaction()

    producer.init_transactions()
    commit(1)
    victim = coordinator(broker)
    input(f"kill {victim}\n")
    survivors = [Connection(NODES[victim - step]) for step in (1, 2)]
    until("two brokers for other clients", lambda: all(len(listed_brokers(node)) == 2 for node in survivors))
    metadata = producer.list_topics(topic)
    expect_equal(len(metadata.brokers), 3, "brokers for librdkafka")
    expect(metadata.topics[topic].partitions[0].leader in {-1, *listed_brokers(survivors[0])}, "the leader is down")
    expect(coordinator(survivors[0]) != victim, "the coordinator is down")
    commit(2)
    expect_equal(consumer.committed([TopicPartition(topic, 0)])[0].offset, 2, "the offset")


def lost_quorum():
    topic = replicated_topic()
    until("a commit", lambda: Connection(NODES[coordinator(broker)]).commit("g", topic, 7) == 0)

    def fetch(node, software="librdkafka"):
        """Returns the error code, and the offset of partition 0. The request is forwarded in two calls."""
        connection = Connection(node)
        connection.call("ApiVersions", 3, software, "1")
        response = connection.call("OffsetFetch", 5, "g", [(topic, list(range(1500, -1, -1)))])
        return response.error_code, [found.partitions[-1].committed_offset for found in response.topics]

    for node in NODES:
        until("the offset", lambda node=node: fetch(node) == (0, [7]))
    input("kill 1\n")
    input("kill 2\n")
    expect_equal(until("an error", lambda: fetch(NODES[0])[0]), 14, "COORDINATOR_LOAD_IN_PROGRESS")
    expect_equal(fetch(NODES[0], "apache-kafka-java")[0], 16, "NOT_COORDINATOR")
    input("start 1\n")
    until("the offset", lambda: fetch(NODES[0]) == (0, [7]))


def initialize(name):
    """Returns the transactional ID, the producer ID and its epoch."""
    response = broker.call("InitProducerId", 1, name, 5 * TIMEOUT_MS)
    expect_equal(response.error_code, 0, f"initializing {name}")
    return name, response.producer_id, response.producer_epoch


def begin(producer):
    return broker.call("AddOffsetsToTxn", 2, *producer, "g").error_code


def end(producer):
    return broker.call("EndTxn", 2, *producer, True).error_code


def eviction():
    unknown, fenced = 49, 90
    broker.await_coordinator("g")
    zombie, ongoing = initialize("ongoing"), initialize("ongoing")
    expect_equal(begin(ongoing), 0, "the oldest ID's transaction")
    initialize("busy")
    checkpoints = []
    for number in range(5):
        checkpoints.append(initialize(f"checkpoint-{number}"))
        busy = initialize("busy")
    expect_equal(busy[2], 5, "the epoch of an ID that stays in use")
    restart()
    broker.await_coordinator("g")
    expect_equal([begin(each) for each in [*checkpoints, busy, zombie]], [unknown] * 4 + [0, 0, fenced], "beginning")
    expect_equal(broker.call("InitProducerId", 1, "new", TIMEOUT_MS).error_code, 44, "a new ID while all are open")
    expect_equal(end(ongoing), 0, "committing")
    until("room", lambda: broker.call("InitProducerId", 1, "checkpoint-0", TIMEOUT_MS).error_code == 0)
    expect_equal([begin(checkpoints[0]), begin(ongoing), end(busy)], [unknown, unknown, 0], "after reusing an ID")


def commit_order():
    topic = create("order", partitions=4)
    broker.await_coordinator("g")
    first, second = initialize("first"), initialize("second")
    expect_equal([begin(first), begin(second)], [0, 0], "beginning")
    # Each partition gets offset 20 and then 10. None stands for a plain commit.
    for partition, senders in enumerate([(None, first), (first, None), (first, second), (second, first)]):
        for sender, offset in zip(senders, (20, 10), strict=True):
            if sender:
                wanted = [(topic, [(partition, offset, "")])]
                response = broker.call("TxnOffsetCommit", 1, sender[0], "g", *sender[1:], wanted)
                expect_equal(response.topics[0].partitions[0].error_code, 0, "a commit in a transaction")
            else:
                expect_equal(broker.commit("g", topic, offset, partition), 0, "a plain commit")
    for producer in (first, second):
        restart()
        broker.await_coordinator("g")
        expect_equal(end(producer), 0, "ending")
    expect_equal([offset for offset, _ in broker.committed("g").values()], [10] * 4, "offsets")


def internal_topics():
    for topic in ("__consumer_offsets", "__transaction_state"):
        expect_equal([broker.create(topic, validate_only=dry).error_code for dry in (True, False)], [17, 17], topic)
        expect_equal(broker.call("Metadata", 7, [(topic,)], True).topics[0].error_code, 3, "automatic creation")


for check in sys.argv[2:]:
    globals()[check]()
