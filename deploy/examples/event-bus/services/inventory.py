"""Kafka: reserves stock for each paid order, and refills a shelf that runs out."""

import json
import logging
import os

import tracing
from confluent_kafka import Consumer, Producer

broker = {"bootstrap.servers": f"127.0.0.1:{os.environ.get('KAFKA_PORT', 9092)}", "client.id": "inventory"}
producer = Producer(broker)
consumer = Consumer({**broker, "group.id": "inventory", "auto.offset.reset": "earliest", "enable.auto.commit": False})
consumer.subscribe(["payments"])
SHELF = 50
stock: dict[str, int] = {}
print("ready", flush=True)

while True:
    record = consumer.poll(1)
    if record is None or record.error():
        continue
    try:
        with tracing.process("payments", record.headers() or []) as headers:
            order = json.loads(record.value())
            if order["paid"]:
                product = order["product"]
                order["stock"] = stock[product] = (stock.get(product, SHELF) - order["quantity"]) % SHELF
                producer.produce("inventory", key=record.key(), value=json.dumps(order), headers=headers)
    except (ValueError, KeyError, TypeError) as error:
        logging.warning("inventory: not an order: %r", error)
    producer.flush()
    consumer.commit(record)
