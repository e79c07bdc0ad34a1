"""Checks the topic settings mainstem.from and mainstem.to with stock clients; see ../README.md."""

import queue
import sys
import time

import paho.mqtt.client as paho
import pika
import stomp
from checks import expect, expect_equal, report
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic

TIMEOUT_S = 60
HOST = "127.0.0.1"
KAFKA, MQTT, AMQP, STOMP = map(int, sys.argv[1:5])
BROKERS = {"bootstrap.servers": f"{HOST}:{KAFKA}", "log_level": 2}
ADMIN = AdminClient(BROKERS)


def create(topic, partitions=1, **settings):
    config = {f"mainstem.{name.rstrip('_')}": value for name, value in settings.items()}
    ADMIN.create_topics([NewTopic(topic, partitions, config=config)])[topic].result(TIMEOUT_S)


def alter(topic, name, value):
    operation = AlterConfigOpType.SET if value else AlterConfigOpType.DELETE
    entry = ConfigEntry(name, value, incremental_operation=operation)
    resource = ConfigResource("topic", topic, incremental_configs=[entry])
    ADMIN.incremental_alter_configs([resource])[resource].result(TIMEOUT_S)


def produce(topic, records, producer=None):
    if producer is None:
        producer = Producer(BROKERS | {"compression.type": "zstd", "enable.idempotence": True})
    for key, value in records:
        producer.produce(topic, value, key)
    expect_equal(producer.flush(TIMEOUT_S), 0, "unacknowledged records")


def consume(topic, partitions, count):
    consumer = Consumer(BROKERS | {"group.id": "none", "enable.auto.commit": False, "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partitions)])
    records = consumer.consume(count, TIMEOUT_S)
    consumer.close()
    expect_equal(len(records), count, "records")
    return records


def device(name):
    """An MQTT client with a persistent session, and its SUBACKs and messages."""
    client, events = paho.Client(paho.CallbackAPIVersion.VERSION2, name, clean_session=False), queue.Queue()
    client.on_subscribe = lambda *_: events.put("subscribed")
    client.on_message = lambda _client, _data, message: events.put((message.topic, message.payload))
    client.connect(HOST, MQTT)
    client.loop_start()
    return client, events


def work_queue(name):
    channel = pika.BlockingConnection(pika.ConnectionParameters(HOST, AMQP)).channel()
    channel.queue_declare(name, durable=True)
    deliveries = channel.consume(name, auto_ack=True, inactivity_timeout=TIMEOUT_S)
    return lambda count: [next(deliveries)[2] for _ in range(count)]


def await_position(topic, offset):
    group, deadline = Consumer(BROKERS | {"group.id": f"mainstem.to.{topic}"}), time.monotonic() + TIMEOUT_S
    while (found := group.committed([TopicPartition(topic, 0)], TIMEOUT_S)[0].offset) != offset:
        expect(time.monotonic() < deadline, f"position {found}, not {offset}")
        time.sleep(0.05)
    return group


def expect_refusal(code, text, call):
    try:
        call()
    except KafkaException as error:
        expect(error.args[0].name() == code and text in error.args[0].str(), str(error))
    else:
        raise AssertionError(f"accepted; expected {code} {text}")


def sensors():
    create("java", 12, from_="sensors.{key}.>")
    create("c", 5, from_="other.*, sensors.{key}.>", partitioner="crc32")
    ADMIN.create_partitions([NewPartitions("c", 12)])["c"].result(TIMEOUT_S)
    keys = [f"v1.{'x' * length}" for length in range(24)]
    client, _ = device("gateway")
    for key in keys:
        client.publish(f"sensors/{key}/temp", "mqtt", qos=1).wait_for_publish(TIMEOUT_S)
    for topic, partitioner in [("java", "murmur2"), ("c", "consistent")]:
        produce(topic, [(key, "kafka") for key in keys], Producer(BROKERS | {"partitioner": partitioner}))
        placed = {b"mqtt": {}, b"kafka": {}}
        for record in consume(topic, 12, 2 * len(keys)):
            placed[record.value()][record.key()] = record.partition()
            if (record.key(), record.value()) == (b"v1.", b"mqtt"):
                expect_equal(dict(record.headers())["Mainstem-Subject"], b"sensors.v1%2E.temp", "subject")
        expect_equal(placed[b"mqtt"], placed[b"kafka"], "partitions")


def orders():
    take = work_queue("work")
    create("orders", 3, to="$QUEUE.work")
    sent = [b"%04d" % number for number in range(300)]
    produce("orders", [(value, value) for value in sent])
    expect_equal(sorted(take(len(sent))), sent, "orders")


def commands():
    client, events = device("pump")
    client.subscribe("commands/pump.1", qos=1)
    events.get(timeout=TIMEOUT_S)
    client.disconnect()
    client.loop_stop()
    create("commands", to="commands.{key}")
    produce("commands", [("pump.1", "on"), (None, "no key"), ("fan", "on"), ("pump.1", "off")])
    await_position("commands", 4).close()
    client, events = device("pump")
    for payload in [b"on", b"off"]:
        expect_equal(events.get(timeout=TIMEOUT_S), ("commands/pump.1", payload), "command")


def browser():
    connection, listener, frames = stomp.Connection12([(HOST, STOMP)]), stomp.ConnectionListener(), queue.Queue()
    listener.on_message = listener.on_receipt = frames.put
    connection.set_listener("", listener)
    connection.connect(wait=True)
    connection.subscribe("/topic/events.*", "1", headers={"receipt": "r"})
    frames.get(timeout=TIMEOUT_S)
    create("events", to="events.{key}")
    produce("events", [("goal", "1:0")])
    frame = frames.get(timeout=TIMEOUT_S)
    expect_equal((frame.headers["destination"], frame.body), ("/topic/events.goal", "1:0"), "event")


def aborted():
    take = work_queue("payments")
    create("payments", to="$QUEUE.payments")
    producer = Producer(BROKERS | {"transactional.id": "payer"})
    producer.init_transactions(TIMEOUT_S)
    for value, end in [("aborted", producer.abort_transaction), ("committed", producer.commit_transaction)]:
        producer.begin_transaction()
        produce("payments", [(None, value)], producer)
        produce("payments", [(None, "plain")])
        end(TIMEOUT_S)
    expect_equal(take(3), [b"plain", b"committed", b"plain"], "payments")
    await_position("payments", 6).close()


def position():
    take = work_queue("history")
    create("history")
    produce("history", [(None, "old")])
    alter("history", "mainstem.to", "$QUEUE.history")
    group = await_position("history", 1)

    def skip():
        group.commit(offsets=[TopicPartition("history", 0, 2)], asynchronous=False)

    expect_refusal("GROUP_AUTHORIZATION_FAILED", "", skip)
    alter("history", "mainstem.to", None)
    produce("history", [(None, "skipped"), (None, "new")])
    skip()
    group.close()
    alter("history", "mainstem.to", "$QUEUE.history")
    expect_equal(take(2), [b"old", b"new"], "history")


def chains():
    create("first", to="link.{key}")
    create("second", 2, from_="link.{key}", to="back.{key}")
    create("third", from_="back.>")
    expect_refusal("INVALID_CONFIG", "cycle", lambda: alter("first", "mainstem.from", "back.*"))
    expect_refusal("INVALID_CONFIG", "cycle", lambda: create("own", from_="own.>", to="own.x"))
    expect_refusal("INVALID_CONFIG", "wildcards", lambda: create("own", to="own.*"))
    expect_refusal("INVALID_CONFIG", "unknown", lambda: alter("first", "mainstem.to.owner", "root"))
    expect("own" not in ADMIN.list_topics(timeout=TIMEOUT_S).topics, "a rejected topic exists")
    produce("first", [("k", "v")])
    expect_equal([(record.key(), record.value()) for record in consume("third", 1, 1)], [(b"k", b"v")], "records")
    resource = ConfigResource("topic", "second")
    settings = ADMIN.describe_configs([resource])[resource].result(TIMEOUT_S)
    expect_equal(settings["mainstem.to"].value, "back.{key}", "setting")


report("confluent-kafka", [globals()[name] for name in sys.argv[5:]])
