"""Behaviour of RabbitMQ that applications rely on. Arguments: the URL, and the checks to run."""

import sys
import time

import pika
from amqp_client import connect, refused, take
from amqp_queues import collect, publish
from checks import PATIENCE_S, expect, expect_equal, report
from pika.exceptions import NackError


def declare(channel, name, **arguments):
    arguments = {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}
    return channel.queue_declare(name, durable=True, arguments=arguments).method.queue


def consume(channel, queue, **options):
    got = []
    return got, channel.basic_consume(queue, lambda _, method, __, body: got.append((method, body)), **options)


def count(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def is_accepted(channel, queue, body):
    try:
        publish(channel, queue, [body], message_id="m" * 100)
    except NackError:
        return False
    return True


def declarations(channel):
    expect(channel.connection._impl.server_capabilities["consumer_priorities"], "capabilities")
    declare(channel, "unknown", ha_policy="all", queue_type="quorum")
    declare(channel, "unknown")
    channel.queue_unbind("missing", "amq.direct", "k")
    expect_equal(count(channel, "amq.rabbitmq.reply-to"), 0, "the probe")
    _, tag = consume(channel, "amq.rabbitmq.reply-to", auto_ack=True)
    publish(channel, "unknown", [1], reply_to="amq.rabbitmq.reply-to")
    address = channel.basic_get("unknown")[1].reply_to
    count(channel, address)
    channel.basic_cancel(tag)
    refused(404, count, channel, address)


def raised_prefetch(channel):
    other = channel.connection.channel()
    for on, queue in [(other, "fixed"), (channel, "raised")]:
        publish(channel, declare(channel, queue), range(3))
        on.basic_qos(prefetch_count=1)
        got, _ = consume(on, queue)
        on.basic_qos(prefetch_count=3)
        if on is other:
            consume(other, "amq.rabbitmq.reply-to", auto_ack=True)
    collect(channel.connection, got, 3)
    expect_equal(count(channel, "fixed"), 2, "a prefetch that was meant for the next consumer")


def busy_consumer(channel):
    """The broker has a write deadline of 100 ms, and buffers less than the queues hold."""
    queues = [declare(channel, "busy"), declare(channel, "busy.stream", queue_type="stream")]
    for queue, arguments in zip(queues, [{}, {"x-stream-offset": "first"}], strict=True):
        publish(channel, queue, (f"{number:500000}" for number in range(48)))
        channel.basic_qos(prefetch_count=100)
        got, _ = consume(channel, queue, arguments=arguments)
        time.sleep(1)
        collect(channel.connection, got, 48)
        expect_equal([int(body) for _, body in got], list(range(48)), queue)


def shared_prefetch_keeps_order(channel):
    """Each queue offers more than the channel's prefetch has room for, so deliveries go back all the time."""
    queues = [declare(channel, f"shared.{number}") for number in range(4)]
    got = {queue: [] for queue in queues}
    everything = []

    def on_message(_, method, __, body):
        got[method.routing_key].append(int(body))
        everything.append(body)
        channel.basic_ack(method.delivery_tag)

    for queue in queues:
        publish(channel, queue, (f"{number:100000}" for number in range(100)))
    channel.basic_qos(prefetch_count=8, global_qos=True)
    for queue in queues:
        channel.basic_consume(queue, on_message)
    collect(channel.connection, everything, 400)
    for queue in queues:
        expect_equal(got[queue], list(range(100)), queue)


def length_limits(channel):
    declare(channel, "bytes", max_length_bytes=100)
    publish(channel, "bytes", [f"{number:10}" for number in range(12)], message_id="m" * 100)
    expect_equal(int(channel.basic_get("bytes")[2]), 2, "the head")
    for name, limit in [("max_length", 2), ("max_length_bytes", 4)]:
        declare(channel, name, overflow="reject-publish", **{name: limit})
        expect_equal([is_accepted(channel, name, "ab") for _ in range(3)], [True, True, False], name)
        channel.basic_get(name)
        expect_equal(sum(is_accepted(channel, name, "ab") for _ in range(5)), 1, "room of an unacknowledged message")


def dead_letters(channel):
    for key in ["to", "cc", "bcc"]:
        channel.queue_bind(declare(channel, key), "amq.direct", key)
    channel.queue_bind(declare(channel, "dying", dead_letter_exchange="amq.direct", message_ttl=0), "amq.fanout")
    channel.basic_publish("amq.fanout", "to", "1", pika.BasicProperties(headers={"CC": ["cc"], "BCC": ["bcc"]}))
    expect_equal(take(channel, "to", 1) + take(channel, "bcc", 1), ["1", "1"], "copies")
    headers = next(channel.consume("cc", inactivity_timeout=PATIENCE_S))[1].headers
    channel.cancel()
    expect(headers["x-death"][0]["routing-keys"] == ["to", "cc"] and "bcc" not in repr(headers), headers)
    # The first grows beyond 64 KiB by its x-death.
    for size in [65_400, 100_000]:
        channel.basic_publish("amq.fanout", "to", "2", pika.BasicProperties(headers={"trace": "x" * size}))
        expect_equal(take(channel, "to", 1), ["2"], "long headers")


def requeue_order(channel):
    declare(channel, "order")
    for _ in range(30):
        publish(channel, "order", range(3))
        got, tag = consume(channel, "order")
        collect(channel.connection, got, 3)
        channel.basic_cancel(tag)
        channel.basic_nack(got[-1][0].delivery_tag, multiple=True)
        again = [channel.basic_get("order", True) for _ in range(3)]
        expect_equal([(int(body), ok.message_count) for ok, _, body in again], [(0, 2), (1, 1), (2, 0)], "messages")


def delivery_limit(channel):
    for name, limit, expected in [("default", {}, 21), ("unlimited", {"delivery_limit": -1}, 30)]:
        publish(channel, declare(channel, name, queue_type="quorum", **limit), [1])
        deliveries = 0
        while deliveries < 30 and (method := channel.basic_get(name)[0]):
            channel.basic_reject(method.delivery_tag)
            deliveries += 1
        expect_equal(deliveries, expected, name)


def ttl_zero(channel):
    publish(channel, declare(channel, "now", message_ttl=0), ["nobody"])
    expect_equal(channel.basic_get("now")[2], None, "without a consumer")
    got, _ = consume(channel, "now")
    burst = channel.connection.channel()
    burst.tx_select()
    publish(burst, "now", range(1000))
    burst.tx_commit()
    collect(channel.connection, got, 1000)


def stream_filters(channel):
    declare(channel, "filtered", queue_type="stream")
    for value in ["a", "b", None, "c", "a"]:
        publish(channel, "filtered", [value], headers=value and {"x-stream-filter-value": value})
    channel.basic_qos(prefetch_count=1)
    for values, unfiltered, expected in [("a", False, ["a", "a"]), (["b", "c"], True, ["b", "None", "c"])]:
        arguments = {"x-stream-offset": "first", "x-stream-filter": values, "x-stream-match-unfiltered": unfiltered}
        expect_equal(take(channel, "filtered", len(expected), arguments=arguments), expected, "messages")


def consumer_timeout(channel):
    publish(channel, declare(channel, "slow", consumer_timeout=100), [1])
    messages = channel.consume("slow", inactivity_timeout=PATIENCE_S)
    next(messages)
    expect("timed out" in refused(406, next, messages), "the reason")
    with connect() as other:
        expect_equal(take(other.channel(), "slow", 1), ["1"], "the message")


def single_active_consumer(channel):
    publish(channel, declare(channel, "single", single_active_consumer=True), range(3))
    channel.basic_get("single")
    channel.basic_qos(prefetch_count=1)
    (first, tag), (second, _) = consume(channel, "single"), consume(channel, "single")
    collect(channel.connection, first, 1)
    channel.basic_cancel(tag)
    collect(channel.connection, second, 1)
    expect_equal(channel.queue_declare("single", passive=True).method.consumer_count, 1, "consumers")


def imported(channel):
    """An imported policy gives `shop` an alternate exchange, and another limits deliveries of quorum queues."""
    channel.basic_publish("shop", "nowhere", "1", mandatory=True)
    for _ in range(3):
        channel.basic_reject(channel.basic_get("strays")[0].delivery_tag)
    expect_equal(take(channel, "strays", 1), ["1"], "the message")


def quorum_priorities(channel):
    queue = declare(channel, "ranked", queue_type="quorum")
    # Delivery begins while the queue has only one priority.
    publish(channel, queue, ["done", "held", "zero"], priority=0)
    channel.basic_get(queue, auto_ack=True)
    held = channel.basic_get(queue)[0]
    for priority in [3, None, 4, 31, 200, 5, None]:
        publish(channel, queue, [priority], priority=priority)
    channel.basic_nack(held.delivery_tag)
    expected = ["31", "200", "5", "None", "4", "None", "3", "held", "zero"]
    expect_equal(take(channel, queue, 9), expected, "the order")
    expect_equal(count(channel, queue), 0, "messages left")


def declare_retrying(channel, name, kind, delay_ms=3_600_000, **more):
    return declare(channel, name, queue_type="quorum", delayed_retry_type=kind, delayed_retry_min=delay_ms, **more)


def retry_types(channel):
    for kind, ready in [("all", []), ("failed", ["nack"]), ("returned", ["reject", "close"])]:
        queue = declare_retrying(channel, f"retry-{kind}", kind)
        publish(channel, queue, ["nack", "reject", "close", "next"])
        with channel.connection.channel() as other:
            tags = [other.basic_get(queue)[0].delivery_tag for _ in range(3)]
            other.basic_nack(tags[0])
            other.basic_reject(tags[1])
        expect_equal(take(channel, queue, len(ready) + 1), [*ready, "next"], kind)
        expect_equal(channel.basic_get(queue)[0], None, "a delayed message")
        expect_equal(channel.queue_purge(queue).method.message_count, 3 - len(ready), "purged")
        expect_equal(channel.queue_purge(queue).method.message_count, 0, "purged again")


def retries_end_at_the_delivery_limit(channel):
    dead = {"dead_letter_exchange": "", "dead_letter_routing_key": declare(channel, "given-up")}
    queue = declare_retrying(channel, "retried", "all", delayed_retry_max=20, delivery_limit=2, **dead)
    publish(channel, queue, [1])
    got, _ = consume(channel, queue)
    for deliveries in 1, 2, 3:
        collect(channel.connection, got, deliveries)
        channel.basic_reject(got[-1][0].delivery_tag)
    expect_equal(take(channel, "given-up", 1), ["1"], "the dead letter")


def with_channel(name):
    def check():
        with connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            globals()[name](channel)

    check.__name__ = name
    return check


report("pika", [with_channel(name) for name in sys.argv[2:]])
