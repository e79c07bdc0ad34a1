"""Workloads. A round connects to one node, creates things with new names, uses them, deletes them and leaves.

Each round also uses something that lasts, where the traces of departed clients could collect.
"""

import asyncio
import json
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import HTTPConnection
from queue import Queue
from typing import Any

import nats as nats_py
import pika
import stomp as stomp_py
from brokers import HOST
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from paho.mqtt import client as paho

Ports = dict[str, int]
Workload = Callable[[Ports, str], None]

TIMEOUT = 60
BODY = b"x" * 100
LASTING = "lasting"


def request(port: int, method: str, path: str, body: object = None, media_type: str = "application/json") -> bytes:
    with closing(HTTPConnection(HOST, port, timeout=TIMEOUT)) as connection:
        connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": media_type})
        response = connection.getresponse()
        content = response.read()
    if response.status >= HTTPStatus.BAD_REQUEST:
        raise OSError(f"{method} {path}: {response.status} {content.decode()}")
    return content


def prepare(ports: Ports) -> None:
    stream = {"name": "events", "subjects": ["events.>"], "num_replicas": 3, "max_msgs": 20}
    topic = {"name": LASTING, "partitions": 1, "replicas": 3, "settings": {"retention.ms": "60000"}}
    request(ports["console"], "POST", "/api/v1/topics", topic)
    request(ports["http"], "PUT", f"/v1/amqp/queues/{LASTING}")
    response = json.loads(request(ports["http"], "PUT", "/v1/nats/$JS.API.STREAM.CREATE.events", stream))
    assert "error" not in response, response


def nats(ports: Ports, name: str) -> None:
    async def run() -> None:
        async with await nats_py.connect(f"nats://{HOST}:{ports['nats']}", name=name, allow_reconnect=False) as client:
            live = await client.subscribe(f"{name}.live", queue=name)
            await client.publish(f"{name}.live", BODY)
            await live.next_msg(TIMEOUT)
            streams = client.jetstream(timeout=TIMEOUT)
            await streams.add_stream(name=name, subjects=[f"{name}.stored"], num_replicas=3)
            for stream, subject in ((name, f"{name}.stored"), ("events", f"events.{name}")):
                await streams.publish(subject, BODY, headers={"Nats-Msg-Id": name})
                consumer = await streams.pull_subscribe(subject, name, stream)
                await (await consumer.fetch(1, TIMEOUT))[0].ack_sync(TIMEOUT)
            ephemeral = await streams.subscribe(f"events.{name}", stream="events", ordered_consumer=True)
            await ephemeral.next_msg(TIMEOUT)
            await streams.delete_consumer("events", name)
            await streams.delete_stream(name)

    asyncio.run(run())


@contextmanager
def mqtt_client(ports: Ports, name: str, clean: bool) -> Iterator[tuple[Any, Queue[Any]]]:
    """Yields the client, and a queue of its SUBACKs, UNSUBACKs and messages."""
    events: Queue[Any] = Queue()
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, name, clean_session=clean)
    client.on_connect = client.on_subscribe = client.on_unsubscribe = client.on_message = lambda *all: events.put(all)
    client.will_set(f"{name}/will", BODY, qos=1)
    client.connect(HOST, ports["mqtt"])
    client.loop_start()
    try:
        events.get(timeout=TIMEOUT)
        yield client, events
    finally:
        client.disconnect()
        client.loop_stop()


def mqtt(ports: Ports, name: str) -> None:
    with mqtt_client(ports, name, clean=False) as (client, events):
        client.subscribe([(f"{name}/#", 2), (f"$share/{name}/shared/{name}", 1)])
        events.get(timeout=TIMEOUT)
        for topic, qos in ((f"{name}/a", 2), (f"shared/{name}", 1)):
            client.publish(topic, BODY, qos)
            events.get(timeout=TIMEOUT)
    # A clean start discards the session.
    with mqtt_client(ports, name, clean=True) as (client, events):
        client.subscribe(f"{name}-clean/reply", 1)
        events.get(timeout=TIMEOUT)
        for payload in (BODY, b""):
            client.publish(f"{name}-clean/reply", payload, 1, retain=True).wait_for_publish(TIMEOUT)
            events.get(timeout=TIMEOUT)


def amqp(ports: Ports, name: str) -> None:
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, ports["amqp"], stack_timeout=TIMEOUT)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare(name, "topic", auto_delete=True)
        queues = {name: "durable", f"{name}-auto": "auto_delete", f"{name}-own": "exclusive"}
        for queue, flag in queues.items():
            channel.queue_declare(queue, **{flag: True})
            channel.queue_bind(queue, name, f"{name}.#")
        channel.queue_bind(LASTING, "amq.direct", name)
        for exchange in (name, "amq.direct"):
            channel.basic_publish(exchange, name, BODY, pika.BasicProperties(delivery_mode=2), mandatory=True)
        for queue in (*queues, LASTING):
            delivery, _, _ = next(channel.consume(queue, inactivity_timeout=TIMEOUT))
            channel.basic_ack(delivery.delivery_tag)
            channel.cancel()
        channel.queue_unbind(LASTING, "amq.direct", name)
        channel.queue_delete(name)


def stomp(ports: Ports, name: str) -> None:
    frames: Queue[Any] = Queue()
    listener = stomp_py.ConnectionListener()
    listener.on_receipt = listener.on_message = listener.on_error = frames.put
    client = stomp_py.Connection12([(HOST, ports["stomp"])])
    client.set_listener("", listener)
    client.connect(wait=True)
    subscriptions = {
        f"/queue/{name}": {"auto-delete": "true"},
        f"/topic/{name}.live": {},
        f"/topic/{name}.kept": {"durable": "true"},
    }
    try:
        for destination, headers in subscriptions.items():
            client.subscribe(destination, id=name, headers=headers, receipt="subscribed")
            assert (frame := frames.get(timeout=TIMEOUT)).cmd == "RECEIPT", frame
            client.send(destination, BODY)
            assert (frame := frames.get(timeout=TIMEOUT)).cmd == "MESSAGE", frame
            client.unsubscribe(name, headers=headers | {"destination": destination}, receipt="unsubscribed")
            assert (frame := frames.get(timeout=TIMEOUT)).cmd == "RECEIPT", frame
    finally:
        client.disconnect()


def kafka(ports: Ports, name: str) -> None:
    config = {"bootstrap.servers": f"{HOST}:{ports['kafka']}", "client.id": name, "log_level": 0}
    admin = AdminClient(config)
    admin.create_topics([NewTopic(name, 2, 3)])[name].result(TIMEOUT)
    # A transactional ID is kept for a week, so all rounds use the same one.
    producer = Producer(config | {"transactional.id": LASTING})
    producer.init_transactions(TIMEOUT)
    producer.begin_transaction()
    for topic in (name, LASTING):
        producer.produce(topic, BODY)
    producer.commit_transaction(TIMEOUT)
    reader = {"auto.offset.reset": "earliest", "enable.auto.commit": False}
    for group, protocol, topic in ((name, "consumer", LASTING), (LASTING, "classic", name)):
        with closing(Consumer(config | reader | {"group.id": group, "group.protocol": protocol})) as consumer:
            consumer.subscribe([topic])
            record = consumer.poll(TIMEOUT)
            assert record is not None and record.value() == BODY, record and record.error()
            consumer.commit(record, asynchronous=False)
    admin.delete_consumer_groups([name])[name].result(TIMEOUT)
    admin.delete_topics([name])[name].result(TIMEOUT)


def http(ports: Ports, name: str) -> None:
    def gateway(method: str, path: str, body: object = None) -> bytes:
        return request(ports["http"], method, f"/v1/{path}", body)

    def proxy(method: str, path: str, body: object = None) -> bytes:
        return request(ports["rest"], method, path, body, "application/vnd.kafka.json.v2+json")

    session = {"clean": False, "expiry": "1m", "subscriptions": {f"{name}/#": 1}}
    for path, body, target in (
        (f"amqp/queues/{name}", None, f"amqp/queues/{name}"),
        (f"mqtt/sessions/{name}", session, f"mqtt/topics/{name}/a"),
    ):
        gateway("PUT", path, body)
        gateway("POST", target, name)
        [message] = json.loads(gateway("GET", f"{path}?wait={TIMEOUT // 2}"))["messages"]
        gateway("POST", f"acks/{message['handle']}")
        gateway("DELETE", path)
    gateway("GET", f"nats/{name}?wait=0&keep=5s")
    request(ports["console"], "POST", "/api/v1/topics", {"name": name, "partitions": 1, "replicas": 3})
    proxy("POST", f"/topics/{name}", {"records": [{"value": name}]})
    instance = f"/consumers/{name}/instances/{name}"
    proxy("POST", f"/consumers/{name}", {"name": name, "format": "json", "auto.offset.reset": "earliest"})
    proxy("POST", f"{instance}/subscription", {"topics": [name]})
    proxy("GET", f"{instance}/records")
    proxy("DELETE", instance)
    # The group is not deleted: it goes with its last offset.
    request(ports["console"], "DELETE", f"/api/v1/topic?name={name}")
    request(ports["console"], "GET", "/api/v1/overview")


WORKLOADS: list[Workload] = [nats, mqtt, amqp, stomp, kafka, http]
