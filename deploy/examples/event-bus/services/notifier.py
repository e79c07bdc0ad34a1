"""AMQP: works through the queue `notifications`, and tells each customer about their parcel."""

import json
import logging
import os

import pika
import tracing

port = int(os.environ.get("AMQP_PORT", 5672))
parameters = pika.ConnectionParameters("127.0.0.1", port, client_properties={"connection_name": "notifier"})
connection = pika.BlockingConnection(parameters)
channel = connection.channel()
channel.confirm_delivery()
print("ready", flush=True)

for delivery, properties, body in channel.consume("notifications"):
    try:
        with tracing.process("notifications", (properties.headers or {}).items()) as headers:
            order = json.loads(body)
            connection.sleep(0.3)  # A real service would send the email here.
            order["notice"] = f"Your {order['product']} is on its way."
            key = f"shop.notifications.{order['order']}"
            channel.basic_publish("amq.topic", key, json.dumps(order), pika.BasicProperties(headers=headers or None))
    except (ValueError, KeyError, TypeError) as error:
        logging.warning("notifier: not an order: %r", error)
    channel.basic_ack(delivery.delivery_tag)
