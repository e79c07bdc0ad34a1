"""Checks a broker with RabbitMQ's AMQP 1.0 client: `amqp10_rabbitmq.py URL PART`. See ../README.md."""

import random
import sys
import time
import uuid
from collections import deque
from contextlib import contextmanager
from types import SimpleNamespace

import rabbitmq_amqp_python_client as rabbit
from checks import expect, expect_equal, report
from rabbitmq_amqp_python_client.qpid.proton import int32, symbol, timestamp, ulong
from rabbitmq_amqp_python_client.qpid.proton.utils import LinkDetached, SendException

URL, PART = sys.argv[1:]
TIMEOUT_S = 30


@contextmanager
def connect():
    connection = rabbit.Connection(URL, recovery_configuration=rabbit.RecoveryConfiguration(active_recovery=False))
    connection.dial()
    try:
        yield connection
    except rabbit.ValidationCodeException as error:  # not an Exception, so the report would miss it
        raise AssertionError(error) from error
    finally:
        connection.close()


class Inbox(rabbit.AMQPMessagingHandler):
    """A consumer whose deliveries are taken one at a time."""

    def __init__(self, connection, address, options=None):
        super().__init__()
        self.connection, self.deliveries = connection, deque()
        self.consumer = connection.consumer(address, self, options)

    def on_amqp_message(self, event):
        self.deliveries.append(SimpleNamespace(message=event.message, delivery=event.delivery))

    def take(self):
        # The public `Consumer.run` has no timeout.
        self.connection._conn.wait(lambda: self.deliveries, timeout=TIMEOUT_S)
        return self.deliveries.popleft()

    def receive(self, body):
        got = self.take()
        expect_equal(bytes(got.message.body), body, "body")
        return got

    def accept(self, body):
        got = self.receive(body)
        self.delivery_context.accept(got)
        return got.message


def unique_name():
    return f"rabbit-py.{uuid.uuid4()}"


def declare(connection, kind=rabbit.QuorumQueueSpecification):
    return "/queues/" + connection.management().declare_queue(kind(unique_name())).name


def send(publisher, body, **fields):
    try:
        return publisher.publish(rabbit.Message(body, **fields)).remote_state
    except SendException as error:
        return error.state
    except rabbit.AmqpMessageRejectedException:
        return rabbit.Delivery.REJECTED


def deliver(publisher, body, **fields):
    expect_equal(send(publisher, body, **fields), rabbit.Delivery.ACCEPTED, "outcome")


def expect_refusal(text, call, argument):
    try:
        call(argument)
    except (LinkDetached, rabbit.ValidationCodeException) as error:
        expect(text in str(error), f"{error}, not {text}")
    else:
        raise AssertionError(f"{call.__name__} was not refused with {text}")


def queues():
    values = ["é", True, None, -1, 1.5, int32(2), ulong(2**63), symbol("s"), timestamp(3), uuid.uuid4()]
    properties = {f"p{number}": value for number, value in enumerate(values)}
    with connect() as connection:
        queue = declare(connection)
        fields = {
            "id": uuid.uuid4(),
            "user_id": URL.split("//")[1].split(":")[0].encode(),
            "address": queue,
            "subject": "subject",
            "reply_to": "/queues/replies",
            "correlation_id": b"\x00\xff",
            "content_type": "text/plain",
            "content_encoding": "identity",
            "expiry_time": 4_000_000_000.5,
            "creation_time": 1_700_000_000.25,
            "group_id": "group",
            "group_sequence": 7,
            "reply_to_group_id": "reply group",
        }
        publisher = connection.publisher()
        deliver(publisher, b"0", application_properties=properties, **fields)
        for number in range(1, 300):
            deliver(publisher, b"%d" % number, address=queue)
        inbox = Inbox(connection, queue)
        first, *_ = [inbox.accept(b"%d" % number) for number in range(300)]
        for name, value in fields.items():
            expect_equal(getattr(first, name), value, name)
        # The representations include the types.
        expect_equal(repr(first.application_properties), repr(properties), "application properties")


def outcomes():
    with connect() as connection:
        queue = declare(connection)
        publisher, inbox = connection.publisher(queue), Inbox(connection, queue)
        deliver(publisher, b"returned")
        inbox.delivery_context.requeue(inbox.receive(b"returned"))
        got = inbox.receive(b"returned")
        expect_equal((got.message.delivery_count, got.message.first_acquirer), (0, False), "released")
        # This client cannot set delivery-failed on a message that it requeues.
        inbox.delivery_context.requeue_with_annotations(got, {symbol("x-opt-reason"): "busy"})
        got = inbox.receive(b"returned")
        expect_equal((got.message.delivery_count, got.message.annotations.get("x-opt-reason")), (0, "busy"), "modified")
        inbox.delivery_context.discard(got)
        deliver(publisher, b"unsettled")
        inbox.receive(b"unsettled")
        inbox.consumer.close()
        inbox = Inbox(connection, queue)
        inbox.accept(b"unsettled")
        deliver(publisher, b"marker")
        inbox.accept(b"marker")


def large_message():
    body = random.randbytes(600_000)
    with connect() as connection:
        queue = declare(connection)
        deliver(connection.publisher(queue), body)
        Inbox(connection, queue).accept(body)


def refusals():
    with connect() as connection:
        for attach in connection.publisher, connection.consumer:
            expect_refusal("amqp:not-found", attach, f"/queues/{unique_name()}")
        publisher = connection.publisher(f"/exchanges/amq.direct/{unique_name()}")
        expect_equal(send(publisher, b"unroutable"), rabbit.Delivery.RELEASED, "outcome")


def replies():
    with connect() as client, connect() as server:
        queue = declare(server)
        answers = Inbox(client, None, rabbit.ConsumerOptions(rabbit.ConsumerSettleStrategy.DirectReplyTo))
        deliver(client.publisher(queue), b"ping", id="1", reply_to=answers.consumer.address)
        request = Inbox(server, queue).accept(b"ping")
        expect(request.reply_to.startswith("/queues/amq.rabbitmq.reply-to."), request.reply_to)
        deliver(server.publisher(), b"pong", address=request.reply_to, correlation_id=request.id)
        expect_equal(answers.receive(b"pong").message.correlation_id, "1", "correlation-id")


def management():
    classic, quorum, exclusive, exchange = (unique_name() for _ in range(4))
    with connect() as connection:
        manager = connection.management()
        for kind, specification in [
            ("classic", rabbit.ClassicQueueSpecification(classic)),
            ("quorum", rabbit.QuorumQueueSpecification(quorum, dead_letter_exchange=exchange)),
            ("classic", rabbit.ClassicQueueSpecification(exclusive, is_exclusive=True)),
        ]:
            manager.declare_queue(specification)
            manager.declare_queue(specification)
            info = manager.queue_info(specification.name)
            expect_equal((info.queue_type.value, info.is_exclusive), (kind, info.name == exclusive), "queue")
        expect_refusal(
            "PreconditionFailed", manager.declare_queue, rabbit.ClassicQueueSpecification(classic, max_len=1)
        )

        # This client has no binding arguments.
        manager.declare_exchange(rabbit.ExchangeSpecification(exchange, exchange_type=rabbit.ExchangeType.topic))
        binding = manager.bind(rabbit.ExchangeToQueueBindingSpecification(exchange, classic, "#"))
        publisher = connection.publisher(f"/exchanges/{exchange}/key")
        for _ in range(3):
            deliver(publisher, b"purged")
        info = manager.queue_info(classic)
        expect_equal((info.message_count, info.consumer_count), (3, 0), "counts")
        expect_equal(manager.purge_queue(classic), 3, "purged")

        deliver(connection.publisher(f"/queues/{quorum}"), b"dead")
        work, dead = Inbox(connection, f"/queues/{quorum}"), Inbox(connection, f"/queues/{classic}")
        work.delivery_context.discard(work.receive(b"dead"))
        (death,) = dead.accept(b"dead").annotations["x-opt-deaths"]
        expect_equal((death["queue"], death["reason"], death["count"]), (quorum, "rejected", 1), "death")
        info = manager.queue_info(classic)
        expect_equal((info.message_count, info.consumer_count), (0, 1), "counts")

        manager.unbind(binding)
        expect_equal(send(publisher, b"unbound"), rabbit.Delivery.RELEASED, "outcome")
        for link in publisher, work.consumer, dead.consumer:
            link.close()
        manager.delete_exchange(exchange)
        expect_refusal("amqp:not-found", connection.publisher, f"/exchanges/{exchange}")
        manager.delete_queue(classic)
        expect_refusal("404", manager.queue_info, classic)


def streams():
    with connect() as connection:
        stream = declare(connection, rabbit.StreamSpecification)
        publisher = connection.publisher(stream)

        def append(number):
            fields = {"subject": f"s{number % 3}", "application_properties": {"n": number, "low": number < 2}}
            annotations = {symbol("x-stream-filter-value"): "odd" if number % 2 else "even"}
            deliver(publisher, b"%d" % number, annotations=annotations, **fields)

        def attach(offset=rabbit.OffsetSpecification.first, **filters):
            options = rabbit.StreamConsumerOptions(offset, rabbit.StreamFilterOptions(**filters))
            return Inbox(connection, stream, options)

        def read(inbox, *numbers):
            for number in numbers:
                expect_equal(inbox.accept(b"%d" % number).annotations["x-stream-offset"], number, "offset")
            inbox.consumer.close()

        for number in range(6):
            append(number)
        read(attach(), 0, 1, 2, 3, 4, 5)
        read(attach(4), 4, 5)
        read(attach(values=["odd"]), 1, 3, 5)
        read(attach(message_properties=rabbit.MessageProperties(subject="s2")), 2, 5)
        read(attach(application_properties={"low": False}), 2, 3, 4, 5)
        read(attach(sql="n > 0 AND properties.subject <> 's2'"), 1, 3, 4)
        inbox = attach(rabbit.OffsetSpecification.next)
        append(6)
        read(inbox, 6)


def failover():
    missing = set(range(400))
    with connect() as connection:
        publisher, inbox = connection.publisher("/queues/failover"), Inbox(connection, "/queues/failover")

        def consume():
            got = inbox.take()
            missing.discard(int(got.message.id))
            inbox.delivery_context.accept(got)

        for number in range(400):
            if number == 200:
                print("half", flush=True)
                sys.stdin.readline()
            deadline = time.monotonic() + TIMEOUT_S
            while send(publisher, b"work", id=str(number)) != rabbit.Delivery.ACCEPTED:
                expect(time.monotonic() < deadline, f"{number} is never accepted")
            while inbox.deliveries:
                consume()
        while missing:
            consume()


PARTS = {"all": [queues, outcomes, large_message, refusals, replies, management, streams], "failover": [failover]}
report("rabbitmq-amqp-python-client", PARTS[PART])
