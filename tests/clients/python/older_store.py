"""Writes and checks the MQTT, AMQP and Kafka data, schemas, mirrors and users of an archived store; see ../README.md.

    older_store.py PART FORMAT PORTS...

FORMAT is the old release's format version, and each PORTS has one node's ports as JSON. The old release writes the
parts `applied` and `tail`. The upgraded broker writes `new`, and then everything is checked.

Each part creates resources named after it. It then sends its name to those and to the resources of the earlier parts.
"""

import base64
import contextlib
import gzip
import http.client
import json
import queue
import socket
import sys
from collections.abc import Callable, Iterator
from typing import Any

import kafka_share_wire as share
import paho.mqtt.client as paho
import pika
from checks import expect, expect_equal
from confluent_kafka import Consumer, Producer, TopicPartition
from kafka_wire import GZIP, Connection, batch, until, varint

HOST, TIMEOUT_S = "127.0.0.1", 30
PARTS = ["applied", "tail", "new"]
PART, FORMAT = sys.argv[1], int(sys.argv[2])
NODES = [json.loads(ports) for ports in sys.argv[3:]]
PORTS = NODES[0]
# A cluster with a node down cannot place three new replicas.
REPLICAS = 3 if len(NODES) == 3 else 1
PARTS_SO_FAR = PARTS[: PARTS.index(PART) + 1]
KAFKA = {"bootstrap.servers": f"{HOST}:{PORTS['kafka']}", "log_level": 2, "retry.backoff.ms": 10}
# Record timestamps must not depend on the real time, because the broker's clock is set to a fixed date.
TIMESTAMP_MS = 1
PRODUCER_ID = 7
MIB = 1 << 20
# The types, texts and query strings of schemas that format 5 accepted, and later releases refuse or treat otherwise.
LENIENT_SCHEMAS = [
    ("JSON", '{"type":"string","format":"date"}', ""),
    ("JSON", '{"type":"string","pattern":"^(ab"}', ""),
    ("JSON", '{"maximum":25000000000000000001}', ""),
    ("JSON", '{"minimum":25000000000000000001}', "?normalize=true"),
    ("AVRO", '{"type":"record","name":"R","fields":[{"name":"a","type":"int","default":null}]}', ""),
]


def sent_to(name: str) -> list[str]:
    return PARTS[PARTS.index(name) :]


@contextlib.contextmanager
def mqtt(client_id: str, subscription: str = "", ack: bool = True) -> Iterator[tuple[paho.Client, Callable[[], str]]]:
    """Yields a client, with a persistent session if it has an ID, and a function that returns its next payload."""
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, clean_session=not client_id, manual_ack=not ack)
    ready, payloads = queue.Queue[None](), queue.Queue[str]()
    client.on_connect = lambda *_: client.subscribe(subscription, 2) if subscription else ready.put(None)
    client.on_subscribe = lambda *_: ready.put(None)
    client.on_message = lambda _client, _data, message: payloads.put(message.payload.decode())
    client.connect(HOST, PORTS["mqtt"])
    client.loop_start()
    ready.get(timeout=TIMEOUT_S)
    yield client, lambda: payloads.get(timeout=TIMEOUT_S)
    client.disconnect()
    client.loop_stop()


def write_mqtt() -> None:
    """A session's first message is delivered but not acknowledged. The later ones arrive while it is offline."""
    with mqtt(PART, f"pending/{PART}", ack=False) as (client, receive):
        for name in PARTS_SO_FAR:
            client.publish(f"pending/{name}", PART, 1).wait_for_publish(TIMEOUT_S)
        for payload in ["replaced", PART]:
            client.publish(f"retained/{PART}", payload, 2, retain=True).wait_for_publish(TIMEOUT_S)
        expect_equal(receive(), PART, "live message")


def check_mqtt(name: str) -> None:
    with mqtt(name) as (_, receive):
        expect_equal([receive() for _ in sent_to(name)], sent_to(name), "pending messages")
    with mqtt("", f"retained/{name}") as (_, receive):
        expect_equal(receive(), name, "retained message")


def amqp() -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.URLParameters(f"amqp://app:app@{HOST}:{PORTS['amqp']}"))


def amqp_body(text: str) -> bytes:
    """Large enough for the queues to share one copy, and for format 6 to store it in a blob."""
    return text.encode().ljust(70_000)


def write_amqp() -> None:
    """An exchange fans out to two queues, of which one has consumed the first message."""
    with amqp() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare(PART, "fanout", durable=True)
        for kind, arguments in {"read": {}, "unread": {"x-max-length": 10}}.items():
            channel.queue_declare(f"{PART}-{kind}", durable=True, arguments=arguments)
            channel.queue_bind(f"{PART}-{kind}", PART)
        properties = pika.BasicProperties(delivery_mode=2, headers={"count": 1})
        channel.basic_publish(PART, "", amqp_body("first"), properties)
        channel.basic_ack(channel.basic_get(f"{PART}-read")[0].delivery_tag)
        for name in PARTS_SO_FAR:
            channel.basic_publish(name, "", amqp_body(PART), properties)


def check_amqp(name: str) -> None:
    with amqp() as connection:
        channel = connection.channel()
        for kind, texts in {"read": sent_to(name), "unread": ["first", *sent_to(name)]}.items():
            for text in texts:
                _, properties, body = channel.basic_get(f"{name}-{kind}", auto_ack=True)
                expect_equal(body, amqp_body(text), f"{name}-{kind}")
                expect_equal(properties.headers["count"], 1, "header")


def produce_idempotent(name: str, part: str) -> None:
    """Sends a part's batch, which must get the same offset however often it is sent."""
    sequence = sent_to(name).index(part)
    data = batch([(TIMESTAMP_MS, None, part.encode())], writer=(PRODUCER_ID, 0, sequence))

    def try_each_node() -> Any:
        responses = (Connection(f"{HOST}:{node['kafka']}").produce(f"{name}-idempotent", data) for node in NODES)
        return next((response for response in responses if response.error_code == 0), None)

    expect_equal(until("the partition's leader", try_each_node, TIMEOUT_S).base_offset, sequence, "offset")


def consumer(group: str) -> contextlib.closing[Consumer]:
    settings = {"group.id": group, "enable.auto.commit": False, "fetch.wait.max.ms": 10}
    return contextlib.closing(Consumer(KAFKA | settings))


def write_kafka() -> None:
    """Commits one transaction and leaves another open, which the next part's producer aborts."""
    for kind in ["idempotent", "transactional"]:
        created = Connection(f"{HOST}:{PORTS['kafka']}").create(f"{PART}-{kind}", replicas=REPLICAS)
        expect_equal(created.error_code, 0, "topic creation")
    for name in PARTS_SO_FAR:
        produce_idempotent(name, PART)
    producer = Producer(KAFKA | {"transactional.id": "writer"})
    producer.init_transactions(TIMEOUT_S)

    def begin(value: str) -> None:
        producer.begin_transaction()
        for name in PARTS_SO_FAR:
            producer.produce(f"{name}-transactional", value, timestamp=TIMESTAMP_MS)
        expect_equal(producer.flush(TIMEOUT_S), 0, "unsent records")

    with consumer(PART) as group:
        group.commit(offsets=[TopicPartition(f"{PART}-idempotent", 0, 1)], asynchronous=False)
        begin(PART)
        offsets = [TopicPartition(f"{PART}-transactional", 0, 1)]
        producer.send_offsets_to_transaction(offsets, group.consumer_group_metadata(), TIMEOUT_S)
        producer.commit_transaction(TIMEOUT_S)
    begin("uncommitted")


def check_kafka(name: str) -> None:
    for part in sent_to(name):
        produce_idempotent(name, part)
    with consumer(name) as group:
        for topic in [f"{name}-idempotent", f"{name}-transactional"]:
            expect_equal(group.committed([TopicPartition(topic, 0)], TIMEOUT_S)[0].offset, 1, "committed offset")
            group.assign([TopicPartition(topic, 0, 0)])
            records = group.consume(len(sent_to(name)), TIMEOUT_S)
            expect_equal([record.value().decode() for record in records], sent_to(name), topic)


def write_malformed_batches() -> None:
    """Format 2 stored compressed batches without validating their records."""

    def compressed(count: int, records: bytes) -> Any:
        return batch([(TIMESTAMP_MS, None, b"")] * count, GZIP, damage=lambda _: gzip.compress(records))

    header_bytes = 61
    large = batch([(TIMESTAMP_MS, None, bytes(MIB))] * 65)[header_bytes:]
    connection = Connection(f"{HOST}:{PORTS['kafka']}")
    expect_equal(connection.create("malformed").error_code, 0, "topic creation")
    for data in [
        batch([(TIMESTAMP_MS, None, b"first")]),
        compressed(1, b"??"),
        compressed(1, varint(100 * MIB)),
        compressed(1, varint(1_000 * MIB)),
        compressed(66, large + b"??"),
        batch([(TIMESTAMP_MS, None, b"last")]),
    ]:
        expect_equal(connection.produce("malformed", data).error_code, 0, "malformed batch")


def check_malformed_batches() -> None:
    """Readers get every intact record, and skip the others."""
    Connection(f"{HOST}:{PORTS['kafka']}").produce("malformed", batch([(TIMESTAMP_MS, None, b"new")]))
    expected = [(0, 5), *((offset, MIB) for offset in range(4, 69)), (70, 4), (71, 3)]
    with consumer("malformed") as group:
        group.assign([TopicPartition("malformed", 0, 0)])
        records = group.consume(len(expected), TIMEOUT_S)
        expect_equal([(record.offset(), len(record)) for record in records], expected, "offsets and sizes")


def share_broker() -> Any:
    return share.Connection(f"{HOST}:{PORTS['kafka']}")


def write_share_group() -> None:
    """The group accepts the first of three records, and releases the second."""
    broker = share_broker()
    topic = broker.create_queue(f"{PART}-shared")
    expect_equal(broker.produce(topic, batch([(TIMESTAMP_MS, None, b"job")] * 3)).error_code, 0, "producing")
    member = share.Member(broker, topic)
    member.take(2, records=2, exact=True)
    member.settle(0, 0, share.ACCEPT)
    member.settle(1, 1, share.RELEASE)


def check_share_group(name: str) -> None:
    deliveries = share.Member(share_broker(), f"{name}-shared").take(2, records=2, exact=True)
    expect_equal([found[1:3] for found in deliveries], [(1, 2), (2, 1)], "offsets and delivery counts")


def call(port: str, method: str, path: str, body: object = None, user: str = "app") -> Any:
    """Calls an HTTP API. Each user's password is its name."""
    login = base64.b64encode(f"{user}:{user}".encode()).decode()
    content_type = "application/vnd.kafka.jsonschema.v2+json" if port == "rest" else "application/json"
    headers = {"Authorization": f"Basic {login}", "Content-Type": content_type}
    with contextlib.closing(http.client.HTTPConnection(HOST, PORTS[port], TIMEOUT_S)) as connection:
        connection.request(method, path, json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        text = response.read().decode()
    expect(response.status < 300, f"{path}: {response.status} {text}")
    return json.loads(text)


def schema(name: str) -> dict[str, object]:
    return {"type": "fixed", "name": name, "size": 1}


def write_schema() -> None:
    call("registry", "POST", f"/subjects/{PART}/versions", {"schema": json.dumps(schema(PART))})


def check_schema(name: str) -> None:
    found = call("registry", "GET", f"/subjects/{name}/versions/1")
    first_id = 1 + len(LENIENT_SCHEMAS) if FORMAT == 5 else 1
    expect_equal([found["id"], json.loads(found["schema"])], [first_id + PARTS.index(name), schema(name)], "schema")


def register_lenient_schemas() -> None:
    """In every part, these schemas must keep their IDs, and the first must not have its `format` checked."""
    for schema_id, (kind, text, query) in enumerate(LENIENT_SCHEMAS, 1):
        path = f"/subjects/lenient{schema_id}-value/versions{query}"
        expect_equal(call("registry", "POST", path, {"schemaType": kind, "schema": text})["id"], schema_id, text)
    call("rest", "POST", "/topics/lenient1", {"value_schema_id": 1, "records": [{"value": "next week"}]})


def request(subject: str, body: object) -> Any:
    """Sends a NATS request in JSON."""
    text = json.dumps(body)
    with socket.create_connection((HOST, PORTS["nats"]), TIMEOUT_S) as connection, connection.makefile() as lines:
        start = 'CONNECT {"verbose":false}\r\nSUB _INBOX.a 1\r\n'
        connection.sendall(f"{start}PUB {subject} _INBOX.a {len(text)}\r\n{text}\r\n".encode())
        return json.loads(next(line for line in lines if line.startswith("{")))


def mirrored(name: str, sequence: int) -> Any:
    subject = f"$JS.API.STREAM.MSG.GET.{name}-mirror"
    message = until("the mirror", lambda: request(subject, {"seq": sequence}).get("message"), TIMEOUT_S)
    return json.loads(base64.b64decode(message["data"]))


def write_mirror() -> None:
    configs: list[dict[str, object]] = [{"name": PART}, {"name": f"{PART}-mirror", "mirror": {"name": PART}}]
    for config in configs:
        created = request(f"$JS.API.STREAM.CREATE.{config['name']}", config | {"num_replicas": REPLICAS})
        expect_equal(created.get("error"), None, "error")
    for name in PARTS_SO_FAR:
        mirrored(name, request(name, PART)["seq"])


def check_mirror(name: str) -> None:
    for sequence, part in enumerate(sent_to(name), 1):
        expect_equal(mirrored(name, sequence), part, "mirrored message")


def write_user() -> None:
    call("console", "PUT", f"/api/v1/users/{PART}?account=$G", {"password": PART, "full_access": True}, user="sys")


def check_user(name: str) -> None:
    call("registry", "GET", "/subjects", user=name)


def main() -> None:
    if FORMAT == 5:
        register_lenient_schemas()
    if FORMAT == 2 and len(NODES) == 1:
        if PART == "applied":
            write_malformed_batches()
        elif PART == "new":
            check_malformed_batches()
    for first_format, write, check in [
        (6, write_user, check_user),
        (2, write_mqtt, check_mqtt),
        (2, write_amqp, check_amqp),
        (2, write_kafka, check_kafka),
        (5, write_schema, check_schema),
        (5, write_mirror, check_mirror),
        (7, write_share_group, check_share_group),
    ]:
        if FORMAT >= first_format:
            write()
            if PART == "new":
                for name in PARTS:
                    check(name)


main()
