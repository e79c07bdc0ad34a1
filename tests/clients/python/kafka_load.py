"""Runs transactions until its input ends, whatever happens to the brokers, and prints what it is told; see ../README.md."""

import faulthandler
import itertools
import os
import sys
import threading
from collections.abc import Callable
from concurrent import futures

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

BROKERS = {"bootstrap.servers": sys.argv[1], "log_level": 0, "reconnect.backoff.max.ms": 500, "socket.timeout.ms": 5000}
TOPIC = "torture"
# Each transaction writes its number to the partitions before this one, and an idempotent producer counts in it.
PLAIN = 3
WRITERS = 2
PATIENCE_S = 20
ASIDE = futures.ThreadPoolExecutor(1000)
OVER, ENDED = threading.Event(), threading.Event()


def say(*words: object) -> None:
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def show(what: str, message: Message) -> None:
    say(what, message.partition(), message.offset(), int(message.value()))


def stored(problem: KafkaError | None, message: Message) -> None:
    if problem is not None:
        return
    if message.offset() is None:
        # Its own answer was lost. A later batch is stored, so librdkafka knows that this one is too.
        say("placed", message.partition(), int(message.value()))
    else:
        show("stored", message)


def transact(writer: int) -> None:
    """Each transaction commits its number as an offset too."""
    group, numbers = Consumer(BROKERS | {"group.id": "torture"}), itertools.count(writer + WRITERS, WRITERS)

    def look() -> bool:
        [found] = group.committed([TopicPartition(TOPIC, writer)], PATIENCE_S)
        if found.error is None:
            say("offset", writer, max(found.offset, 0))
        return found.error is None

    while True:
        try:
            # It ends what the one before has left open.
            producer = Producer(BROKERS | {"transactional.id": f"writer {writer}", "transaction.timeout.ms": 15_000})
            producer.init_transactions(PATIENCE_S)
            while look():
                if OVER.wait(0.05):
                    return
                number = next(numbers)
                producer.begin_transaction()
                for partition in range(PLAIN):
                    producer.produce(TOPIC, str(number), partition=partition, on_delivery=stored)
                # librdkafka 2.16 may wait here beyond its timeout, for ever, when brokers come and go.
                offsets = [TopicPartition(TOPIC, writer, number)], group.consumer_group_metadata()
                ASIDE.submit(producer.send_offsets_to_transaction, *offsets, PATIENCE_S).result(PATIENCE_S)
                producer.flush(PATIENCE_S)
                if number % 5 == 0:
                    producer.abort_transaction(PATIENCE_S)
                    continue
                say("commits", writer, number)
                producer.commit_transaction(PATIENCE_S)
                say("committed", writer, number)
        except (KafkaException, SystemError, futures.TimeoutError) as problem:
            print(f"writer {writer} begins again: {problem!r}", file=sys.stderr)


def count() -> None:
    producer = Producer(BROKERS | {"enable.idempotence": True, "message.timeout.ms": 0, "batch.num.messages": 7})
    for number in itertools.takewhile(lambda _: not OVER.wait(0.02), itertools.count()):
        producer.produce(TOPIC, str(number), partition=PLAIN, on_delivery=stored)
        producer.poll(0)
    producer.flush()


def read(what: str, is_done: Callable[[set[int]], bool]) -> None:
    options = {"group.id": what, "enable.auto.commit": False, "enable.partition.eof": True, "auto.offset.reset": "earliest"}
    reader, at_end = Consumer(BROKERS | options), set()
    reader.assign([TopicPartition(TOPIC, partition, 0) for partition in range(PLAIN + 1)])
    while not is_done(at_end):
        for message in reader.consume(1000, 0.2):
            if message.error() is None:
                show(what, message)
            elif message.error().code() == KafkaError._PARTITION_EOF:
                at_end.add(message.partition())


def fail(problem: threading.ExceptHookArgs) -> None:
    print(repr(problem.exc_value), file=sys.stderr, flush=True)
    os._exit(1)


threading.excepthook = fail
admin = AdminClient(BROKERS | {"socket.timeout.ms": 60_000})
admin.create_topics([NewTopic(TOPIC, PLAIN + 1, 3)])[TOPIC].result()
Producer(BROKERS | {"transactional.id": "writer 0"}).init_transactions(60)
writing = [threading.Thread(target=transact, args=[writer]) for writer in range(WRITERS)] + [threading.Thread(target=count)]
for thread in [*writing, threading.Thread(target=read, args=["read", lambda _: ENDED.is_set()])]:
    thread.start()
say("begun")
sys.stdin.read()
OVER.set()
faulthandler.dump_traceback_later(120, exit=True)
for thread in writing:
    thread.join()
ENDED.set()
# A transaction begins only when all partitions know how the one before has ended.
for writer in range(WRITERS):
    Producer(BROKERS | {"transactional.id": f"writer {writer}"}).init_transactions(60)
read("kept", lambda at_end: len(at_end) > PLAIN)
os._exit(0)
