"""Uses every protocol with a token that an OpenID Connect provider issues for client credentials.

Arguments: the token endpoint, the client's ID and secret, and the broker's ports by name, as JSON. The client needs
access to the subjects `orders.>`, to the queue and the topic `orders`, and the admin role `viewer`.
"""

import asyncio
import base64
import json
import queue
import sys
import urllib.error
import urllib.request

import nats as nats_py
import paho.mqtt.client as paho
import pika
import stomp as stomp_py
from checks import expect_equal, report
from confluent_kafka import Consumer, Producer

TOKEN_URL, CLIENT_ID, SECRET = sys.argv[1:4]
PORTS = json.loads(sys.argv[4])
HOST = "127.0.0.1"
TIMEOUT_S = 60
BODY = b"hello"
PATHS = {
    "http": "/v1/nats/orders.http?wait=1ms",
    "rest": "/topics",
    "registry": "/subjects",
    "console": "/api/v1/session",
    "management": "/api/whoami",
}


def request(url, headers, data=None):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(urllib.request.Request(url, data, headers), timeout=TIMEOUT_S) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def fetch_token():
    basic = base64.b64encode(f"{CLIENT_ID}:{SECRET}".encode()).decode()
    status, body = request(TOKEN_URL, {"Authorization": f"Basic {basic}"}, b"grant_type=client_credentials")
    expect_equal(status, 200, body)
    return json.loads(body)["access_token"]


def nats():
    async def run():
        options = {"token": fetch_token(), "allow_reconnect": False, "connect_timeout": TIMEOUT_S}
        async with await nats_py.connect(f"nats://{HOST}:{PORTS['nats']}", **options) as client:
            subscription = await client.subscribe("orders.nats")
            await client.publish("orders.nats", BODY)
            return (await subscription.next_msg(TIMEOUT_S)).data

    expect_equal(asyncio.run(run()), BODY, "message")


def mqtt():
    events = queue.Queue()
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv311)
    client.username_pw_set("any", fetch_token())
    client.on_connect = lambda _client, _data, _flags, code, _properties: events.put(code)
    client.on_message = lambda _client, _data, message: events.put(message.payload)
    client.connect(HOST, PORTS["mqtt"])
    client.loop_start()
    expect_equal(events.get(timeout=TIMEOUT_S), 0, "CONNACK")
    client.subscribe("orders/mqtt")
    client.publish("orders/mqtt", BODY)
    expect_equal(events.get(timeout=TIMEOUT_S), BODY, "message")
    client.disconnect()


def amqp():
    parameters = pika.ConnectionParameters(HOST, PORTS["amqp"], credentials=pika.PlainCredentials("", fetch_token()))
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.queue_declare("orders", durable=True)
        connection.update_secret(fetch_token(), "renewal")
        channel.basic_publish("", "orders", BODY)
        _, _, body = next(channel.consume("orders", auto_ack=True, inactivity_timeout=TIMEOUT_S))
        expect_equal(body, BODY, "message")


def stomp():
    frames = queue.Queue()
    listener = stomp_py.ConnectionListener()
    listener.on_connected = listener.on_message = listener.on_error = frames.put
    client = stomp_py.Connection12([(HOST, PORTS["stomp"])])
    client.set_listener("", listener)
    client.connect("any", fetch_token())
    expect_equal(frames.get(timeout=TIMEOUT_S).cmd, "CONNECTED", "frame")
    client.subscribe("/topic/orders.stomp", id="0")
    client.send("/topic/orders.stomp", BODY)
    expect_equal(frames.get(timeout=TIMEOUT_S).body, BODY.decode(), "message")
    client.disconnect()


def kafka():
    """librdkafka gets the token itself."""
    options = {
        "bootstrap.servers": f"{HOST}:{PORTS['kafka']}",
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.token.endpoint.url": TOKEN_URL,
        "sasl.oauthbearer.client.id": CLIENT_ID,
        "sasl.oauthbearer.client.secret": SECRET,
    }
    errors = []
    producer = Producer(options)
    producer.produce("orders", BODY, on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_S)
    expect_equal(errors, [None], "delivery reports")
    consumer = Consumer(options | {"group.id": "orders", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    expect_equal([record.value() for record in consumer.consume(1, TIMEOUT_S)], [BODY], "records")
    consumer.close()


def http():
    bearer = {"Authorization": f"Bearer {fetch_token()}"}
    for name, path in PATHS.items():
        url = f"http://{HOST}:{PORTS[name]}{path}"
        expect_equal(request(url, {})[0], 401, f"{name} without a token")
        status, body = request(url, bearer)
        expect_equal(status // 100, 2, f"{name}: {body}")


report("tokens", [nats, mqtt, amqp, stomp, kafka, http])
