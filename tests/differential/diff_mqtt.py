"""MQTT 3.1.1 and 5 against mosquitto: sessions, takeover, subscriptions, retained messages, wills and redelivery."""

import itertools
from contextlib import closing, contextmanager

from mqtt_client import Client, Message
from runner import HOST, free_port, is_listening, server

STEPS = 50
TOPICS = ["a", "a/b", "a/b/c", "a/", "/b", "x.y/b", "* >/é"]
FILTERS = [*TOPICS, "#", "+", "a/#", "a/+", "+/b", "+/+/#"]
PROPERTIES = {
    "ContentType": "text/plain; a%20b",
    "CorrelationData": b"\0\xff\r\n",
    "PayloadFormatIndicator": 1,
    "ResponseTopic": "replies/x.y",
    "UserProperty": [("k", "1"), ("MQTT-Retain", " 2 "), ("k", ""), ("expiration", "0")],
}


@contextmanager
def start_peer(directory):
    port, config = free_port(), directory / "mosquitto.conf"
    config.write_text(f"listener {port} {HOST}\nallow_anonymous true\nset_tcp_nodelay true\nmax_inflight_messages 100")
    with server(["mosquitto", "-c", config], directory, lambda: is_listening(port)):
        yield port


def generate(rng):
    payloads = map(str, itertools.count())

    def message(qos, may_clear):
        retain = rng.random() < 0.4
        payload = "" if may_clear and retain and rng.random() < 0.2 else next(payloads)
        properties = {name: value for name, value in PROPERTIES.items() if rng.random() < 0.1}
        return Message(rng.choice(TOPICS), payload, qos, retain, properties)

    # A client's subscriptions share their QoS and flags, because the brokers differ where unequal ones overlap.
    profiles = [(rng.choice([4, 5]), rng.randrange(3) | rng.randrange(4) << 2) for _ in range(3)]
    weights = {"publish": 8, "subscribe": 5, "unsubscribe": 1, "connect": 1, "leave": 2, "withhold": 1}
    operations, online, withholding = [], set(), set()
    while len(operations) < STEPS:
        who = rng.randrange(len(profiles))
        version, options = profiles[who]
        kind = rng.choices(list(weights), list(weights.values()))[0] if who in online else "connect"
        if kind == "connect":
            will = message(rng.randrange(3), False) if rng.random() < 0.3 else None
            arguments = (version, rng.random() < 0.2, rng.choice([0, 600, 600, 600]), will)
            online.add(who)
            withholding.discard(who)
        elif kind == "publish":
            qos, count = rng.randrange(3), rng.choice([1, 1, 3])
            arguments = [message(qos, count == 1) for _ in range(count)]
        elif kind == "subscribe":
            arguments = (rng.choice(FILTERS), options | rng.choice([0, 0, 1, 2]) << 4)
        elif kind == "unsubscribe" and who not in withholding:
            arguments = (rng.choice(FILTERS),)
        elif kind == "leave":
            arguments = (rng.random() < 0.5,)
            online.remove(who)
        else:
            kind, arguments = "withhold", ()
            withholding.add(who)
        operations.append((kind, who, *arguments))
    return operations


def run(port, name, operations):
    with closing(World(port, name)) as world:
        for kind, *arguments in operations:
            yield getattr(world, kind)(*arguments), world.deliveries()


class World:
    """The clients of one sequence, with one method per operation."""

    def __init__(self, port, name):
        self.port, self.name, self.clients, self.wills = port, name, {}, {}
        self.observer = Client(port, 4)
        self.observer.connect(name)
        self.observer.subscribe(f"{name}/#", 1)

    def connect(self, who, version, clean, expiry, will):
        if who in self.clients and self.wills.get(who):
            # mosquitto does not publish the will at every takeover.
            self.leave(who, False)
        client = Client(self.port, version)
        answer = client.connect(f"{self.name}-{who}", clean, expiry, will and self._scoped(will))
        if who in self.clients:
            self.clients[who].close()
        self.clients[who], self.wills[who] = client, will
        client.subscribe(f"marker/{self.name}/{who}", 1)
        return answer

    def leave(self, who, gracefully):
        self.clients.pop(who).leave(gracefully)
        if (will := self.wills.pop(who)) and not gracefully:
            self.observer.wait_for(will.payload)

    def publish(self, who, *messages):
        return self.clients[who].publish(*map(self._scoped, messages))

    def subscribe(self, who, topic_filter, options):
        properties = {"SubscriptionIdentifier": FILTERS.index(topic_filter) + 1}
        return self.clients[who].subscribe(f"{self.name}/{topic_filter}", options, properties)

    def unsubscribe(self, who, topic_filter):
        return self.clients[who].unsubscribe(f"{self.name}/{topic_filter}")

    def withhold(self, who):
        self.clients[who].withholds = lambda message: message.payload != "marker"

    def deliveries(self):
        """What each client has received since the last call. A marker shows that nothing more is on its way."""
        for client in self.clients.values():
            client.flush()
        self.observer.publish(*(Message(f"marker/{self.name}/{who}", "marker", 1) for who in ["", *self.clients]))
        seen = {}
        for who, client in self.clients.items():
            client.wait_for("marker")
            client.flush()
            messages = [message for message in client.received if message.payload != "marker"]
            client.received.clear()
            # MQTT orders the messages of one topic and QoS.
            messages.sort(key=lambda message: (message.topic, message.qos))
            seen[who] = merge_overlapping(messages) if client.version == 5 else messages
        return seen

    def close(self):
        for client in [self.observer, *self.clients.values()]:
            client.close()

    def _scoped(self, message):
        return message._replace(topic=f"{self.name}/{message.topic}")


def merge_overlapping(messages):
    """mosquitto sends a copy per subscription, Mainstem one with all identifiers. A duplicate repeats an identifier."""
    merged = []
    for message in messages:
        identifiers = message.properties.pop("SubscriptionIdentifier", [])
        known = next((known for other, known in merged if other == message), None)
        if known is None:
            merged.append((message, known := []))
        if not message.dup:
            known[:] = sorted(known + identifiers)
    return merged
