"""AMQP 0-9-1 against RabbitMQ: routing, queue arguments, consumers, settlement, transactions and channel errors."""

from contextlib import contextmanager, suppress

import pika
import rabbitmq
from pika.exceptions import ChannelClosedByBroker, NackError, UnroutableError
from runner import HOST

QUEUES = ["a", "b", "c"]
EXCHANGES = ["direct", "topic", "fanout", "headers"]
KEYS = ["k", "k.x", "k.x.y", ""]


@contextmanager
def start_peer(directory):
    with rabbitmq.start(directory) as (port, _, _):
        yield port


def queue_arguments(rng):
    overflow = {"x-overflow": rng.choice(["drop-head", "reject-publish", "reject-publish-dlx"])}
    kinds = [
        {"x-unknown": 1},
        {"x-max-length": rng.randint(1, 3), **overflow},
        {"x-max-length-bytes": rng.randint(10, 40), **overflow},
        {"x-max-priority": 3},
        {"x-message-ttl": 0},
        {"x-single-active-consumer": True},
        {"x-queue-type": "quorum", "x-delivery-limit": rng.randint(0, 2)},
    ]
    dead_letters = {"x-dead-letter-exchange": "dead"}
    return rng.choice(kinds) | rng.choice([{}, dead_letters, dead_letters | {"x-dead-letter-routing-key": "k"}])


def generate(rng):
    arguments = {queue: queue_arguments(rng) for queue in QUEUES}
    operations = [("declare", queue, arguments[queue]) for queue in QUEUES]
    for number in range(60):
        queue, exchange, slot = rng.choice(QUEUES), rng.choice(EXCHANGES), rng.randrange(2)
        match = {"x-match": rng.choice(["all", "any"]), "h": rng.randrange(2), "g": "v"}
        binding = (exchange, rng.choice([*KEYS, "k.*", "#", "#.y"]), match if exchange == "headers" else None)
        headers = rng.choice(
            [None, {"h": rng.randrange(2), "g": "v"}, {"CC": ["k.x"]}, {"BCC": ["k"], "t": {"n": [1]}}]
        )
        # RabbitMQ 4.2 and 4.3 rank these two priorities alike in a quorum queue.
        properties = {"headers": headers, "priority": rng.choice([None, 4]), "message_id": str(number)}
        route = rng.choice([("", queue), ("", queue), (exchange, rng.choice(KEYS))])
        message = (*route, str(number) * rng.randint(1, 6), properties)
        choices = [
            (16, ("publish", *message)),
            (1, ("transact", *message, rng.random() < 0.7)),
            (20 if number < 8 else 2, ("bind", queue, *binding)),
            (1, ("unbind", queue, *binding)),
            (1, ("chain", rng.choice(EXCHANGES), *binding)),
            (4, ("get", queue, slot, rng.random() < 0.3)),
            (5, ("consume", queue, slot, rng.randrange(3), rng.random() < 0.2)),
            (9, ("settle", queue, rng.choice(["ack", "requeue", "reject"]), rng.randrange(8), rng.random() < 0.3)),
            (2, ("cancel", queue, slot)),
            (2, ("close", queue, slot)),
            (1, ("purge", queue)),
            (0.5, ("delete", queue)),
            (2, ("declare", queue, arguments[queue])),
            (0.5, ("probe", rng.choice(["amq.rabbitmq.reply-to", "missing"]))),
        ]
        weights, candidates = zip(*choices, strict=True)
        operations += rng.choices(candidates, weights)
    return operations


def describe(method, properties, body):
    fields = {name: value for name, value in vars(properties).items() if value is not None}
    headers = fields["headers"] = properties.headers or {}
    if headers.get("x-delivery-count") == 0:
        del headers["x-delivery-count"]
    for death in headers.get("x-death", []):
        del death["time"]
    return body, method.exchange, method.routing_key, method.redelivered, fields


class Client:
    """Each queue has two slots for a consumer, with a channel and a priority each, for deterministic dispatch."""

    def __init__(self, connection, name):
        self.connection, self.name, self.arguments = connection, name, {}
        self.channels, self.unsettled, self.received, self.queues, self.dead = {}, {}, {}, set(), []
        for kind in EXCHANGES:
            alternate = {"alternate-exchange": name + "fanout"} if kind == "direct" else None
            self.channel().exchange_declare(name + kind, kind, arguments=alternate)
        dead = self.channel("dead")
        dead.exchange_declare(name + "dead", "topic")
        for key in ["#", "k", "k.x"]:
            queue = dead.queue_declare("", exclusive=True).method.queue
            dead.queue_bind(queue, name + "dead", key)
            dead.basic_consume(queue, lambda _, *message, key=key: self.dead.append((key, describe(*message))), True)

    def channel(self, key="main"):
        if key not in self.channels or not self.channels[key].is_open:
            channel = self.channels[key] = self.connection.channel()
            channel.tx_select() if key == "tx" else channel.confirm_delivery()
            self.unsettled[key] = []
        return self.channels[key]

    def perform(self, verb, *arguments):
        self.received, self.dead = {}, []
        try:
            return getattr(self, verb)(*arguments)
        except ChannelClosedByBroker as closed:
            return closed.reply_code
        except (NackError, UnroutableError) as error:
            return type(error).__name__

    def observe(self):
        counts = {queue: self.probe(self.name + queue) for queue in sorted(self.queues)}
        # RabbitMQ's quorum queues count a basic.get as a consumer.
        counts = {queue: both[0] if "x-queue-type" in self.arguments[queue] else both for queue, both in counts.items()}
        # pika raises an earlier channel error again.
        with suppress(ChannelClosedByBroker):
            self.connection.process_data_events(0)
        dead = sorted(self.dead, key=lambda of: (of[0], of[1][0], of[1][4]["headers"]["x-first-death-queue"]))
        return counts, dict(self.received), dead

    def receive(self, key, auto_ack, method, properties, body):
        self.received[key] = [*self.received.get(key, []), describe(method, properties, body)]
        if not auto_ack:
            self.unsettled[key].append(method.delivery_tag)

    def probe(self, name):
        method = self.channel().queue_declare(name, passive=True).method
        return method.message_count, method.consumer_count

    def declare(self, queue, arguments):
        arguments = {key: self.name + value if value == "dead" else value for key, value in arguments.items()}
        self.channel().queue_declare(self.name + queue, durable=True, arguments=arguments)
        self.queues.add(queue)
        self.arguments[queue] = arguments

    def delete(self, queue):
        self.channel().queue_delete(self.name + queue)
        self.queues.discard(queue)
        for slot in range(2):
            self.close(queue, slot)

    def purge(self, queue):
        return self.channel().queue_purge(self.name + queue).method.message_count

    def bind(self, queue, exchange, key, arguments):
        self.channel().queue_bind(self.name + queue, self.name + exchange, key, arguments)

    def unbind(self, queue, exchange, key, arguments):
        self.channel().queue_unbind(self.name + queue, self.name + exchange, key, arguments)

    def chain(self, destination, source, key, arguments):
        self.channel().exchange_bind(self.name + destination, self.name + source, key, arguments)

    def publish(self, exchange, key, body, properties, on="main"):
        route = (self.name + exchange, key) if exchange else ("", self.name + key)
        self.channel(on).basic_publish(*route, body, pika.BasicProperties(**properties), mandatory=on == "main")

    def transact(self, exchange, key, body, properties, commits):
        self.publish(exchange, key, body, properties, "tx")
        self.channel("tx").tx_commit() if commits else self.channel("tx").tx_rollback()

    def get(self, queue, slot, auto_ack):
        method, properties, body = self.channel((queue, slot)).basic_get(self.name + queue, auto_ack)
        if method:
            self.receive((queue, slot), auto_ack, method, properties, body)
        return method and method.message_count

    def consume(self, queue, slot, prefetch, auto_ack):
        channel = self.channel((queue, slot))
        if channel.consumer_tags or queue not in self.queues:
            return
        arguments = {} if "x-single-active-consumer" in self.arguments[queue] else {"x-priority": slot}
        channel.basic_qos(prefetch_count=prefetch)
        channel.basic_consume(
            self.name + queue,
            lambda _, *message: self.receive((queue, slot), auto_ack, *message),
            auto_ack,
            arguments=arguments,
        )

    def may_requeue(self, queue):
        """RabbitMQ applies drop-head before it offers requeued messages to consumers."""
        has_consumer = any(self.channel((queue, slot)).consumer_tags for slot in range(2))
        return self.arguments[queue].get("x-overflow") != "drop-head" or not has_consumer

    def settle(self, queue, how, index, multiple):
        held = [((queue, slot), tag) for slot in range(2) for tag in self.unsettled.get((queue, slot), [])]
        if not held or (how == "requeue" and not self.may_requeue(queue)):
            return
        key, tag = held[index % len(held)]
        channel = self.channel(key)
        self.unsettled[key] = [of for of in self.unsettled[key] if of > tag or (of < tag and not multiple)]
        channel.basic_ack(tag, multiple) if how == "ack" else channel.basic_nack(tag, multiple, how == "requeue")

    def cancel(self, queue, slot):
        channel = self.channel((queue, slot))
        for tag in channel.consumer_tags:
            channel.basic_cancel(tag)

    def close(self, queue, slot):
        if queue in self.queues and not self.may_requeue(queue):
            return
        with suppress(ChannelClosedByBroker):
            self.channel((queue, slot)).close()
        self.unsettled[queue, slot] = []


def run(port, name, operations):
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, port)) as connection:
        client = Client(connection, name + ".")
        yield from rabbitmq.lockstep(name, port, operations, client.perform, client.observe)
