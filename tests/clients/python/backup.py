"""Backs up a broker under load, restores it into another one, and compares; see ../README.md.

    backup.py MAINSTEM ARCHIVE SOURCE_PORTS TARGET_PORTS

A relay writes each number through all protocols in turn, and waits for each acknowledgement. In a backup of one
instant, no destination is therefore ahead of an earlier one, and the last is at most one number behind the first.
"""

import contextlib
import json
import queue
import socket
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import paho.mqtt.client as paho
import pika
import stomp
from checks import expect, expect_equal
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

HOST, TIMEOUT_S = "127.0.0.1", 60
BINARY, ARCHIVE = sys.argv[1:3]
SOURCE, TARGET = map(json.loads, sys.argv[3:5])
RELAYS = ["a", "b"]
END = b"end"


def retry(attempt):
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(Exception):
            return attempt()
        time.sleep(0.1)
    return attempt()


def nats(ports, subject, payload=b"", message_id=None):
    """One request; returns the reply subject and payload of its response."""
    inbox, head = f"_INBOX.{uuid.uuid4().hex}", f"NATS/1.0\r\nNats-Msg-Id: {message_id or uuid.uuid4()}\r\n\r\n"
    with socket.create_connection((HOST, ports["nats"]), 15) as connection, connection.makefile("rb") as reader:
        start = f'CONNECT {{"verbose":false,"headers":true}}\r\nSUB {inbox} 1\r\n'
        publish = f"HPUB {subject} {inbox} {len(head)} {len(head) + len(payload)}\r\n{head}"
        connection.sendall((start + publish).encode() + payload + b"\r\n")
        words = next(line for line in reader if line.startswith((b"MSG", b"HMSG"))).decode().split()
        return words[3], reader.read(int(words[-1]))[int(words[-2]) if words[0] == "HMSG" else 0 :]


def request(ports, subject, payload=b"", message_id=None):
    def attempt():
        response = json.loads(nats(ports, subject, payload, message_id)[1])
        expect("error" not in response, f"{subject}: {response}")
        return response

    return retry(attempt)


def api(ports, route, **body):
    return request(ports, f"$JS.API.{route}", json.dumps(body).encode() if body else b"")


def mqtt(ports, client_id, subscription=None):
    client, events = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, clean_session=False), queue.Queue()
    client.on_subscribe = lambda *_: events.put(None)
    client.on_message = lambda _client, _data, message: events.put(message.payload)
    client.on_connect = lambda *_: client.subscribe(subscription, 1) if subscription else events.put(None)
    client.connect(HOST, ports["mqtt"])
    client.loop_start()
    events.get(timeout=TIMEOUT_S)
    return client, lambda: events.get(timeout=TIMEOUT_S)


def count(values, what):
    """How many values precede END. They must be 0, 1, 2 and so on."""
    numbers = [int(value) for value in iter(values, END)]
    expect_equal(numbers, list(range(len(numbers))), what)
    return len(numbers)


class Relay:
    def __init__(self, ports, name):
        self.ports, self.name, self.done = ports, name, 0
        self.kafka = {"bootstrap.servers": f"{HOST}:{ports['kafka']}", "log_level": 2, "retry.backoff.ms": 10}
        self.mqtt, _ = mqtt(ports, f"writer-{name}")
        self.amqp = pika.BlockingConnection(pika.ConnectionParameters(HOST, ports["amqp"], heartbeat=0)).channel()
        self.amqp.confirm_delivery()
        self.stomp, self.receipts = stomp.Connection12([(HOST, ports["stomp"])]), queue.Queue()
        listener = stomp.ConnectionListener()
        listener.on_receipt = self.receipts.put
        self.stomp.set_listener("", listener)
        self.stomp.connect(wait=True)
        self.group = Consumer(self.kafka | {"group.id": name, "enable.auto.commit": False, "fetch.wait.max.ms": 10})
        # On the target, this ends the transaction that was open during the backup.
        self.producer = Producer(self.kafka | {"transactional.id": name, "linger.ms": 0})
        self.producer.init_transactions(TIMEOUT_S)

    def declare(self):
        name, common = self.name, {"num_replicas": self.ports["nodes"], "duplicate_window": 3600 * 10**9}
        for stream, config in {
            name: {"subjects": [f"js.{name}"]},
            f"{name}-sourced": {"sources": [{"name": name}]},
            f"{name}-forwarded": {"subjects": [f"forwarded.{name}"], "storage": "memory"},
        }.items():
            api(self.ports, f"STREAM.CREATE.{stream}", name=stream, **common, **config)
        consumer = {"durable_name": "c", "ack_policy": "all", "ack_wait": 10**9}
        api(self.ports, f"CONSUMER.CREATE.{name}.c", stream_name=name, config=consumer)
        reader, _ = mqtt(self.ports, f"reader-{name}", f"mqtt/{name}")
        reader.disconnect()
        reader.loop_stop()
        self.amqp.exchange_declare(name, durable=True)
        self.amqp.queue_declare(f"amqp-{name}", durable=True)
        self.amqp.queue_bind(f"amqp-{name}", name, "key")
        admin = AdminClient(self.kafka)
        topics = [NewTopic(f"{name}1", 1, config={"mainstem.to": f"forwarded.{name}"}), NewTopic(f"{name}2", 1)]
        for created in admin.create_topics(topics).values():
            created.result(TIMEOUT_S)

    def write(self, value):
        name = self.name
        request(self.ports, f"js.{name}", value, value.decode())
        self.mqtt.publish(f"mqtt/{name}", value, 1, retain=True).wait_for_publish(TIMEOUT_S)
        self.amqp.basic_publish(name, "key", value)
        self.stomp.send(f"/queue/stomp-{name}", value, receipt="r")
        self.receipts.get(timeout=TIMEOUT_S)
        self.producer.begin_transaction()
        self.producer.produce(f"{name}1", value)
        self.producer.produce(f"{name}2", value)
        # Each transaction takes two offsets.
        offsets = [TopicPartition(f"{name}2", 0, 2 * self.done + 1)]
        self.producer.send_offsets_to_transaction(offsets, self.group.consumer_group_metadata(), TIMEOUT_S)
        self.producer.commit_transaction(TIMEOUT_S)

    def consume(self):
        reply, value = nats(self.ports, f"$JS.API.CONSUMER.MSG.NEXT.{self.name}.c")
        nats(self.ports, reply)
        expect_equal(int(value), self.done, "delivery")

    def run(self, stop):
        while not stop.is_set():
            self.write(str(self.done).encode())
            retry(self.consume)
            self.done += 1

    def in_stream(self, stream):
        reader = {"durable_name": "reader", "ack_policy": "none"}
        api(self.ports, f"CONSUMER.CREATE.{stream}.reader", stream_name=stream, config=reader)
        return count(lambda: nats(self.ports, f"$JS.API.CONSUMER.MSG.NEXT.{stream}.reader")[1], stream)

    def in_queue(self, name):
        deliveries = self.amqp.connection.channel().consume(name, auto_ack=True, inactivity_timeout=TIMEOUT_S)
        return count(lambda: next(deliveries)[2], name)

    def in_topic(self, name):
        self.group.assign([TopicPartition(name, 0, 0)])
        return count(lambda: self.group.poll(TIMEOUT_S).value(), name)

    def compare(self, at_least):
        name = self.name
        retained = int(mqtt(self.ports, f"late-{name}", f"mqtt/{name}")[1]()) + 1
        committed = (self.group.committed([TopicPartition(f"{name}2", 0)], TIMEOUT_S)[0].offset + 1) // 2
        consumer = api(self.ports, f"CONSUMER.INFO.{name}.c")
        expect(request(self.ports, f"js.{name}", b"0", "0").get("duplicate"), "message IDs were lost")
        expect_equal(*(api(ports, f"STREAM.MSG.GET.{name}", seq=2) for ports in (TARGET, SOURCE)), "message 2")
        self.write(END)
        stream, topic = self.in_stream(name), self.in_topic(f"{name}1")
        session = count(mqtt(self.ports, f"reader-{name}")[1], "session")
        counts = [stream, max(session, retained), min(session, retained)]
        counts += [self.in_queue(f"amqp-{name}"), self.in_queue(f"stomp-{name}"), topic]
        counts += [consumer["delivered"]["stream_seq"], consumer["ack_floor"]["stream_seq"]]
        print(name, at_least, counts)
        expect(counts == sorted(counts, reverse=True) and counts[-1] >= max(at_least, stream - 1), f"{counts}")
        expect_equal([self.in_topic(f"{name}2"), committed], [topic, topic], "transactions")
        expect_equal(self.in_stream(f"{name}-forwarded"), topic, "forwarded records")
        expect_equal(self.in_stream(f"{name}-sourced"), stream, "sourced messages")


def mainstem(verb, ports):
    command = [BINARY, verb, ARCHIVE, "--json", "--timeout=60s", f"--server={HOST}:{ports['nats']}"]
    return json.loads(subprocess.check_output(command))


def registry(ports):
    return SchemaRegistryClient({"url": f"http://{HOST}:{ports['registry']}"})


def main():
    api(SOURCE, "STREAM.CREATE.empty", name="empty", num_replicas=SOURCE["nodes"], first_seq=50)
    schema_id = retry(lambda: registry(SOURCE).register_schema("orders", Schema('"string"', "AVRO")))
    relays, stop = [Relay(SOURCE, name) for name in RELAYS], threading.Event()
    for relay in relays:
        relay.declare()
    with ThreadPoolExecutor() as pool:
        running = [pool.submit(relay.run, stop) for relay in relays]
        try:
            retry(lambda: expect(all(relay.done >= 5 for relay in relays), "the relays are stalled"))
            acknowledged = [relay.done for relay in relays]
            saved = mainstem("backup", SOURCE)
        finally:
            stop.set()
            for relay in running:
                relay.result()
    expect_equal(mainstem("restore", TARGET)["checksum"], saved["checksum"], "checksum")
    expect_equal(*(api(ports, "STREAM.NAMES")["streams"] for ports in (TARGET, SOURCE)), "streams")
    expect_equal(*(api(ports, "STREAM.INFO.empty")["state"] for ports in (TARGET, SOURCE)), "empty stream")
    expect_equal(api(TARGET, "STREAM.INFO.$MQTT_sess")["config"]["num_replicas"], TARGET["nodes"], "replicas")
    expect_equal(registry(TARGET).get_latest_version("orders").schema_id, schema_id, "schema")
    for name, at_least in zip(RELAYS, acknowledged, strict=True):
        Relay(TARGET, name).compare(at_least)


main()
