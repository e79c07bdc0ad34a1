"""Checks a broker with pika; see ../README.md."""

import datetime
import importlib.metadata
import json
import sys

import pika
from pika.exceptions import NackError, UnroutableError

import amqp_queues
from amqp_client import connect, refused, take
from checks import PATIENCE_S, expect, expect_equal

def queues():
    with connect() as connection:
        channel = connection.channel()
        expect_equal(channel.queue_declare("py.queues", durable=True).method.message_count, 0, "messages")
        for number in range(100):
            channel.basic_publish("", "py.queues", str(number))
        counts = channel.queue_declare("py.queues", passive=True).method
        expect_equal((counts.message_count, counts.consumer_count), (100, 0), "messages and consumers")
        method, _, body = channel.basic_get("py.queues", auto_ack=True)
        expect_equal((body, method.message_count, method.redelivered), (b"0", 99, False), "the first one")
        expect_equal(take(channel, "py.queues", 98), [str(number) for number in range(1, 99)], "messages")
        expect_equal(channel.queue_purge("py.queues").method.message_count, 1, "purged")
        expect_equal(channel.basic_get("py.queues"), (None, None, None), "an empty queue")
        channel.queue_delete("py.queues")
        refused(404, channel.queue_declare, "py.queues", passive=True)
        name = connection.channel().queue_declare("", exclusive=True).method.queue
        expect(name.startswith("amq.gen-"), name)
        with connect() as other:
            refused(405, other.channel().queue_declare, name, passive=True)
    with connect() as connection:
        refused(404, connection.channel().queue_declare, name, passive=True)


def confirms():
    with connect() as connection:
        channel = connection.channel()
        channel.queue_declare("py.confirms", durable=True)
        channel.confirm_delivery()
        for number in range(50):
            channel.basic_publish("", "py.confirms", str(number), mandatory=True)
        expect_equal(take(channel, "py.confirms", 50), [str(number) for number in range(50)], "messages")
        try:
            channel.basic_publish("", "py.nowhere", "lost", mandatory=True)
            expect(False, "a message that no queue takes came back from nowhere")
        except UnroutableError as returned:
            method, body = returned.messages[0].method, returned.messages[0].body
            expect_equal((method.reply_code, method.reply_text, body), (312, "NO_ROUTE", b"lost"), "returned")
        channel.basic_publish("", "py.nowhere", "nobody cares")


def acknowledgements():
    with connect() as connection:
        channel, other = connection.channel(), connection.channel()
        channel.queue_declare("py.acks")
        for number in range(10):
            channel.basic_publish("", "py.acks", str(number))
        channel.basic_qos(prefetch_count=5)
        got = []
        tag = channel.basic_consume("py.acks", lambda _, method, __, body: got.append((method, body)))
        while len(got) < 5:
            connection.process_data_events(PATIENCE_S)
        channel.basic_ack(got[1][0].delivery_tag, multiple=True)
        while len(got) < 7:
            connection.process_data_events(PATIENCE_S)
        expect_equal([body for _, body in got], [b"%d" % number for number in range(7)], "messages")
        channel.basic_cancel(tag)
        channel.basic_nack(got[3][0].delivery_tag, requeue=True)
        channel.basic_reject(got[2][0].delivery_tag, requeue=False)
        method, _, body = other.basic_get("py.acks")
        expect_equal((body, method.redelivered), (b"3", True), "what came back takes its old place")
        channel.close()
        expect_equal(take(other, "py.acks", 6), ["4", "5", "6", "7", "8", "9"], "what the channel had")
        text = refused(406, lambda: (other.basic_ack(99), other.queue_declare("py.acks", passive=True)))
        expect_equal(text, "PRECONDITION_FAILED - unknown delivery tag 99", "text")


def properties():
    headers = {
        "text": "grüße",
        "number": 7,
        "large": 1 << 40,
        "yes": True,
        "nothing": None,
        "list": [1, "two", {"three": 3}],
        "table": {"a": {"b": "c"}},
        "time": datetime.datetime(2026, 1, 2, 3, 4, 5, tzinfo=datetime.timezone.utc),
    }
    sent = pika.BasicProperties(
        content_type="text/plain",
        content_encoding="utf-8",
        headers=headers,
        delivery_mode=2,
        priority=3,
        correlation_id="c",
        reply_to="r",
        expiration="60000",
        message_id="m",
        timestamp=1_700_000_000,
        type="t",
        user_id="guest",
        app_id="a",
    )
    with connect() as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        body = bytes(range(256)) * 2000
        channel.basic_publish("", queue, body, sent)
        _, got, received = channel.basic_get(queue, auto_ack=True)
        expect_equal(received, body, "body")
        got.headers["time"] = got.headers["time"].replace(tzinfo=datetime.timezone.utc)
        expect_equal(vars(got), vars(sent), "properties")


def exchanges():
    with connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("py.topic", "topic", durable=True)
        channel.exchange_declare("py.fanout", "fanout", auto_delete=True)
        one, two = [channel.queue_declare("", exclusive=True).method.queue for _ in range(2)]
        channel.queue_bind(one, "py.topic", "a.#")
        channel.queue_bind(one, "py.topic", "*.b")
        channel.queue_bind(two, "py.fanout")
        channel.exchange_bind("py.fanout", "py.topic", "*.b")
        for key in ["a.b", "a", "x.b", "a.b.c"]:
            channel.basic_publish("py.topic", key, key, mandatory=True)
        expect_equal(take(channel, one, 4), ["a.b", "a", "x.b", "a.b.c"], "by topics")
        expect_equal(take(channel, two, 2), ["a.b", "x.b"], "by two exchanges")
        channel.queue_unbind(one, "py.topic", "*.b")
        channel.queue_unbind(two, "py.fanout")
        try:
            channel.basic_publish("py.topic", "x.b", "lost", mandatory=True)
            expect(False, "nothing is bound to x.b any more")
        except (UnroutableError, NackError):
            pass
        text = refused(406, channel.exchange_declare, "py.topic", "direct", durable=True)
        expect("inequivalent arg 'type' for exchange 'py.topic' in vhost '/'" in text, text)
        connection.channel().exchange_delete("py.topic")
        refused(404, connection.channel().exchange_declare, "py.topic", passive=True)


def transactions():
    with connect() as connection:
        channel, other = connection.channel(), connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.tx_select()
        for end in [channel.tx_rollback, channel.tx_commit]:
            channel.basic_publish("", queue, end.__name__)
            expect_equal(other.basic_get(queue), (None, None, None), "before the end")
            end()
        method, _, body = channel.basic_get(queue)
        expect_equal(body, b"tx_commit", "after the end")
        channel.basic_ack(method.delivery_tag)
        channel.tx_rollback()
        channel.basic_ack(method.delivery_tag)
        channel.tx_commit()
        channel.close()
        expect_equal(other.basic_get(queue), (None, None, None), "after its acknowledgement")


def dead_letters():
    with connect() as connection:
        channel = connection.channel()
        letters = {"x-dead-letter-exchange": "py.dead", "x-dead-letter-routing-key": "retry"}
        channel.exchange_declare("py.dead", "direct")
        channel.queue_declare("py.work", arguments=letters)
        channel.queue_declare("py.retry", arguments={"x-message-ttl": 1, **letters, "x-dead-letter-routing-key": "work"})
        for name in ["work", "retry"]:
            channel.queue_bind(f"py.{name}", "py.dead", name)
        channel.basic_publish("", "py.work", "x", pika.BasicProperties(headers={"number": 7}))
        for count in range(3):
            method, about, _ = next(channel.consume("py.work", inactivity_timeout=PATIENCE_S))
            deaths = [(death["queue"], death["reason"], death["count"]) for death in about.headers.get("x-death", [])]
            wanted = [("py.retry", "expired", count), ("py.work", "rejected", count)] if count else []
            expect_equal((about.headers["number"], deaths), (7, wanted), "headers")
            channel.basic_reject(method.delivery_tag, requeue=False)


def replies():
    with connect() as connection, connect() as server:
        channel, answering = connection.channel(), server.channel()
        answering.queue_declare("py.questions", auto_delete=True)
        got = []
        name = "amq.rabbitmq.reply-to"
        channel.basic_consume(name, lambda _, __, about, body: got.append((about.correlation_id, body)), auto_ack=True)
        channel.basic_publish("", "py.questions", "?", pika.BasicProperties(reply_to=name, correlation_id="7"))
        for _, about, _ in answering.consume("py.questions", auto_ack=True):
            answering.basic_publish("", about.reply_to, "!", pika.BasicProperties(correlation_id=about.correlation_id))
            break
        answering.cancel()
        while not got:
            connection.process_data_events(PATIENCE_S)
        expect_equal(got, [("7", b"!")], "answers")


def bind():
    with connect() as connection:
        channel = connection.channel()
        channel.queue_declare("py.live", durable=True)
        channel.queue_bind("py.live", "amq.topic", "py.live.*")


def live():
    with connect() as connection:
        connection.channel().basic_publish("amq.topic", "py.live.a", "from pika")


def captured():
    """A stream that captures the subject has room for one message."""
    with connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("amq.topic", "py.captured", "1", mandatory=True)
        try:
            channel.basic_publish("amq.topic", "py.captured", "2")
        except NackError:
            return
        expect(False, "a full stream takes more")


def store():
    with connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("py.stored", "direct", durable=True)
        channel.queue_declare("py.stored", durable=True, arguments={"x-queue-type": "quorum"})
        channel.queue_bind("py.stored", "py.stored", "key")
        for number in range(100):
            about = pika.BasicProperties(delivery_mode=2, headers={"number": number})
            channel.basic_publish("py.stored", "key", str(number), about, mandatory=True)
        method, _, _ = channel.basic_get("py.stored")
        expect_equal(method.message_count, 99, "messages")
        channel.exchange_declare("py.late", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
        channel.queue_declare("py.late", durable=True)
        channel.queue_bind("py.late", "py.late", "key")
        about = pika.BasicProperties(delivery_mode=2, headers={"x-delay": 1000})
        channel.basic_publish("py.late", "key", "late", about)


def verify():
    with connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("py.stored", "key", "100", mandatory=True)
        numbers = []
        for _ in range(101):
            method, about, body = next(channel.consume("py.stored", inactivity_timeout=PATIENCE_S))
            number = int(body)
            numbers.append(number)
            if number < 100:
                # Somebody may have had it.
                about.headers.pop("x-delivery-count", None)
                expect_equal((about.headers, about.delivery_mode), ({"number": number}, 2), "properties")
                expect_equal((method.exchange, method.routing_key), ("py.stored", "key"), "its way")
            channel.basic_ack(method.delivery_tag)
        channel.cancel()
        expect_equal(numbers, list(range(101)), "messages")
        expect_equal(take(channel, "py.late", 1), ["late"], "a message that was not due before")


CHECKS = {
    "all": [queues, confirms, acknowledgements, properties, exchanges, transactions, dead_letters, replies],
    "queues": amqp_queues.CHECKS,
    "bind": [bind],
    "live": [live],
    "captured": [captured],
    "store": [store],
    "verify": [verify],
}

if __name__ == "__main__":
    passed, failed = [], {}
    for check in CHECKS[sys.argv[2] if len(sys.argv) > 2 else "all"]:
        try:
            check()
            passed.append(check.__name__)
        except Exception as problem:  # every failure belongs in the report
            failed[check.__name__] = repr(problem)
    print(json.dumps({"client": f"pika {importlib.metadata.version('pika')}", "passed": passed, "failed": failed}))
    sys.exit(1 if failed else 0)
