"""The applications: MQTT sensors at the leaf, and a Kafka consumer at the hub. Neither knows about the link."""

import itertools
import json
import random
import time
from dataclasses import dataclass, field

from confluent_kafka import Consumer
from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion

SENSORS = ["oven", "press", "cooler"]


@dataclass
class Counts:
    acknowledged: int = 0
    received: int = 0
    lost: int = 0
    duplicates: int = 0
    # The number of each sensor's next reading.
    expected: dict[str, int] = field(default_factory=lambda: dict.fromkeys(SENSORS, 0))


def publish(mqtt_port: int, counts: Counts) -> None:
    def on_acknowledged(*_: object) -> None:
        counts.acknowledged += 1

    client = Client(CallbackAPIVersion.VERSION2, client_id="sensors")
    client.on_publish = on_acknowledged
    client.connect("127.0.0.1", mqtt_port)
    client.loop_start()
    for number in itertools.count():
        for sensor in SENSORS:
            reading = {"number": number, "celsius": round(random.gauss(21, 0.5), 1)}
            client.publish(f"sensors/{sensor}/temperature", json.dumps(reading), qos=1)
        time.sleep(0.2)


def consume(kafka_port: int, counts: Counts) -> None:
    broker = f"127.0.0.1:{kafka_port}"
    consumer = Consumer({"bootstrap.servers": broker, "group.id": "analytics", "auto.offset.reset": "earliest"})
    consumer.subscribe(["readings"])
    while True:
        record = consumer.poll(1)
        if record is None or record.error():
            continue
        sensor = (record.key() or b"").decode(errors="replace")
        try:
            gap = json.loads(record.value() or b"")["number"] - counts.expected[sensor]
        except ValueError, KeyError, TypeError:
            continue  # Not from our sensors.
        if gap < 0:
            counts.duplicates += 1
            continue
        counts.received += 1
        counts.lost += gap
        counts.expected[sensor] += gap + 1
