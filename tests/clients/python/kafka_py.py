"""Checks brokers with kafka-python; see ../README.md."""

import collections
import importlib.metadata
import json
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, KafkaAdminClient
from kafka.errors import KafkaError, RebalanceInProgressError

from checks import PATIENCE_S, expect, expect_equal

TASK, BROKERS = sys.argv[1], sys.argv[2:]
HEADERS = [("a", b"1"), ("b", b"\x00\xff"), ("a", b"2")]


def producer(**options) -> KafkaProducer:
    return KafkaProducer(bootstrap_servers=BROKERS, **options)


def consumer(*topics, **options) -> KafkaConsumer:
    defaults = {"auto_offset_reset": "earliest", "enable_auto_commit": False}
    return KafkaConsumer(*topics, bootstrap_servers=BROKERS, **(defaults | options))


def admin() -> KafkaAdminClient:
    return KafkaAdminClient(bootstrap_servers=BROKERS)


def take(reader: KafkaConsumer, count: int) -> list:
    """The next records, in the order of their partitions."""
    records, until = [], time.monotonic() + 2 * PATIENCE_S
    while len(records) < count and time.monotonic() < until:
        # A poll that times out during a join makes the client join again; see `poll_together`.
        for of_partition in reader.poll(timeout_ms=1000 * PATIENCE_S).values():
            records.extend(of_partition)
    expect(len(records) == count, f"{len(records)} records came, not {count}")
    return records


def send(topic: str, values, **options) -> list:
    """Sends values, and returns what is told of each."""
    writer = producer(**options)
    sent = [writer.send(topic, value) for value in values]
    told = [future.get(timeout=PATIENCE_S) for future in sent]
    writer.close()
    return told


def records():
    for compression in [None, "gzip"]:
        topic = f"py.records.{compression}"
        writer = producer(compression_type=compression, linger_ms=5)
        sent = [(f"key {number % 7}".encode(), f"grüße {number}".encode()) for number in range(500)]
        for number, (key, value) in enumerate(sent):
            writer.send(topic, value, key=key, headers=HEADERS, timestamp_ms=1_700_000_000_000 + number)
        writer.send(topic, None, key=b"none")
        writer.flush(timeout=PATIENCE_S)
        writer.close()
        reader = consumer(topic)
        got = take(reader, 501)
        expect_equal([(record.key, record.value) for record in got], [*sent, (b"none", None)], "records")
        expect_equal([record.offset for record in got], list(range(501)), "offsets")
        expect_equal(list(got[499].headers), HEADERS, "headers")
        expect_equal(got[499].timestamp, 1_700_000_000_499, "time")
        reader.close()


def idempotent():
    told = send("py.idempotent", [str(number).encode() for number in range(300)], enable_idempotence=True)
    expect_equal([record.offset for record in told], list(range(300)), "offsets")


def partitions():
    keeper = admin()
    keeper.create_topics({"py.partitions": {"num_partitions": 4}})
    writer = producer()
    for number in range(400):
        writer.send("py.partitions", str(number).encode(), key=str(number % 20).encode())
    writer.flush(timeout=PATIENCE_S)
    writer.close()
    reader = consumer("py.partitions")
    places = collections.defaultdict(set)
    for record in take(reader, 400):
        places[record.key].add(record.partition)
    expect(all(len(of_key) == 1 for of_key in places.values()), "a key is in several partitions")
    expect_equal({partition for of_key in places.values() for partition in of_key}, {0, 1, 2, 3}, "partitions")
    reader.close()
    keeper.close()


def times():
    writer = producer()
    for number in range(5):
        writer.send("py.times", b"x", timestamp_ms=1_000_000 + 1000 * number)
    writer.flush(timeout=PATIENCE_S)
    writer.close()
    place = TopicPartition("py.times", 0)
    reader = consumer()
    for wanted, offset in [(0, 0), (1_002_000, 2), (1_002_001, 3)]:
        expect_equal(reader.offsets_for_times({place: wanted})[place].offset, offset, f"offset at {wanted}")
    expect_equal(reader.offsets_for_times({place: 1_005_000})[place], None, "offset behind the last")
    expect_equal((reader.beginning_offsets([place])[place], reader.end_offsets([place])[place]), (0, 5), "ends")
    reader.close()


def poll_together(members: list[KafkaConsumer]) -> list[bytes]:
    """The values that members get in a second, each in a thread of its own.

    kafka-python 3 forgets a join that ends while its member is not in `poll`, and joins again. Members that take turns in one thread
    may so rebalance for ever, with Kafka 4.3.1 as well.
    """
    until = time.monotonic() + 1

    def poll(member: KafkaConsumer) -> list[bytes]:
        values: list[bytes] = []
        while (left_s := until - time.monotonic()) > 0:
            for of_partition in member.poll(timeout_ms=1000 * left_s).values():
                values.extend(record.value for record in of_partition)
        return values

    with ThreadPoolExecutor(len(members)) as threads:
        return [value for values in threads.map(poll, members) for value in values]


def group():
    keeper = admin()
    keeper.create_topics({"py.group": {"num_partitions": 4}})
    send("py.group", [str(number).encode() for number in range(200)])
    options = {"group_id": "py", "heartbeat_interval_ms": 200, "session_timeout_ms": 6000}
    members = [consumer("py.group", **options) for _ in range(2)]
    got, until = set(), time.monotonic() + 2 * PATIENCE_S
    while time.monotonic() < until:
        got.update(poll_together(members))
        shares = [len(member.assignment()) for member in members]
        if len(got) == 200 and shares == [2, 2]:
            try:
                for member in members:
                    member.commit()
                break
            except RebalanceInProgressError:
                pass  # A member has begun to join again, and goes on with that when it polls.
    expect_equal((len(got), shares), (200, [2, 2]), "records, and partitions of each member")
    for member in members:
        member.close()
    send("py.group", [b"later"])
    after = consumer("py.group", **options)
    expect_equal([record.value for record in take(after, 1)], [b"later"], "after them")
    after.close()
    offsets = keeper.list_group_offsets(["py"])["py"]
    expect_equal(sum(place.offset for place in offsets.values()), 200, "committed offsets")
    expect("py" in str(keeper.list_groups()), "the group is not listed")
    keeper.delete_groups(["py"])
    keeper.close()


def static_member():
    send("py.static", [b"x"])
    options = {"group_id": "static", "group_instance_id": "one", "session_timeout_ms": 30_000}
    first = consumer("py.static", **options)
    take(first, 1)
    first.commit()
    generation = first.group_metadata().generation_id
    # It goes without a word.
    first.unsubscribe = first.close = lambda *_, **__: None
    again = consumer("py.static", **options)
    send("py.static", [b"y"])
    expect_equal([record.value for record in take(again, 1)], [b"y"], "what came meanwhile")
    expect_equal(again.group_metadata().generation_id, generation, "generation")
    again.close()


def topics():
    keeper = admin()
    keeper.create_topics({"py.topics": {"num_partitions": 3, "configs": {"retention.ms": "60000"}}})
    expect("py.topics" in keeper.list_topics(), "it is not listed")
    expect_equal(len(keeper.describe_topics(["py.topics"])[0]["partitions"]), 3, "partitions")
    resource = ConfigResource(ConfigResourceType.TOPIC, "py.topics")
    shown = keeper.describe_configs([resource])["topic"]["py.topics"]
    expect_equal({name: config["value"] for name, config in shown.items()}, {"retention.ms": "60000"}, "settings")
    for wrong in [
        {"py.topics": {}},
        {"py.kept": {"configs": {"cleanup.policy": "keep"}}},
        {"py.wide": {"num_partitions": 0}},
        {"py/slash": {}},
    ]:
        try:
            keeper.create_topics(wrong)
        except KafkaError:
            continue
        raise AssertionError(f"{wrong} was made")
    keeper.delete_topics(["py.topics"])
    expect("py.topics" not in keeper.list_topics(), "it is still there")
    keeper.create_topics({"py.topics": {}})
    expect_equal(len(keeper.describe_topics(["py.topics"])[0]["partitions"]), 1, "partitions of the new one")
    keeper.close()


def operate():
    """What operators change about a topic and a group that are there."""
    keeper, topic, place = admin(), "py.operate", TopicPartition("py.operate", 0)
    keeper.create_topics({topic: {}})
    send(topic, [str(number).encode() for number in range(10)])
    keeper.create_partitions({topic: 3})
    expect_equal(len(keeper.describe_topics([topic])[0]["partitions"]), 3, "partitions")
    try:
        keeper.create_partitions({topic: 2})
    except KafkaError:
        pass
    else:
        raise AssertionError("partitions were taken away")
    # One by one, and all at once.
    for settings, incremental, left in [
        ({"retention.ms": "60000", "retention.bytes": "1000000"}, True, 2),
        ({"retention.ms": ("DELETE", None)}, True, 1),
        ({"max.message.bytes": "5000"}, False, 1),
    ]:
        resource = ConfigResource(ConfigResourceType.TOPIC, topic, configs=settings)
        keeper._manager.run(keeper._send_alter_configs_requests, [resource], False, incremental)
        shown = keeper.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)])["topic"][topic]
        expect_equal(len(shown), left, f"settings after {settings}: {shown}")
    reader = consumer(group_id="operate")
    reader.assign([place])
    expect_equal(take(reader, 10)[0].offset, 0, "first offset")
    reader.commit()
    keeper.delete_records({place: 4})
    expect_equal(reader.beginning_offsets([place])[place], 4, "first offset that is left")
    reader.close()
    expect_equal(keeper.list_group_offsets(["operate"])["operate"][place].offset, 10, "committed")
    keeper.delete_group_offsets("operate", [place])
    expect(not keeper.list_group_offsets(["operate"])["operate"], "the offset is still there")
    keeper.close()


def go_on():
    """Sends numbers and reads them in a group, while brokers end. Each has to come, in order, and once but for what was read and not
    committed."""
    count, got, problems = 3000, [], []
    writer = producer(enable_idempotence=True, linger_ms=2, request_timeout_ms=5000)

    def read():
        try:
            reader = consumer("py.on", group_id="on", request_timeout_ms=10_000, metadata_max_age_ms=1000)
            while not got or got[-1] != count - 1:
                # kafka-python 3 never completes a join for changed metadata if a poll times out during it.
                for of_partition in reader.poll(timeout_ms=90_000).values():
                    got.extend(int(record.value) for record in of_partition)
        except Exception as problem:  # it belongs in the report
            problems.append(problem)

    reading = threading.Thread(target=read, daemon=True)
    reading.start()
    waiting = collections.deque()
    for number in range(count):
        waiting.append(writer.send("py.on", str(number).encode()))
        if number == count // 2:
            while waiting:
                waiting.popleft().get(timeout=60)
            print("half", flush=True)
        time.sleep(0.001)
    for future in waiting:
        future.get(timeout=60)
    reading.join(timeout=90)
    expect(not problems, repr(problems))
    seen = list(dict.fromkeys(got))
    expect_equal(seen, list(range(count)), "numbers")
    stored = take(consumer("py.on"), count)
    expect_equal([int(record.value) for record in stored], list(range(count)), "stored")
    print("all", flush=True)


CHECKS = [records, idempotent, partitions, times, group, static_member, topics, operate]

if __name__ == "__main__":
    if TASK == "go-on":
        go_on()
        sys.exit(0)
    passed, failed = [], {}
    for check in CHECKS:
        try:
            check()
            passed.append(check.__name__)
        except Exception as problem:  # every failure belongs in the report
            failed[check.__name__] = repr(problem)
    version = importlib.metadata.version("kafka-python")
    print(json.dumps({"client": f"kafka-python {version}", "passed": passed, "failed": failed}))
    sys.exit(1 if failed else 0)
