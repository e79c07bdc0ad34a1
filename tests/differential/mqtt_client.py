"""A synchronous MQTT client that shows packets as they are, and can withhold acknowledgements."""

import itertools
import socket
from typing import NamedTuple

from paho.mqtt.packettypes import PacketTypes as Type
from paho.mqtt.properties import Properties, VariableByteIntegers
from runner import HOST


class Message(NamedTuple):
    topic: str
    payload: str
    qos: int = 0
    retain: bool = False
    properties: dict | None = None
    dup: bool = False


def text(value):
    return len(value.encode()).to_bytes(2) + value.encode()


class Client:
    def __init__(self, port, version):
        self.version = version
        self.received = []
        self.withholds = lambda message: False
        self._socket = socket.create_connection((HOST, port), 20)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = self._socket.makefile("rb")
        self._ids = (number.to_bytes(2) for number in itertools.count(1))
        self._unreleased = set()

    def connect(self, client_id, clean=True, expiry=0, will=None):
        """Returns Session Present and the reason code."""
        flags, payload = clean << 1, text(client_id)
        if will:
            flags |= 4 | will.qos << 3 | will.retain << 5
            payload += self._properties(Type.WILLMESSAGE, will.properties) + text(will.topic) + text(will.payload)
        properties = self._properties(Type.CONNECT, {"SessionExpiryInterval": expiry})
        self._send(0x10, text("MQTT") + bytes([self.version, flags, 1, 0]) + properties + payload)
        kind, body = self.read()
        assert kind == Type.CONNACK, f"packet type {kind} before CONNACK"
        return tuple(body[:2])

    def publish(self, *messages):
        """Pipelines messages of one QoS, and returns whether each acknowledged one was accepted."""
        qos = messages[0].qos
        for message in messages:
            head = text(message.topic) + (next(self._ids) if qos else b"")
            body = head + self._properties(Type.PUBLISH, message.properties) + message.payload.encode()
            self._send(0x30 | qos << 1 | message.retain, body)
        answers = [self._expect(Type.PUBLISH + qos) for _ in messages if qos]
        for answer in answers if qos == 2 else []:
            self._send(0x62, answer[:2])
            self._expect(Type.PUBCOMP)
        return [answer[2:3] < b"\x80" for answer in answers]

    def subscribe(self, topic_filter, options, properties=None):
        options &= 0xFF if self.version == 5 else 3
        head = next(self._ids) + self._properties(Type.SUBSCRIBE, properties)
        self._send(0x82, head + text(topic_filter) + bytes([options]))
        return self._expect(Type.SUBACK)[2:]

    def unsubscribe(self, topic_filter):
        self._send(0xA2, next(self._ids) + self._properties(Type.UNSUBSCRIBE, None) + text(topic_filter))
        return self._expect(Type.UNSUBACK)[2:]

    def flush(self):
        """Returns once the broker has handled everything that was sent."""
        while self._unreleased:
            self.read()
        self._send(0xC0, b"")
        self._expect(Type.PINGRESP)

    def wait_for(self, payload):
        while not any(message.payload == payload for message in self.received):
            self.read()

    def leave(self, gracefully):
        if gracefully:
            self._send(0xE0, b"")
        self._socket.shutdown(socket.SHUT_WR)
        self._reader.read()
        self.close()

    def close(self):
        self._reader.close()
        self._socket.close()

    def read(self):
        head = self._reader.read(2)
        if not head:
            raise ConnectionError("the broker closed the connection")
        while head[-1] & 0x80:
            head += self._reader.read(1)
        kind, body = head[0] >> 4, self._reader.read(VariableByteIntegers.decode(head[1:])[0])
        if kind == Type.PUBLISH:
            self._receive(head[0], body)
        elif kind == Type.PUBREL:
            self._unreleased.discard(body[:2])
            self._send(0x70, body[:2])
        return kind, body

    def _receive(self, flags, body):
        qos, topic_end = flags >> 1 & 3, 2 + int.from_bytes(body[:2])
        packet_id, rest = body[topic_end : topic_end + 2], body[topic_end + 2 * bool(qos) :]
        properties = Properties(Type.PUBLISH)
        if self.version == 5:
            rest = rest[properties.unpack(rest)[1] :]
        topic = body[2:topic_end].decode()
        message = Message(topic, rest.decode(), qos, bool(flags & 1), properties.json(), bool(flags & 8))
        self.received.append(message)
        if qos and not self.withholds(message):
            self._send((Type.PUBLISH + qos) << 4, packet_id)
            if qos == 2:
                self._unreleased.add(packet_id)

    def _expect(self, wanted):
        while (packet := self.read())[0] != wanted:
            assert packet[0] in (Type.PUBLISH, Type.PUBREL), f"unexpected packet {packet}"
        return packet[1]

    def _properties(self, kind, values):
        properties = Properties(kind)
        for name, value in (values or {}).items():
            setattr(properties, name, value)
        return properties.pack() if self.version == 5 else b""

    def _send(self, first, body):
        self._socket.sendall(bytes([first]) + VariableByteIntegers.encode(len(body)) + body)
