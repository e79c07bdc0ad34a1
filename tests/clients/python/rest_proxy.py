"""confluent-kafka beside the REST proxy. Arguments: the Kafka, REST and registry addresses."""

import base64
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

from checks import expect, expect_equal, report
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

KAFKA, REST, REGISTRY = sys.argv[1:]
TOPICS = "/v3/clusters/mainstem/topics"
TIMEOUT_S = 60


def call(method, path, body=None):
    with closing(HTTPConnection(REST, timeout=TIMEOUT_S)) as connection:
        connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        text = response.read()
    expect(response.status < 300, f"{method} {path}: {text}")
    return json.loads(text or "null")


def subscribe(name, settings):
    call("POST", f"/consumers/{name}", {"name": "i", "auto.offset.reset": "earliest"} | settings)
    call("POST", f"/consumers/{name}/instances/i/subscription", {"topics": [name]})


def share(name, settings, rest_settings):
    """Each record reaches one member. REST joins first, and so leads, if it has settings."""
    call("POST", TOPICS, {"topic_name": name, "partitions_count": 4})
    instance, native, rest = f"/consumers/{name}/instances/i", [], []
    consumer = Consumer({"bootstrap.servers": KAFKA, "group.id": name, "auto.offset.reset": "earliest"} | settings)

    def until(what, condition):
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            expect(time.monotonic() < deadline, f"{name}: {what}: {native}, {rest}")
            native.extend((record.partition(), record.offset()) for record in consumer.consume(10, 0.1))

    def produce():
        call("POST", f"/topics/{name}", {"records": [{"value": "AA==", "partition": each} for each in range(4)]})

    def all_arrived():
        rest.extend((record["partition"], record["offset"]) for record in call("GET", f"{instance}/records?timeout=0"))
        return len(rest) + len(native) >= 4

    if rest_settings is not None:
        subscribe(name, rest_settings)
    consumer.subscribe([name])
    until("no assignment", consumer.assignment)
    if rest_settings is None:
        with ThreadPoolExecutor() as pool:
            joined = pool.submit(subscribe, name, {})
            until("not joined", joined.done)
            joined.result()
    until("not balanced", lambda: len(consumer.assignment()) == 2)
    produce()
    until("records are missing", all_arrived)
    expect_equal(len(rest), 2, f"{name}: REST's share")
    consumer.commit(asynchronous=False)
    call("DELETE", instance)
    until("not taken over", lambda: len(consumer.assignment()) == 4)
    produce()
    until("records are missing", lambda: len(native) >= 6)
    expect_equal(sorted(native + rest), [(partition, offset) for partition in range(4) for offset in range(2)], name)
    consumer.close()


def groups():
    modern = {"group.protocol": "consumer"}
    cases = [("modern-follows", modern, None), ("modern-first", modern, modern)]
    for assignor in ("range", "roundrobin", "cooperative-sticky"):
        settings = {"partition.assignment.strategy": assignor, "heartbeat.interval.ms": 200}
        cases += [(f"{assignor}-follows", settings, None), (f"{assignor}-leads", settings, {})]
    with ThreadPoolExecutor(len(cases)) as pool:
        list(pool.map(lambda case: share(*case), cases))


def records():
    """Avro in both directions, with headers, compression and transactions."""
    registry = SchemaRegistryClient({"url": f"http://{REGISTRY}"})
    context = SerializationContext("avro", MessageField.VALUE)
    header = {"name": "trace", "value": base64.b64encode(b"\xff").decode()}
    value = {"type": "AVRO", "schema": '"long"', "data": 1}
    call("POST", f"{TOPICS}/avro/records", {"headers": [header], "value": value})
    with closing(Consumer({"bootstrap.servers": KAFKA, "group.id": "native"})) as consumer:
        consumer.assign([TopicPartition("avro", 0, 0)])
        record = consumer.poll(TIMEOUT_S)
    expect_equal(AvroDeserializer(registry)(record.value(), context), 1, "value")
    expect_equal(record.headers(), [("trace", b"\xff")], "headers")
    producer = Producer({"bootstrap.servers": KAFKA, "transactional.id": "t", "compression.type": "zstd"})
    producer.init_transactions(TIMEOUT_S)
    serialize = AvroSerializer(registry, '"long"')
    for value, end in [(2, producer.abort_transaction), (3, producer.commit_transaction)]:
        producer.begin_transaction()
        for _ in range(50):
            producer.produce("avro", serialize(value, context), "text key")
        producer.flush(TIMEOUT_S)
        end(TIMEOUT_S)
    subscribe("avro", {"format": "avro"})
    values = []
    while len(values) < 51:
        polled = call("GET", "/consumers/avro/instances/i/records?timeout=30000&max_bytes=500")
        expect(polled, f"only {values}")
        values += [record["value"] for record in polled]
    expect_equal(values, [1] + [3] * 50, "values")


report("confluent-kafka", [groups, records])
