"""MQTT 5: the packing station's scale reports the weight of each parcel."""

import json
import logging
import os
import time

import tracing
from paho.mqtt.client import Client, MQTTMessage, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

GRAMS = {"lamp": 1400, "kettle": 900, "chair": 6200, "speaker": 2100}


def weigh(client: Client, _: None, message: MQTTMessage) -> None:
    try:
        with tracing.process("shop/inventory/+", getattr(message.properties, "UserProperty", [])) as headers:
            order = json.loads(message.payload)
            time.sleep(0.5)  # Packing.
            order["grams"] = GRAMS[order["product"]] * order["quantity"] + 200
            properties = Properties(PacketTypes.PUBLISH)
            properties.UserProperty = list(headers.items())
            client.publish(f"shop/parcels/{order['order']}", json.dumps(order), qos=1, properties=properties)
    except (ValueError, KeyError, TypeError) as error:
        logging.warning("scale: not an order: %r", error)


client = Client(CallbackAPIVersion.VERSION2, client_id="scale", protocol=MQTTv5)
client.on_connect = lambda *_: client.subscribe("shop/inventory/+", qos=1)
client.on_subscribe = lambda *_: print("ready", flush=True)
client.on_message = weigh
session = Properties(PacketTypes.CONNECT)
session.SessionExpiryInterval = 24 * 3600
client.connect("127.0.0.1", int(os.environ.get("MQTT_PORT", 1883)), clean_start=False, properties=session)
client.loop_forever()
