"""Checks with pika what RabbitMQ's permissions allow. It passes against RabbitMQ too.

Arguments: the AMQP port on 127.0.0.1, and the management API's. `guest` administers the broker.
"""

import http.client
import json
import sys
from contextlib import closing

import pika

AMQP_PORT, HTTP_PORT = map(int, sys.argv[1:])
QUEUES = ["app-q", "app.q", "other"]
EXCHANGES = ["app-x", "app.x", "other"]
IDIOM = r"^(amq\.gen.*|amq\.default|app\..*)$"
# Configure, write and read; the topic permission of amq.topic; the allowed operations; the refused ones.
CASES = [
    (
        ["^app-.*"] * 3,
        None,
        "declare app-q, exchange app-x, bind app-q app-x k, publish app-x k, receive app-q, purge app-q, delete app-q, "
        "drop app-x",
        "declare other, declare -, exchange other, bind other app-x k, bind app-q other k, bind app-q amq.topic k, "
        "publish other k, publish - app-q, publish amq.topic k, consume other, purge other, delete other, drop other",
    ),
    (
        [IDIOM] * 3,
        None,
        "declare -, declare app.q, publish - other, bind app.q app.x k, publish app.x k, receive app.q, "
        "publish - app.q, receive app.q, purge app.q, delete app.q, drop app.x",
        "bind other app.x k, unbind other app.x k, consume other, delete other, declare app-q",
    ),
    (
        [r"^(?!amq\.).*"] * 3,
        None,
        "declare other, exchange other, bind other other k, publish other k, receive other, purge other, delete other",
        "declare -, publish - other, publish amq.direct k, bind other amq.topic k",
    ),
    (["q", "", ""], None, "declare app-q, declare new-q, delete new-q", "consume app-q, publish - app-q, declare x"),
    (["", r"^amq\.default$", "^other$"], None, "publish - app-q, consume other", "bind app-q other k, declare other"),
    (["", ".*", ".*"], None, "bind other amq.topic #, publish amq.topic a.b, receive other", "delete other"),
    (
        [".*"] * 3,
        r"^{username}\.",
        "bind other amq.topic app.#, publish amq.topic app.a, receive other, publish other k",
        "bind other amq.topic #, bind other amq.topic *.a, publish amq.topic bob.a, publish amq.topic app",
    ),
]


def put(path, **body):
    with closing(http.client.HTTPConnection("127.0.0.1", HTTP_PORT, timeout=60)) as connection:
        headers = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q=", "Content-Type": "application/json"}
        connection.request("PUT", f"/api/{path}", json.dumps(body), headers)
        response = connection.getresponse()
        assert response.status in (201, 204), (path, response.status, response.read())


def perform(channel, verb, *names):
    """`-` is the empty name."""
    names = ["" if name == "-" else name for name in names]
    if verb == "declare":
        channel.queue_declare(names[0], durable=bool(names[0]), exclusive=not names[0])
    elif verb == "exchange":
        channel.exchange_declare(names[0], "direct", durable=True)
    elif verb == "publish":
        channel.confirm_delivery()
        channel.basic_publish(*names, b"message")
    elif verb == "receive":
        assert next(channel.consume(names[0], auto_ack=True, inactivity_timeout=30))[2] == b"message"
    elif verb == "consume":
        channel.basic_consume(names[0], lambda *_: None)
    elif verb == "drop":
        channel.exchange_delete(*names)
    else:
        getattr(channel, f"queue_{verb}")(*names)


def is_allowed(connection, operation):
    channel = connection.channel()
    try:
        perform(channel, *operation.split())
    except pika.exceptions.ChannelClosedByBroker as error:
        assert error.reply_code == 403, (operation, error)
        return False
    channel.close()
    return True


put("users/app", password="secret", tags="")
wrong = []
for number, (expressions, topics, allowed, refused) in enumerate(CASES):
    vhost = f"case{number}"
    put(f"vhosts/{vhost}")
    put(f"permissions/{vhost}/app", **dict(zip(["configure", "write", "read"], expressions, strict=True)))
    if topics:
        put(f"topic-permissions/{vhost}/app", exchange="amq.topic", write=topics, read=topics)
    for queue, exchange in zip(QUEUES, EXCHANGES, strict=True):
        put(f"queues/{vhost}/{queue}", durable=True)
        put(f"exchanges/{vhost}/{exchange}", type="direct", durable=True)
    parameters = pika.URLParameters(f"amqp://app:secret@127.0.0.1:{AMQP_PORT}/{vhost}")
    # pika raises a channel's refusal again when its connection next waits for a message.
    for operations, expected in [(refused, False), (allowed, True)]:
        with pika.BlockingConnection(parameters) as connection:
            wrong += [(vhost, step) for step in operations.split(", ") if is_allowed(connection, step) != expected]
assert not wrong, wrong
print(f"{len(CASES)} cases pass")
