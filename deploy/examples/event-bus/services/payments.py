"""Kafka: charges the card for each priced order."""

import json
import logging
import os
import time

import tracing
from confluent_kafka import Consumer, Producer

broker = {"bootstrap.servers": f"127.0.0.1:{os.environ.get('KAFKA_PORT', 9092)}", "client.id": "payments"}
producer = Producer(broker)
consumer = Consumer({**broker, "group.id": "payments", "auto.offset.reset": "earliest", "enable.auto.commit": False})
consumer.subscribe(["prices"])
print("ready", flush=True)

while True:
    record = consumer.poll(1)
    if record is None or record.error():
        continue
    try:
        with tracing.process("prices", record.headers() or []) as headers:
            order = json.loads(record.value())
            time.sleep(0.3)  # The bank takes a moment.
            order["paid"] = order["card"] == "valid"
            producer.produce("payments", key=record.key(), value=json.dumps(order), headers=headers)
    except (ValueError, KeyError, TypeError) as error:
        logging.warning("payments: not an order: %r", error)
    producer.flush()
    consumer.commit(record)
