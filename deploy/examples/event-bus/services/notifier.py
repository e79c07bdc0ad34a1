"""AMQP: works through the queue `notifications`, and tells each customer about their parcel."""

import json
import logging
import os

import pika

port = int(os.environ.get("AMQP_PORT", 5672))
parameters = pika.ConnectionParameters("127.0.0.1", port, client_properties={"connection_name": "notifier"})
connection = pika.BlockingConnection(parameters)
channel = connection.channel()
channel.confirm_delivery()
print("ready", flush=True)

for delivery, _, body in channel.consume("notifications"):
    try:
        order = json.loads(body)
        connection.sleep(0.3)  # A real service would send the email here.
        order["notice"] = f"Your {order['product']} is on its way."
        channel.basic_publish("amq.topic", f"shop.notifications.{order['order']}", json.dumps(order))
    except (ValueError, KeyError, TypeError) as error:
        logging.warning("notifier: not an order: %r", error)
    channel.basic_ack(delivery.delivery_tag)
