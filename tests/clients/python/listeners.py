"""Checks listeners with and without TLS. Arguments: a task, the CA file, and JSON; see ../README.md."""

import asyncio
import base64
import json
import queue
import ssl
import sys
import time
import urllib.request

import nats
import paho.mqtt.publish
import pika
import stomp
import websocket
from checks import expect, expect_equal, report
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

TASK, CA, GIVEN = sys.argv[1], sys.argv[2], json.loads(sys.argv[3])
HOST, USER, TIMEOUT_S = "127.0.0.1", "app", 60


def use_nats(port, tls, password):
    async def run():
        options = {"allow_reconnect": False, "connect_timeout": TIMEOUT_S}
        client = await nats.connect(f"nats://{HOST}:{port}", user=USER, password=password, tls=tls, **options)
        await client.jetstream(timeout=TIMEOUT_S).account_info()
        await client.close()

    asyncio.run(run())


def use_mqtt(port, tls, password, transport="tcp"):
    auth = {"username": USER, "password": password}
    paho.mqtt.publish.single("t", "m", qos=1, hostname=HOST, port=port, auth=auth, tls=tls, transport=transport)


def use_amqp(port, tls, password):
    options = {"credentials": pika.PlainCredentials(USER, password), "ssl_options": tls and pika.SSLOptions(tls, HOST)}
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, port, **options)) as connection:
        connection.channel().queue_declare("q", durable=True)


def use_stomp(port, tls, password):
    client, connected, listener = stomp.Connection12([(HOST, port)]), queue.Queue(), stomp.ConnectionListener()
    listener.on_connected = lambda _: connected.put(True)
    listener.on_error = lambda _: connected.put(False)
    client.set_listener("", listener)
    if tls:
        client.set_ssl([(HOST, port)], ca_certs=CA)
    client.connect(USER, password)
    is_connected = connected.get(timeout=TIMEOUT_S)
    # Otherwise stomp.py keeps polling a closed TLS socket.
    client.transport.running = False
    expect(is_connected, "not connected")


def over_websocket(login, reply):
    def use(port, tls, password):
        url = f"{'wss' if tls else 'ws'}://{HOST}:{port}"
        client = websocket.create_connection(url, TIMEOUT_S, sslopt={"context": tls}, http_no_proxy=[HOST])
        client.send_binary(login % password.encode())
        while reply not in client.recv_data()[1]:
            pass
        client.close()

    return use


def over_http(path):
    def use(port, tls, password):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
        opener.addheaders = [("Authorization", "Basic " + base64.b64encode(f"{USER}:{password}".encode()).decode())]
        opener.open(f"{'https' if tls else 'http'}://{HOST}:{port}{path}", timeout=TIMEOUT_S).close()

    return use


def kafka_options(port, tls, password=USER):
    return {
        "bootstrap.servers": f"{HOST}:{port}",
        "broker.address.family": "v4",
        "security.protocol": "SASL_SSL" if tls else "SASL_PLAINTEXT",
        "ssl.ca.location": CA,
        "sasl.mechanism": "PLAIN",
        "sasl.username": USER,
        "sasl.password": password,
    }


def use_kafka(port, tls, password):
    errors = []
    producer = Producer(kafka_options(port, tls, password) | {"error_cb": errors.append})
    producer.produce("t", b"m", on_delivery=lambda error, _: errors.append(error))
    while not errors:
        producer.poll(0.1)
    expect(errors[0] is None, errors)


CLIENTS = {
    "nats": use_nats,
    "mqtt": use_mqtt,
    "amqp": use_amqp,
    "stomp": use_stomp,
    "kafka": use_kafka,
    "kafka_external": use_kafka,
    "websocket": over_websocket(b'CONNECT {"user":"app","pass":"%s"}\r\nPING\r\n', b"PONG"),
    "mqtt_websocket": lambda *arguments: use_mqtt(*arguments, transport="websockets"),
    "stomp_websocket": over_websocket(b"CONNECT\naccept-version:1.2\nlogin:app\npasscode:%s\n\n\0", b"CONNECTED"),
    "http": over_http("/v1/nats/t?wait=1ms"),
    "rest": over_http("/topics"),
    "registry": over_http("/subjects"),
}


def logins():
    """GIVEN lists attempts: the client, the port, whether to use TLS, the password, and whether it must succeed."""
    context = ssl.create_default_context(cafile=CA)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    for name, port, tls, password, succeeds in GIVEN:
        failure = None
        try:
            CLIENTS[name](port, context if tls else None, password)
        except Exception as error:  # each client has its own
            failure = error
        expect((failure is None) == succeeds, f"{name}, TLS {tls}, password {password}: {failure!r}")


def eventually(check):
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return check()
        except AssertionError, KafkaException:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def check_listener(name, port, tls, brokers):
    options = kafka_options(port, tls)
    admin, addresses = AdminClient(options), sorted(broker[:2] for broker in brokers)

    def described():
        nodes = admin.describe_cluster().result().nodes
        expect_equal(sorted([node.host, node.port, node.rack] for node in nodes), sorted(brokers), name)
        metadata = admin.list_topics(timeout=TIMEOUT_S)
        expect_equal(sorted([node.host, node.port] for node in metadata.brokers.values()), addresses, name)
        if name not in metadata.topics:
            admin.create_topics([NewTopic(name, 6, 3)])[name].result()

    eventually(described)
    producer = Producer(options | {"enable.idempotence": True})
    for number in range(12):
        producer.produce(name, str(number), partition=number % 6)
    expect_equal(producer.flush(TIMEOUT_S), 0, "unsent records")
    consumer, read = Consumer(options | {"group.id": name, "auto.offset.reset": "earliest"}), set()
    consumer.subscribe([name])

    def consumed():
        read.update(int(record.value()) for record in consumer.consume(12, 0.2) if not record.error())
        expect_equal(read, set(range(12)), name)

    eventually(consumed)
    coordinator = eventually(lambda: admin.describe_consumer_groups([name])[name].result().coordinator)
    expect([coordinator.host, coordinator.port] in addresses, f"coordinator of {name}: {coordinator}")
    consumer.close()


def kafka():
    """GIVEN lists listeners: a name, a bootstrap port, whether it has TLS, and each broker's host, port and rack."""
    for listener in GIVEN:
        check_listener(*listener)


report("listeners", [{"logins": logins, "kafka": kafka}[TASK]])
