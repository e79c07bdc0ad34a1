"""Checks a broker with Qpid Proton: `amqp10_proton.py URL PART`. See ../README.md."""

import random
import sys
import time
import uuid
from contextlib import closing

from checks import expect, expect_equal, report
from proton import Delivery, Message, int32, symbol, timestamp, ulong
from proton.utils import BlockingConnection, LinkDetached

URL, PART = sys.argv[1:]
TIMEOUT_S = 30


def connect():
    return closing(BlockingConnection(URL, timeout=TIMEOUT_S))


def unique_name():
    return f"proton.{uuid.uuid4()}"


def open_links(connection, address):
    return connection.create_sender(address), connection.create_receiver(address, credit=50)


def send(sender, body, **fields):
    return sender.send(Message(body, durable=True, **fields), error_states=[]).remote_state


def deliver(sender, body, **fields):
    expect_equal(send(sender, body, **fields), Delivery.ACCEPTED, "outcome")


def receive(receiver, body):
    message = receiver.receive()
    expect_equal(message.body, body, "body")
    return message


def queues():
    queue = unique_name()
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
    values = ["é", True, None, -1, 1.5, int32(2), ulong(2**63), symbol("s"), timestamp(3), uuid.uuid4()]
    properties = {f"p{number}": value for number, value in enumerate(values)}
    with connect() as connection:
        sender, receiver = open_links(connection, queue)
        deliver(sender, "0", properties=properties, **fields)
        for number in range(1, 300):
            deliver(sender, str(number))
        first = receive(receiver, "0")
        receiver.accept()
        for name, value in fields.items():
            expect_equal(getattr(first, name), value, name)
        # The representations include the types.
        expect_equal(repr(first.properties), repr(properties), "application properties")
        for number in range(1, 300):
            receive(receiver, str(number))
            receiver.accept()


def outcomes():
    queue = unique_name()
    with connect() as connection:
        sender, receiver = open_links(connection, queue)
        deliver(sender, "returned")
        expect(receive(receiver, "returned").first_acquirer, "a new message is not marked as first acquired")
        receiver.release(delivered=False)
        message = receive(receiver, "returned")
        expect_equal((message.delivery_count, message.first_acquirer), (0, False), "released")
        state = receiver.fetcher.unsettled[0].local
        state.failed, state.annotations = True, {symbol("x-opt-reason"): "busy"}
        receiver.settle(Delivery.MODIFIED)
        message = receive(receiver, "returned")
        expect_equal((message.delivery_count, message.annotations.get("x-opt-reason")), (1, "busy"), "modified")
        receiver.reject()
        deliver(sender, "unsettled")
        receive(receiver, "unsettled")
        receiver.close()
        receiver = connection.create_receiver(queue, name="second", credit=50)
        receive(receiver, "unsettled")
        deliver(sender, "marker")
        receive(receiver, "marker")


def large_message():
    body = random.randbytes(600_000)
    with connect() as connection:
        sender, receiver = open_links(connection, unique_name())
        deliver(sender, body, inferred=True)
        receive(receiver, body)
        receiver.accept()


def refusals():
    with connect() as connection:
        for attach in connection.create_sender, connection.create_receiver:
            try:
                attach(f"/queues/{unique_name()}")
            except LinkDetached as error:
                expect_equal(error.condition, "amqp:not-found", attach.__name__)
            else:
                raise AssertionError(f"{attach.__name__} was not refused")
        sender = connection.create_sender(f"/exchanges/amq.direct/{unique_name()}")
        expect_equal(send(sender, "unroutable"), Delivery.RELEASED, "outcome")


def replies():
    queue = unique_name()
    with connect() as client, connect() as server:
        requests = server.create_receiver(queue)
        answers = client.create_receiver(None, dynamic=True)
        deliver(client.create_sender(queue), "ping", id="1", reply_to=answers.remote_source.address)
        request = receive(requests, "ping")
        requests.accept()
        deliver(server.create_sender(request.reply_to), "pong", correlation_id=request.id)
        expect_equal(receive(answers, "pong").correlation_id, "1", "correlation-id")


def failover():
    missing = set(range(400))
    with connect() as connection:
        sender, receiver = open_links(connection, "/queues/failover")

        def consume():
            missing.discard(int(receiver.receive().id))
            receiver.accept()

        for number in range(400):
            if number == 200:
                print("half", flush=True)
                sys.stdin.readline()
            deadline = time.monotonic() + TIMEOUT_S
            while send(sender, "work", id=str(number)) != Delivery.ACCEPTED:
                expect(time.monotonic() < deadline, f"{number} is never accepted")
            while receiver.fetcher.has_message:
                consume()
        while missing:
            consume()


PARTS = {"all": [queues, outcomes, large_message, refusals, replies], "failover": [failover]}
report("Qpid Proton", PARTS[PART])
