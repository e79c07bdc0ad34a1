"""Queues that do more than keep an order: priorities, logs, delays, limits."""

import time
from itertools import islice

import pika
from pika.exceptions import NackError

from amqp_client import connect, refused, take
from checks import PATIENCE_S, expect, expect_equal


def publish(channel, queue, bodies, **about):
    for body in bodies:
        channel.basic_publish("", queue, str(body), pika.BasicProperties(**about))


def collect(connection, got, count):
    ends = time.monotonic() + PATIENCE_S
    while len(got) < count:
        expect(time.monotonic() < ends, f"only {len(got)} of {count} messages came")
        connection.process_data_events(1)


def priorities():
    with connect() as connection:
        channel, other = connection.channel(), connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("py.urgent", durable=True, arguments={"x-max-priority": 5})
        for priority, body in [(0, "a"), (3, "b"), (9, "c"), (None, "d"), (3, "e"), (5, "f")]:
            publish(channel, "py.urgent", [body], priority=priority)
        counts = channel.queue_declare("py.urgent", passive=True).method
        expect_equal(counts.message_count, 6, "messages")
        got = [other.basic_get("py.urgent") for _ in range(3)]
        expect_equal([body for _, _, body in got], [b"c", b"f", b"b"], "the urgent ones")
        expect_equal([method.message_count for method, _, _ in got], [5, 4, 3], "messages behind them")
        expect_equal(got[0][1].priority, 9, "priority")
        other.basic_nack(got[2][0].delivery_tag)
        other.basic_ack(got[0][0].delivery_tag)
        publish(channel, "py.urgent", ["g"], priority=4)
        expect_equal(take(channel, "py.urgent", 5), ["g", "b", "e", "a", "d"], "the others")
        other.close()
        expect_equal(take(channel, "py.urgent", 1), ["f"], "what a client had")
        channel.queue_delete("py.urgent")


def consumer_priorities():
    with connect() as connection:
        for is_single in [False, True]:
            channel = connection.channel()
            queue = channel.queue_declare("", exclusive=True, arguments={"x-single-active-consumer": is_single})
            queue = queue.method.queue
            channel.basic_qos(prefetch_count=2)
            got = []
            for name, priority in [("low", -1), ("high", 10)]:

                def note(_, method, __, body, name=name):
                    got.append((name, int(body), method.delivery_tag))

                channel.basic_consume(queue, note, arguments={"x-priority": priority})
            # The one that came first reads alone until the other one takes over.
            while is_single:
                publish(channel, queue, [0])
                collect(connection, got, 1)
                name, _, tag = got.pop()
                channel.basic_ack(tag)
                if name == "high":
                    break
            publish(channel, queue, range(4))
            collect(connection, got, 2 if is_single else 4)
            of = {name: sorted(number for of, number, _ in got if of == name) for name in ["high", "low"]}
            expect_equal(of, {"high": [0, 1], "low": [] if is_single else [2, 3]}, "who got what")
            channel.close()
        text = refused(406, connection.channel().basic_consume, "py.urgent", print, arguments={"x-priority": "a"})
        expect("x-priority" in text, text)


def logs():
    with connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        told = {"x-queue-type": "stream", "x-max-age": "7D", "x-max-length-bytes": 1 << 30}
        channel.queue_declare("py.log", durable=True, arguments=told)
        publish(channel, "py.log", range(100), headers={"number": 7})

        def read(offset, count):
            reading = connection.channel()
            reading.basic_qos(prefetch_count=10)
            got = []

            def note(_, method, about, body):
                expect_equal((about.headers["x-stream-offset"], about.headers["number"]), (int(body), 7), "headers")
                got.append(int(body))
                reading.basic_ack(method.delivery_tag)

            reading.basic_consume("py.log", note, arguments={"x-stream-offset": offset})
            collect(connection, got, count)
            reading.close()
            return got[:count]

        for _ in range(2):
            expect_equal(read("first", 100), list(range(100)), "all messages, as often as somebody likes")
        expect_equal(read(95, 5), list(range(95, 100)), "from an offset on")
        expect_equal(read("last", 1), [99], "the last one")
        expect_equal(read("1h", 2), [0, 1], "those of the last hour")
        reading = connection.channel()
        reading.basic_qos(prefetch_count=10)
        got = []
        reading.basic_consume("py.log", lambda _, __, ___, body: got.append(body))
        while not got:
            publish(channel, "py.log", ["new"])
            connection.process_data_events(0.1)
        expect_equal(got[0], b"new", "what comes from now on")
        expect(channel.queue_declare("py.log", passive=True).method.message_count > 100, "they stay")
        text = refused(406, connection.channel().basic_consume, "py.log", print)
        expect("consumer prefetch count is not set for stream queue 'py.log' in vhost '/'" in text, text)
        for call in ["basic_get", "queue_purge"]:
            refused_connection(call)
        channel.queue_delete("py.log")
        reading.close()


def refused_connection(call):
    """Nobody takes anything out of a log: 540 ends the connection."""
    connection = connect()
    try:
        getattr(connection.channel(), call)("py.log")
    except pika.exceptions.ConnectionClosedByBroker as closed:
        expect_equal(closed.reply_code, 540, "reply code")
        return
    expect(False, f"{call} of a log")


def delays():
    with connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("py.later", "x-delayed-message", arguments={"x-delayed-type": "topic"})
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.queue_bind(queue, "py.later", "a.#")
        began = time.monotonic()
        for delay, body in [(1500, "c"), (700, "b"), (None, "a"), (1500, "d")]:
            headers = {} if delay is None else {"x-delay": delay}
            channel.basic_publish("py.later", "a.b", body, pika.BasicProperties(headers=headers))
        got = []
        for method, about, body in channel.consume(queue, auto_ack=True, inactivity_timeout=PATIENCE_S):
            expect(method is not None, f"only {got} came")
            delay = -(about.headers or {}).get("x-delay", 0)
            expect(time.monotonic() - began >= delay / 1000, f"{body} came before its time")
            expect_equal((method.exchange, method.routing_key), ("py.later", "a.b"), "its way")
            got.append((body, delay))
            if len(got) == 4:
                break
        expect_equal(got, [(b"a", 0), (b"b", 700), (b"c", 1500), (b"d", 1500)], "messages")
        # What is left of this delay behind its first queue is on the edge between two others.
        in_order = [str(number).encode() for number in range(200)]
        for body in in_order:
            channel.basic_publish("py.later", "a.b", body, pika.BasicProperties(headers={"x-delay": 1280 + 226}))
        came = islice(channel.consume(queue, auto_ack=True, inactivity_timeout=PATIENCE_S), len(in_order))
        expect_equal([body for _, _, body in came], in_order, "messages of one delay")
        channel.cancel()
        channel.exchange_delete("py.later")
        refused(406, channel.exchange_declare, "py.wrong", "x-delayed-message")


def full():
    with connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        dead = channel.queue_declare("", exclusive=True).method.queue
        told = {
            "x-max-length": 2,
            "x-overflow": "reject-publish-dlx",
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": dead,
        }
        queue = channel.queue_declare("", exclusive=True, arguments=told).method.queue
        publish(channel, queue, [1, 2])
        try:
            publish(channel, queue, [3])
            expect(False, "a full queue takes more")
        except NackError:
            pass
        method, about, body = next(channel.consume(dead, auto_ack=True, inactivity_timeout=PATIENCE_S))
        expect_equal((body, about.headers["x-first-death-reason"]), (b"3", "maxlen"), "what was refused")
        channel.cancel()
        expect_equal(take(channel, queue, 2), ["1", "2"], "what was taken")


def purge():
    with connect() as connection:
        channel, other = connection.channel(), connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        publish(channel, queue, range(5))
        got = [other.basic_get(queue) for _ in range(2)]
        expect_equal(channel.queue_purge(queue).method.message_count, 3, "purged")
        expect_equal(channel.basic_get(queue), (None, None, None), "nothing waits")
        other.basic_ack(got[0][0].delivery_tag)
        other.basic_nack(got[1][0].delivery_tag)
        expect_equal(take(channel, queue, 1), ["1"], "what a client had")
        for _ in range(200):
            publish(channel, queue, [1])
            channel.basic_cancel(channel.basic_consume(queue, lambda *_: None))
            expect_equal(channel.queue_purge(queue).method.message_count, 1, "what was on its way to a consumer")


def deleted_under_a_consumer():
    with connect() as connection:
        channel, other = connection.channel(), connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        publish(channel, queue, [1])
        got, cancelled = [], []
        channel.add_on_cancel_callback(cancelled.append)
        # It has all that it takes, and so asks for nothing.
        channel.basic_qos(prefetch_count=1)
        channel.basic_consume(queue, lambda *message: got.append(message))
        collect(connection, got, 1)
        other.queue_delete(queue)
        collect(connection, cancelled, 1)


def deleted_under_a_transaction():
    with connect() as connection:
        channel, other = connection.channel(), connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        other.confirm_delivery()
        publish(other, queue, [1])
        channel.tx_select()
        channel.basic_ack(channel.basic_get(queue)[0].delivery_tag)
        other.queue_delete(queue)
        channel.tx_commit()


def declared_again_at_once():
    """What went with a consumer or a connection a moment ago is made anew, and does not go under its next client."""
    for _ in range(2):
        with connect() as connection:
            for ends_with in ["consumer", "channel", "connection"]:
                channel = connection.channel()
                channel.confirm_delivery()
                declared = channel.queue_declare("py.again", auto_delete=True).method
                expect_equal(declared.message_count, 0, f"messages of a new queue, which ends with its {ends_with}")
                publish(channel, "py.again", [1, 2])
                got = []
                tag = channel.basic_consume("py.again", lambda *message, got=got: got.append(message))
                collect(connection, got, 2)
                if ends_with == "consumer":
                    channel.basic_cancel(tag)
                    channel.close()
                elif ends_with == "channel":
                    # pika would cancel the consumer before it closes the channel itself.
                    refused(404, channel.queue_declare, "py.nowhere", passive=True)
                    # It says so again, for the consumer.
                    refused(404, connection.process_data_events, 0)
    for _ in range(30):
        with connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.exchange_declare("py.again", "fanout", auto_delete=True)
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.queue_bind(queue, "py.again")
            channel.basic_publish("py.again", "", "1", mandatory=True)


def name_of_a_deleted_exclusive_queue():
    with connect() as connection:
        channel = connection.channel()
        with connect() as owner:
            own = owner.channel()
            for name in ["py.taken", "py.left"]:
                own.queue_declare(name, exclusive=True)
            own.queue_delete("py.taken")
            channel.queue_declare("py.taken", durable=True)
            publish(channel, "py.taken", [1])
        # It is answered when what the owner left is gone.
        channel.queue_declare("py.left", exclusive=True)
        expect_equal(channel.queue_delete("py.taken").method.message_count, 1, "messages of another client")


def cancelled_with_a_message():
    with connect() as connection:
        channel = connection.channel()
        channel.queue_declare("py.paused", auto_delete=True)
        publish(channel, "py.paused", [1])
        got = []
        first = channel.basic_consume("py.paused", lambda *message: got.append(message), exclusive=True)
        collect(connection, got, 1)
        channel.basic_cancel(first)
        channel.basic_cancel(channel.basic_consume("py.paused", print, exclusive=True))
        expect_equal(channel.queue_declare("py.paused", passive=True).method.message_count, 0, "messages")
        channel.basic_nack(got[0][1].delivery_tag)
        refused(404, channel.queue_declare, "py.paused", passive=True)


def prefetch_of_a_channel():
    with connect() as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        publish(channel, queue, range(6))
        got = []

        def settle(_, method, __, body):
            got.append((int(body), method.redelivered))
            channel.basic_ack(method.delivery_tag)

        channel.basic_qos(prefetch_count=1, global_qos=True)
        channel.basic_consume(queue, settle)
        collect(connection, got, 6)
        expect_equal(got, [(number, False) for number in range(6)], "messages, and whether they came before")


def deliveries_that_nobody_got():
    """Queues that let no message come back lose none to a channel without room, or to a consumer that is cancelled."""
    with connect() as connection:
        channel, names, got = connection.channel(), ["py.once.a", "py.once.b"], []

        def note(_, method, __, body):
            got.append((method.delivery_tag, int(body), method.redelivered))

        channel.basic_qos(prefetch_count=1, global_qos=True)
        for name in names:
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 0})
            channel.basic_consume(name, note)
        for number, name in enumerate(names):
            publish(channel, name, [number])
        for count in (1, 2):
            collect(connection, got, count)
            channel.basic_ack(got[-1][0])
        channel.close()

        channel = connection.channel()
        channel.confirm_delivery()
        tag = channel.basic_consume(names[0], note)
        publish(channel, names[0], [2])
        collect(connection, got, 3)
        channel.basic_cancel(tag)
        publish(channel, names[0], [3])
        channel.basic_consume(names[0], note)
        collect(connection, got, 4)
        expect_equal(sorted(one[1:] for one in got), [(number, False) for number in range(4)], "messages")
        for name in names:
            channel.queue_delete(name)


def delivery_counts():
    with connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for kind, counts in [("quorum", [None, 1, 2]), ("classic", [None] * 3)]:
            channel.queue_declare("py.counted", durable=True, arguments={"x-queue-type": kind})
            publish(channel, "py.counted", [1], headers={"own": 7})
            for count in counts:
                method, about, _ = channel.basic_get("py.counted")
                expect_equal((about.headers.get("x-delivery-count"), about.headers["own"]), (count, 7), kind)
                channel.basic_reject(method.delivery_tag)
            channel.queue_delete("py.counted")
        refused(406, publish, channel, "py.counted", [1], expiration="soon")


def transaction_of_a_consumer_with_a_priority():
    with connect() as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        publish(channel, queue, [1])
        channel.tx_select()
        got = []
        channel.basic_consume(queue, lambda _, method, *__: got.append(method), arguments={"x-priority": 5})
        collect(connection, got, 1)
        channel.basic_ack(got[0].delivery_tag)
        channel.tx_commit()
        channel.close()
        expect_equal(connection.channel().basic_get(queue)[0], None, "what is left")


def kept_by_a_consumer_without_room():
    with connect() as connection:
        full, other = connection.channel(), connection.channel()
        full.basic_qos(prefetch_count=1, global_qos=True)
        busy = full.queue_declare("", exclusive=True).method.queue
        publish(full, busy, [1])
        got = []

        def note(_, method, __, body):
            got.append((method.delivery_tag, int(body)))

        full.basic_consume(busy, note)
        collect(connection, got, 1)
        other.queue_declare("py.kept", auto_delete=True)
        full.basic_consume("py.kept", note)
        other.basic_cancel(other.basic_consume("py.kept", note))
        # This waits until it is decided whether the queue goes: then it would be a new one, without a consumer.
        other.queue_declare("py.kept", auto_delete=True)
        publish(other, "py.kept", [2])
        full.basic_ack(got[0][0])
        collect(connection, got, 2)
        expect_equal(got[1][1], 2, "the message")


CHECKS = [
    priorities,
    consumer_priorities,
    logs,
    delays,
    full,
    purge,
    deleted_under_a_consumer,
    deleted_under_a_transaction,
    declared_again_at_once,
    name_of_a_deleted_exclusive_queue,
    cancelled_with_a_message,
    prefetch_of_a_channel,
    deliveries_that_nobody_got,
    delivery_counts,
    transaction_of_a_consumer_with_a_priority,
    kept_by_a_consumer_without_room,
]
