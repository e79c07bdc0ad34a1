"""Checks the schema registry with confluent-kafka's serializers, and schema ID validation; see ../README.md."""

import json
import queue
import sys

import paho.mqtt.client as paho
from checks import expect, expect_equal, report
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka import schema_registry as sr
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.api.distribution_pb2 import Distribution
from google.api.metric_pb2 import MetricDescriptor
from google.rpc.context.attribute_context_pb2 import AttributeContext

TIMEOUT_S = 60
KAFKA, MQTT, *REGISTRIES = map(int, sys.argv[1:5])
BROKERS = {"bootstrap.servers": f"127.0.0.1:{KAFKA}", "log_level": 2}
# Separate clients, so that readers find nothing in a cache.
WRITER, READER = (sr.SchemaRegistryClient({"url": f"http://127.0.0.1:{port}"}) for port in REGISTRIES)
ADMIN, PRODUCER = AdminClient(BROKERS), Producer(BROKERS | {"compression.type": "lz4"})
VALIDATED = {"confluent.value.schema.validation": "true"}


def record(name, *fields):
    return json.dumps({"type": "record", "name": name, "fields": fields})


def create(topic, config=VALIDATED):
    ADMIN.create_topics([NewTopic(topic, 1, config=config)])[topic].result(TIMEOUT_S)


def produce(topic, value, **more):
    """Returns the name of the error, if any."""
    errors = []
    PRODUCER.list_topics(topic, TIMEOUT_S)
    PRODUCER.produce(topic, value, on_delivery=lambda error, _: errors.append(error and error.name()), **more)
    PRODUCER.flush(TIMEOUT_S)
    return errors[0]


def consume(topic, count):
    consumer = Consumer(BROKERS | {"group.id": topic, "enable.auto.commit": False, "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(topic, 0, 0)])
    try:
        return consumer.consume(count, TIMEOUT_S)
    finally:
        consumer.close()


def round_trip(topic, serializer, deserializer, value):
    create(topic)
    context = SerializationContext(topic, "value", [])
    expect_equal(produce(topic, serializer(value, context), headers=context.headers), None, "produce")
    (found,) = consume(topic, 1)
    expect_equal(deserializer(found.value(), SerializationContext(topic, "value", found.headers())), value, topic)


def framed(subject, name):
    return WRITER.register_schema(subject, sr.Schema(record(name))).to_bytes(5)


def avro():
    WRITER.register_schema("item", sr.Schema(record("shop.Item", {"name": "sku", "type": "string"})))
    order = record("shop.Order", {"name": "item", "type": ["null", "shop.Item"]})
    schema = sr.Schema(order, "AVRO", [sr.SchemaReference("shop.Item", "item", 1)])
    value = {"item": {"sku": "a-1234"}}
    for topic, conf in [("avro", {}), ("guid", {"schema.id.serializer": sr.header_schema_id_serializer})]:
        round_trip(topic, AvroSerializer(WRITER, schema, conf=conf), AvroDeserializer(READER), value)
    broken = sr.Schema(record("shop.Order", {"name": "count", "type": "int"}))
    expect(not READER.test_compatibility("avro-value", broken), "a new field without a default is compatible")


def json_schema():
    WRITER.register_schema("count", sr.Schema('{"type": "integer"}', "JSON"))
    text = json.dumps({"title": "Order", "type": "object", "properties": {"count": {"$ref": "count.json"}}})
    serializer = JSONSerializer(sr.Schema(text, "JSON", [sr.SchemaReference("count.json", "count", 1)]), WRITER)
    round_trip("json", serializer, JSONDeserializer(None, schema_registry_client=READER), {"count": 2})


def protobuf():
    # With references, with a oneof, and a nested message with a map.
    for message in [
        MetricDescriptor(name="a", labels=[{"key": "b"}], launch_stage="BETA"),
        Distribution(bucket_options={"linear_buckets": {"width": 2}}),
        AttributeContext.Request(headers={"a": "b"}, time={"seconds": 1}),
    ]:
        kind = type(message)
        round_trip(kind.__name__, ProtobufSerializer(kind, WRITER), ProtobufDeserializer(kind, {}, READER), message)
    text = READER.get_latest_version("Request-value").schema.schema_str
    expect("map<string, string> headers = 3;" in text, text)


def validation():
    create("strict", VALIDATED | {"confluent.key.schema.validation": "true"})
    key, value = framed("strict-key", "Key"), framed("strict-value", "Value")
    for bad in [(key, b"text"), (key, b""), (key, key), (value, value), (key, b"\0\0\0\xff\xff")]:
        expect_equal(produce("strict", bad[1], key=bad[0]), "INVALID_RECORD", bad)
    good = [(key, value), (key, None), (None, value)]
    for pair in good:
        expect_equal(produce("strict", pair[1], key=pair[0]), None, pair)
    expect_equal([(found.key(), found.value()) for found in consume("strict", 3)], good, "records")


def strategies():
    values = {"RecordName": framed("a.One", "a.One"), "TopicRecordName": framed("TopicRecordName-a.Two", "a.Two")}
    for topic in values:
        strategy = f"io.confluent.kafka.serializers.subject.{topic}Strategy"
        create(topic, VALIDATED | {"confluent.value.subject.name.strategy": strategy})
        for name, value in values.items():
            expect_equal(produce(topic, value), None if name == topic else "INVALID_RECORD", (topic, name))


def captured():
    create("sensors", VALIDATED | {"mainstem.from": "sensors.>"})
    create("relay", {"mainstem.to": "sensors.relayed"})
    client, refusals = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5), queue.Queue()
    client.on_publish = lambda _client, _data, _id, reason, _properties: refusals.put(reason.is_failure)
    client.connect("127.0.0.1", MQTT)
    client.loop_start()

    def is_refused(payload):
        client.publish("sensors/a", payload, 1)
        return refusals.get(timeout=TIMEOUT_S)

    expect(is_refused(b"text"), "an invalid message was acknowledged")
    value = framed("sensors-value", "Reading")
    expect(not is_refused(value), "a schema from another node is unknown")
    # An invalid record must not stall the forwarder.
    for relayed in [b"text", value + b"relayed"]:
        produce("relay", relayed)
    expect_equal([found.value() for found in consume("sensors", 2)], [value, value + b"relayed"], "records")
    WRITER.delete_subject("sensors-value")
    expect(is_refused(value), "a deleted schema was accepted")


report("confluent-kafka", [avro, json_schema, protobuf, validation, strategies, captured])
