"""Checks transactions, compaction and groups of KIP-848 with confluent-kafka; see ../README.md."""

import asyncio
import sys
import time
from collections.abc import Callable

import confluent_kafka
import nats
from confluent_kafka import Consumer, IsolationLevel, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic, OffsetSpec

from checks import expect, expect_equal, report

PATIENCE_S = 60
NATS = sys.argv[1]
BROKERS = {"bootstrap.servers": sys.argv[2], "log_level": 2}
ADMIN = AdminClient(BROKERS)


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        expect(time.monotonic() < deadline, f"never: {what}")
        time.sleep(0.05)


def make(topic: str, partitions: int = 1, config: dict[str, str] | None = None) -> str:
    ADMIN.create_topics([NewTopic(topic, partitions, config=config or {})])[topic].result(PATIENCE_S)
    return topic


def writer(name: str, timeout_ms: int = 300_000) -> Producer:
    made = Producer(BROKERS | {"transactional.id": name, "transaction.timeout.ms": timeout_ms})
    made.init_transactions(PATIENCE_S)
    return made


def begin(producer: Producer, topic: str, *values: str) -> Producer:
    """Value number N goes to partition N."""
    producer.begin_transaction()
    producer.list_topics(topic, PATIENCE_S)
    for partition, value in enumerate(values):
        producer.produce(topic, value, partition=partition)
    expect(producer.flush(PATIENCE_S) == 0, "not all are answered")
    return producer


def send(topic: str, *records: dict[str, object]) -> list[KafkaError | None]:
    producer, problems = Producer(BROKERS | {"compression.type": "zstd", "linger.ms": 50}), []
    for record in records:
        producer.produce(topic, partition=0, on_delivery=lambda problem, _: problems.append(problem), **record)
    expect(producer.flush(PATIENCE_S) == 0, "not all are answered")
    return problems


def records(topic: str, partition: int = 0, offset: int = 0, isolation: str = "read_committed") -> list[Message]:
    """All that can be read now."""
    options = {"group.id": "nobody", "enable.partition.eof": True, "auto.offset.reset": "error", "enable.auto.commit": False}
    reader, got = Consumer(BROKERS | options | {"isolation.level": isolation, "fetch.wait.max.ms": 10}), []
    reader.assign([TopicPartition(topic, partition, offset)])
    while (message := reader.poll(PATIENCE_S)).error() is None:
        got.append(message)
    reader.close()
    expect_equal(message.error().name(), "_PARTITION_EOF", "the end")
    return got


def texts(messages: list[Message]) -> list[str]:
    return [f"{message.offset()}:{(message.value() or b'-').decode()}" for message in messages]


def offset_of(topic: str, spec: OffsetSpec) -> int:
    [found] = ADMIN.list_offsets({TopicPartition(topic, 0): spec}, isolation_level=IsolationLevel.READ_COMMITTED).values()
    return found.result(PATIENCE_S).offset


def refusal(call: Callable[[], object]) -> str:
    try:
        call()
    except KafkaException as problem:
        return problem.args[0].name()
    return "none"


def isolation() -> None:
    topic, one, other = make("isolation", 2), writer("one"), writer("other")
    begin(one, topic, "no", "no")
    begin(other, topic, "a", "b").commit_transaction(PATIENCE_S)
    expect_equal((texts(records(topic)), offset_of(topic, OffsetSpec.latest())), ([], 0), "behind an open one")
    expect_equal(texts(records(topic, isolation="read_uncommitted")), ["0:no", "1:a"], "not committed")
    one.abort_transaction(PATIENCE_S)
    begin(one, topic, "c", "d").commit_transaction(PATIENCE_S)
    expect_equal([texts(records(topic, partition)) for partition in (0, 1)], [["1:a", "4:c"], ["1:b", "4:d"]], "committed")
    expect_equal([len(records(topic, offset=offset)) for offset in range(7)], [2, 2, 1, 1, 1, 0, 0], "from each offset")
    expect_equal([offset_of(topic, spec) for spec in (OffsetSpec.earliest(), OffsetSpec.latest())], [0, 6], "ends")
    member = Consumer(BROKERS | {"group.id": "isolation", "enable.partition.eof": True, "enable.auto.commit": False})
    member.assign([TopicPartition(topic, 0, 0)])
    until("it is at the end", lambda: member.poll(PATIENCE_S).error())
    expect_equal([place.offset for place in member.commit(asynchronous=False)], [6], "committed behind the last transaction")
    member.close()


def fencing() -> None:
    topic = make("fencing")
    old = begin(writer("same. id>"), topic, "no")
    begin(writer("same. id>"), topic, "new").commit_transaction(PATIENCE_S)
    expect_equal(refusal(lambda: old.commit_transaction(PATIENCE_S)), "_FENCED", "who was replaced")
    slow = begin(writer("slow", 3000), topic, "no")
    send(topic, {"value": "plain"})
    until("it is given up", lambda: [message.value() for message in records(topic)] == [b"new", b"plain"])
    expect(refusal(lambda: slow.commit_transaction(PATIENCE_S)) != "none", "it committed too late")
    expect_equal(refusal(lambda: writer("long", 3_600_000)), "INVALID_TRANSACTION_TIMEOUT", "an hour")


def offsets() -> None:
    topic, producer, reader = make("offsets"), writer("mover"), Consumer(BROKERS | {"group.id": "movers"})
    place = [TopicPartition(topic, 0)]
    for offset, end in [(5, producer.commit_transaction), (9, producer.abort_transaction)]:
        producer.begin_transaction()
        producer.send_offsets_to_transaction([TopicPartition(topic, 0, offset)], reader.consumer_group_metadata(), PATIENCE_S)
        try:
            expect(reader.committed(place, 1)[0].error, "an offset is told while a transaction has one")
        except KafkaException:
            pass
        end(PATIENCE_S)
        expect_equal(reader.committed(place, PATIENCE_S)[0].offset, 5, "committed")
    reader.close()


async def read_by_nats(topic: str) -> None:
    client = await nats.connect(NATS)
    streams, producer = client.jetstream(timeout=PATIENCE_S), writer("seen")
    await streams.add_consumer(topic, durable_name="c")
    puller = await streams.pull_subscribe_bind("c", topic)
    begin(producer, topic, "first").commit_transaction(PATIENCE_S)
    expect_equal((await puller.fetch(1, PATIENCE_S))[0].data, b"first", "committed")
    begin(producer, topic, "no")
    send(topic, {"value": "behind"})
    expect_equal((await streams.get_last_msg(topic, topic)).data, b"first", "the last one")
    for end, wanted in [(producer.abort_transaction, b"behind"), (producer.commit_transaction, b"later")]:
        pulled = asyncio.create_task(puller.fetch(1, PATIENCE_S))
        while not pulled.done() and (await puller.consumer_info()).num_waiting == 0:
            pass
        expect(not pulled.done(), "it did not wait")
        end(PATIENCE_S)
        expect_equal((await pulled)[0].data, wanted, "after the end")
        begin(producer, topic, "later")
    producer.abort_transaction(PATIENCE_S)
    await client.close()


def other_protocols() -> None:
    asyncio.run(read_by_nats(make("seen")))


def compaction() -> None:
    soon = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1", "retention.ms": "100"}
    kept, buried = make("kept", config=soon), make("buried", config=soon | {"delete.retention.ms": "1"})
    for topic in (kept, buried):
        send(topic, *({"key": str(number % 3), "value": str(number)} for number in range(3000)), {"key": "1"})
    expect_equal(send(kept, {"value": "no key"})[0].name(), "INVALID_RECORD", "without a key")
    until("the tombstone goes", lambda: texts(records(buried)) == ["2997:2997", "2999:2999"])
    until("the tombstone stays", lambda: texts(records(kept)) == ["2997:2997", "2999:2999", "3000:-"])
    # What may yet be aborted stands for nothing.
    send(kept, {"key": "0", "value": "new"})
    producer = begin(writer("compacted"), kept)
    producer.produce(kept, "no", key="2")
    producer.flush(PATIENCE_S)
    until("the next round", lambda: texts(records(kept)) == ["2999:2999", "3000:-", "3001:new"])
    producer.abort_transaction(PATIENCE_S)


def times() -> None:
    topic, ahead_ms = make("times"), 4_000_000_000_000
    for made_ms in (1000, ahead_ms, 5000):
        send(topic, *({"value": "x", "timestamp": made_ms + number} for number in range(1500)))
    found = [offset_of(topic, OffsetSpec.for_timestamp(ms)) for ms in (1, 1700, 5000, ahead_ms + 7, ahead_ms + 1500)]
    expect_equal((found, offset_of(topic, OffsetSpec.max_timestamp())), ([0, 700, 1500, 1507, -1], 2999), "by time")
    send(make("appended", config={"message.timestamp.type": "LogAppendTime"}), {"value": "x", "timestamp": 7})
    kind, stored_ms = records("appended")[0].timestamp()
    expect(kind == confluent_kafka.TIMESTAMP_LOG_APPEND_TIME and stored_ms > 7, f"a time of kind {kind}: {stored_ms}")


def assigned() -> None:
    options = {"group.id": "assigned", "group.protocol": "consumer", "auto.offset.reset": "earliest"}
    topic, members, got = make("assigned.a", 4), [Consumer(BROKERS | options) for _ in range(2)], []

    def shares() -> list[int]:
        got.extend(message.value() for member in members for message in member.consume(9, 0.05))
        return [len(member.assignment()) for member in members]

    for member, wanted in zip(members, ([4, 0], [2, 2])):
        member.subscribe([r"^assigned\..*"])
        until(f"shares of {wanted}", lambda: shares() == wanted)
    ADMIN.create_partitions([NewPartitions(topic, 5)])[topic].result(PATIENCE_S)
    send(make("assigned.b"), {"value": "first"})
    until("new partitions are read", lambda: shares() == [3, 3] and got)
    group = ADMIN.describe_consumer_groups(["assigned"])["assigned"].result(PATIENCE_S)
    expect_equal((group.type.name, [len(one.assignment.topic_partitions) for one in group.members]), ("CONSUMER", [3, 3]), "described")
    members.sort(key=lambda member: any(of.topic == "assigned.b" for of in member.assignment()))
    members.pop().close()
    send("assigned.b", {"value": "second"})
    until("one has all", lambda: shares() == [6] and len(got) > 1)
    expect_equal(got, [b"first", b"second"], "read")
    members.pop().close()


report(f"confluent-kafka {confluent_kafka.version()}", [globals()[name] for name in sys.argv[3:]])
