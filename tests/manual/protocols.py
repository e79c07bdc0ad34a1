"""An acknowledged write and a read, with a stock client of each protocol, against each node of a cluster.

python3 protocols.py USER PASSWORD HOST...
"""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from queue import Queue

import nats
import pika
import stomp
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from paho.mqtt import client as mqtt

TIMEOUT = 60
BODY = b"hello"


@dataclass(frozen=True)
class Node:
    host: str
    # Added to each protocol's standard port.
    offset: int = 0
    user: str | None = None
    password: str | None = None
    replicas: int = 3


def check(nodes: list[Node]) -> None:
    clients = {"nats": _nats, "mqtt": _mqtt, "amqp": _amqp, "stomp": _stomp, "kafka": _kafka}

    def check_node(index: int, node: Node) -> None:
        for protocol, client in clients.items():
            try:
                client(node, f"{protocol}{index}")
            except Exception as error:
                raise AssertionError(f"{protocol} failed on node {index} ({node.host})") from error
        brokers = AdminClient(_kafka_config(node)).list_topics(timeout=TIMEOUT).brokers.values()
        advertised = {(broker.host, broker.port) for broker in brokers}
        assert advertised == {(each.host, 9092 + each.offset) for each in nodes}, f"Kafka advertises {advertised}"

    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(check_node, range(len(nodes)), nodes))


def _nats(node: Node, name: str) -> None:
    async def run() -> None:
        url = f"nats://{node.host}:{4222 + node.offset}"
        async with await nats.connect(url, user=node.user, password=node.password, allow_reconnect=False) as client:
            streams = client.jetstream(timeout=TIMEOUT)
            await streams.add_stream(name=name, num_replicas=node.replicas)
            ack = await streams.publish(name, BODY)
            assert (await streams.get_msg(name, ack.seq)).data == BODY

    asyncio.run(asyncio.wait_for(run(), TIMEOUT))


def _mqtt(node: Node, name: str) -> None:
    codes, messages = Queue(), Queue()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5)
    client.username_pw_set(node.user, node.password)
    client.on_connect = client.on_subscribe = client.on_publish = lambda _c, _u, _id, code, _p: codes.put(code)
    client.on_message = lambda _c, _u, message: messages.put(message.payload)
    client.connect(node.host, 1883 + node.offset)
    client.loop_start()
    assert (code := codes.get(timeout=TIMEOUT)) == 0, code
    client.subscribe(name, qos=1)
    assert (code := codes.get(timeout=TIMEOUT)) == [1], code
    client.publish(name, BODY, qos=1)
    assert not (code := codes.get(timeout=TIMEOUT)).is_failure, code
    assert messages.get(timeout=TIMEOUT) == BODY
    client.disconnect()
    client.loop_stop()


def _amqp(node: Node, name: str) -> None:
    parameters = pika.ConnectionParameters(node.host, 5672 + node.offset)
    if node.user:
        parameters.credentials = pika.PlainCredentials(node.user, node.password)
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(name, durable=True)
        channel.basic_publish("", name, BODY, pika.BasicProperties(delivery_mode=2), mandatory=True)
        delivery, _, body = next(channel.consume(name, inactivity_timeout=TIMEOUT))
        assert body == BODY
        channel.basic_ack(delivery.delivery_tag)


def _stomp(node: Node, name: str) -> None:
    frames = Queue()
    listener = stomp.ConnectionListener()
    listener.on_receipt = listener.on_message = listener.on_error = frames.put
    client = stomp.Connection12([(node.host, 61613 + node.offset)])
    client.set_listener("", listener)
    client.connect(node.user, node.password, wait=True)
    client.send(f"/queue/{name}", BODY, receipt="sent", persistent="true")
    assert (frame := frames.get(timeout=TIMEOUT)).cmd == "RECEIPT", frame
    client.subscribe(f"/queue/{name}", id="0")
    assert (frame := frames.get(timeout=TIMEOUT)).body == BODY.decode(), frame
    client.disconnect()


def _kafka_config(node: Node) -> dict:
    config = {"bootstrap.servers": f"{node.host}:{9092 + node.offset}"}
    if node.user:
        config |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
        config |= {"sasl.username": node.user, "sasl.password": node.password}
    return config


def _kafka(node: Node, name: str) -> None:
    # Several partitions, so that the client follows advertised addresses to leaders on other nodes.
    partitions = range(3)
    config = _kafka_config(node)
    admin = AdminClient(config)
    admin.create_topics([NewTopic(name, len(partitions), node.replicas)])[name].result(TIMEOUT)
    errors = []
    producer = Producer(config | {"acks": "all"})
    for partition in partitions:
        producer.produce(name, BODY, partition=partition, on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT)
    assert errors == [None] * len(partitions), errors
    consumer = Consumer(config | {"group.id": name})
    consumer.assign([TopicPartition(name, partition, 0) for partition in partitions])
    records = {record.partition(): record.value() for record in consumer.consume(len(partitions), TIMEOUT)}
    consumer.close()
    assert records == dict.fromkeys(partitions, BODY), records


if __name__ == "__main__":
    check([Node(host, user=sys.argv[1], password=sys.argv[2]) for host in sys.argv[3:]])
