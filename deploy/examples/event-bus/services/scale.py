"""MQTT: the packing station's scale reports the weight of each parcel."""

import json
import logging
import os
import time

from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion

GRAMS = {"lamp": 1400, "kettle": 900, "chair": 6200, "speaker": 2100}


def weigh(client: Client, _: None, message: MQTTMessage) -> None:
    try:
        order = json.loads(message.payload)
        time.sleep(0.5)  # Packing.
        order["grams"] = GRAMS[order["product"]] * order["quantity"] + 200
        client.publish(f"shop/parcels/{order['order']}", json.dumps(order), qos=1)
    except (ValueError, KeyError, TypeError) as error:
        logging.warning("scale: not an order: %r", error)


client = Client(CallbackAPIVersion.VERSION2, client_id="scale", clean_session=False)
client.on_connect = lambda *_: client.subscribe("shop/inventory/+", qos=1)
client.on_subscribe = lambda *_: print("ready", flush=True)
client.on_message = weigh
client.connect("127.0.0.1", int(os.environ.get("MQTT_PORT", 1883)))
client.loop_forever()
