"""An exactly-once consume-transform-produce application on confluent-kafka, and its checker; see ../README.md.

A source writes consecutive numbers to each input partition. Two workers of one group copy them to the output in
transactions. The program prints `progress` once everything written so far has reached the output, and again for each
line on stdin. At the end of stdin it stops the source and compares the whole output with the input.
"""

import itertools
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable

from checks import expect, expect_equal
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

STALL_S = 90
PARTITIONS = range(4)
ABORT_EVERY = 7
BROKERS = {"bootstrap.servers": sys.argv[1], "log_level": 2, "reconnect.backoff.max.ms": 500}
READER = BROKERS | {"enable.auto.commit": False, "auto.offset.reset": "earliest", "isolation.level": "read_committed"}


def fail(problem: BaseException | None) -> None:
    """Reports a failure and what each thread is doing. A normal exit would wait for clients that hang."""
    for frame in sys._current_frames().values():
        traceback.print_stack(frame, limit=2)
    traceback.print_exception(problem)
    os._exit(1)


def retry(call: Callable[[], None]) -> None:
    while True:
        try:
            return call()
        except KafkaException as problem:
            if not problem.args[0].retriable():
                raise


def records(consumer: Consumer, limit: int) -> list[Message]:
    """Returns the next records. librdkafka recovers by itself from the errors that are not fatal."""
    messages = consumer.consume(limit, 0.05)
    for error in filter(None, (message.error() for message in messages)):
        expect(not error.fatal(), error)
        print(error, file=sys.stderr)
    return [message for message in messages if not message.error()]


class Source(threading.Thread):
    def __init__(self) -> None:
        super().__init__()
        self.count = 0
        self.stopping = threading.Event()

    def run(self) -> None:
        def on_delivery(error: KafkaError | None, _: Message) -> None:
            expect(error is None, f"the source failed: {error}")

        producer = Producer(BROKERS | {"enable.idempotence": True})
        while not self.stopping.wait(0.02):
            for partition in PARTITIONS:
                producer.produce("input", str(self.count), partition=partition, on_delivery=on_delivery)
            self.count += 1
            producer.poll(0)
        expect_equal(producer.flush(STALL_S), 0, "stalled: unacknowledged input records")


class Worker(threading.Thread):
    def __init__(self, name: str) -> None:
        super().__init__()
        self.consumer = Consumer(READER | {"group.id": "pipeline", "heartbeat.interval.ms": 500})
        self.producer = Producer(BROKERS | {"transactional.id": name})
        self.commits = 0
        self.stopping = threading.Event()

    def run(self) -> None:
        retry(self.producer.init_transactions)
        batch: list[Message] = []
        self.consumer.subscribe(["input"], on_revoke=lambda *_: batch.clear())
        attempts = itertools.count(1)
        while not self.stopping.is_set():
            batch.clear()
            # Take one record at a time, so that a rebalance discards all that were read before it.
            deadline = time.monotonic() + 0.1
            while time.monotonic() < deadline:
                batch.extend(records(self.consumer, 1))
            if batch:
                self.transact(batch, commit=next(attempts) % ABORT_EVERY != 0)

    def transact(self, batch: list[Message], *, commit: bool) -> None:
        ends = {record.partition(): record.offset() + 1 for record in batch}
        offsets = [TopicPartition("input", partition, end) for partition, end in ends.items()]
        group = self.consumer.consumer_group_metadata()
        self.producer.begin_transaction()
        try:
            for record in batch:
                self.producer.produce("output", b"copy " + record.value(), partition=record.partition())
            retry(lambda: self.producer.send_offsets_to_transaction(offsets, group))
            if commit:
                retry(self.producer.commit_transaction)
                self.commits += 1
                return
            self.producer.flush()
        except KafkaException as problem:
            # `produce` reports a failed transaction as a wrong state.
            if not problem.args[0].txn_requires_abort() and problem.args[0].code() != KafkaError._STATE:
                raise
            print(problem, file=sys.stderr)
        retry(self.producer.abort_transaction)
        # Continue at the group's committed offsets, so that a wrong offset shows as a loss or a duplicate.
        self.consumer.assign([TopicPartition("input", owned.partition) for owned in self.consumer.assignment()])


class Checker:
    """Reads the output from its start. Each partition must have every number once and in order."""

    def __init__(self) -> None:
        self.counts = [0 for _ in PARTITIONS]
        self.consumer = Consumer(READER | {"group.id": "checker"})
        self.consumer.assign([TopicPartition("output", partition, OFFSET_BEGINNING) for partition in PARTITIONS])

    def await_count(self, count: int) -> None:
        deadline = time.monotonic() + STALL_S
        while min(self.counts) < count:
            expect(time.monotonic() < deadline, f"stalled: the output has {self.counts} of {count} records")
            for record in records(self.consumer, 500):
                partition = record.partition()
                number, wanted = int(record.value().removeprefix(b"copy ")), self.counts[partition]
                finding = "lost" if number > wanted else "duplicated"
                expect(number == wanted, f"{finding}: {number}, not {wanted}, at {partition}:{record.offset()}")
                self.counts[partition] += 1


def main() -> None:
    admin = AdminClient(BROKERS)
    for created in admin.create_topics([NewTopic(name, len(PARTITIONS)) for name in ("input", "output")]).values():
        created.result(STALL_S)
    source, workers, checker = Source(), [Worker("first"), Worker("second")], Checker()
    for thread in (source, *workers):
        thread.start()
    longest_s = 0.0
    for _ in itertools.chain(["start"], sys.stdin):
        started = time.monotonic()
        checker.await_count(source.count + 1)
        longest_s = max(longest_s, time.monotonic() - started)
        print("progress", flush=True)

    source.stopping.set()
    source.join()
    checker.await_count(source.count)
    for worker in workers:
        worker.stopping.set()
        worker.join(STALL_S)
        expect(not worker.is_alive(), "stalled: a worker does not stop")
    # One more number marks the end of each partition, so that the final pass also sees trailing duplicates.
    producer = Producer(BROKERS | {"enable.idempotence": True})
    for partition in PARTITIONS:
        producer.produce("output", str(source.count), partition=partition)
    Checker().await_count(source.count + 1)
    commits = sum(worker.commits for worker in workers)
    print(f"{sum(checker.counts)} records in {commits} transactions; longest wait {longest_s:.1f} s", flush=True)
    os._exit(0)


if __name__ == "__main__":
    sys.excepthook = lambda _kind, problem, _traceback: fail(problem)
    threading.excepthook = lambda failure: fail(failure.exc_value)
    main()
