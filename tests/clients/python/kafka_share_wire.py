"""Share group requests (KIP-932), which kafka-python lacks, and a member that sends them."""

import io
import struct
import time
import uuid
from types import SimpleNamespace

import kafka_wire
from checks import expect, expect_equal
from kafka_wire import batch, batches, until

GROUP = 32
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
OPEN, CLOSE = 0, -1
LOCK_MS = "share.record.lock.duration.ms"
COUNT_LIMIT = "share.delivery.count.limit"
MAX_LOCKS = "share.partition.max.record.locks"
RESET = "share.auto.offset.reset"
COORDINATOR_ERRORS = {14, 15, 16}
UNKNOWN_MEMBER_ID = 25

# A type is a `struct` format, `str`, `bytes`, or a list of one type. Structures are tuples in requests, and
# dictionaries in responses, where a tuple marks a nullable one.
UUID = "16s"
ERROR = {"error": "h", "message": str}
HEAD = {"throttle_ms": "i"} | ERROR
ACKS = [(UUID, [("i", [("q", "q", ["b"])])])]
LEADER = {"leader": {"id": "i", "epoch": "i"}}
ACQUIRED = {"records": bytes, "acquired": [{"first": "q", "last": "q", "count": "h"}]}
FETCHED = {"index": "i"} | ERROR | {"ack_error": "h", "ack_message": str} | LEADER | ACQUIRED
ENDPOINTS = {"endpoints": [{"id": "i", "host": str, "port": "i", "rack": str}]}
ASSIGNMENT = ({"topics": [{"id": UUID, "partitions": ["i"]}]},)
MEMBER = {"id": str, "rack": str, "epoch": "i", "client": str, "host": str, "subscribed": [str]}
MEMBER |= {"assignment": {"topics": [{"id": UUID, "name": str, "partitions": ["i"]}]}}
DESCRIBED = {"name": str, "state": str, "epoch": "i", "assignment_epoch": "i", "assignor": str, "members": [MEMBER]}
OFFSET = {"index": "i", "start": "q", "epoch": "i", "lag": "q"} | ERROR
TOPIC = {"name": str, "id": UUID}
# The key, version, request and response of each API.
APIS = {
    "ShareGroupHeartbeat": (
        (76, 1),
        (str, str, "i", str, [str]),
        HEAD | {"member": str, "epoch": "i", "interval_ms": "i", "assignment": ASSIGNMENT},
    ),
    "ShareGroupDescribe": (
        (77, 1),
        ([str], "?"),
        {"throttle_ms": "i", "groups": [ERROR | DESCRIBED | {"operations": "i"}]},
    ),
    "ShareFetch": (
        (78, 2),
        (str, str, "i", "i", "i", "i", "i", "i", "b", "?", ACKS, [(UUID, ["i"])]),
        HEAD | {"lock_ms": "i", "topics": [{"id": UUID, "partitions": [FETCHED]}]} | ENDPOINTS,
    ),
    "ShareAcknowledge": (
        (79, 2),
        (str, str, "i", "?", ACKS),
        HEAD | {"lock_ms": "i", "topics": [{"id": UUID, "partitions": [{"index": "i"} | ERROR | LEADER]}]} | ENDPOINTS,
    ),
    "DescribeShareGroupOffsets": (
        (90, 1),
        ([(str, [(str, ["i"])])],),
        {"throttle_ms": "i", "groups": [{"name": str, "topics": [TOPIC | {"partitions": [OFFSET]}]} | ERROR]},
    ),
    "AlterShareGroupOffsets": (
        (91, 0),
        (str, [(str, [("i", "q")])]),
        HEAD | {"topics": [TOPIC | {"partitions": [{"index": "i"} | ERROR]}]},
    ),
    "DeleteShareGroupOffsets": ((92, 0), (str, [(str,)]), HEAD | {"topics": [TOPIC | ERROR]}),
}


def _encode_length(value):
    number, out = 0 if value is None else len(value) + 1, b""
    while number > 127:
        number, out = number >> 7, out + bytes([number & 127 | 128])
    return out + bytes([number])


def _encode(kind, value):
    if kind is str:
        return _encode_length(value) + (value or "").encode("ascii")
    if isinstance(kind, list):
        return _encode_length(value) + b"".join(_encode(kind[0], item) for item in value or [])
    if isinstance(kind, tuple):
        return b"".join(_encode(*field) for field in zip(kind, value, strict=True)) + b"\0"
    return struct.pack(f">{kind}", value)


def _decode_varint(data):
    byte = data.read(1)[0]
    return byte if byte < 128 else byte - 128 + (_decode_varint(data) << 7)


def _decode(kind, data):
    if isinstance(kind, str):
        return struct.unpack(f">{kind}", data.read(struct.calcsize(f">{kind}")))[0]
    if isinstance(kind, tuple):
        return _decode(kind[0], data) if _decode("b", data) > 0 else None
    if isinstance(kind, dict):
        fields = SimpleNamespace(**{name: _decode(field, data) for name, field in kind.items()})
        expect_equal(_decode_varint(data), 0, "tagged fields")
        return fields
    if (length := _decode_varint(data) - 1) < 0:
        return None
    if isinstance(kind, list):
        return [_decode(kind[0], data) for _ in range(length)]
    return data.read(length).decode() if kind is str else data.read(length)


def partitions(response):
    return [partition for topic in response.topics for partition in topic.partitions]


def error(response):
    """The first error of a response or its partitions, or 0."""
    parts = [response, *partitions(response)]
    return next((code for part in parts for code in (part.error, getattr(part, "ack_error", 0)) if code), 0)


def deliveries(response):
    """Returns (partition, offset, delivery count, value) for each acquired record, as an application gets them."""
    return [
        (partition.index, record.offset, span.count, record.value)
        for partition in partitions(response)
        for one in batches(partition)
        if not one.is_control_batch
        for record in one
        for span in partition.acquired
        if span.first <= record.offset <= span.last
    ]


class Connection(kafka_wire.Connection):
    """Logs in as `user`, whose password is its name."""

    def __init__(self, address, user=None):
        super().__init__(address)
        self.address, self.user = address, user
        if user:
            self.call("SaslHandshake", 1, "PLAIN")
            expect_equal(self.call("SaslAuthenticate", 1, f"\0{user}\0{user}".encode()).error_code, 0, "logging in")

    def close(self):
        self.input.close()
        self.socket.close()

    def send_share(self, api, *values):
        key_and_version, request, self.response = APIS[api]
        frame = struct.pack(">hhih5sb", *key_and_version, 0, 5, b"share", 0) + _encode(request, values)
        self.socket.sendall(len(frame).to_bytes(4) + frame)

    def receive_share(self):
        frame = self.input.read(int.from_bytes(self.input.read(4)))
        expect(frame, "the connection was closed")
        data = io.BytesIO(frame[5:])
        response = _decode(self.response, data)
        expect_equal(data.read(), b"", "after the response")
        return response

    def share(self, api, *values):
        self.send_share(api, *values)
        return self.receive_share()

    def coordinator(self, group):
        node = until("a coordinator", lambda: (found := self.call("FindCoordinator", 2, group, 0)).port > 0 and [found])
        return Connection(f"{node[0].host}:{node[0].port}", self.user)

    def topic_id(self, topic):
        return self.call("Metadata", 12, [(None, topic)], False).topics[0].topic_id.bytes

    def leader(self, topic):
        """Connects to the leader of partition 0, once that serves it."""

        def attempt():
            metadata = self.call("Metadata", 7, [(topic,)], False)
            leaders = [one.leader_id for one in metadata.topics[0].partitions if one.partition_index == 0]
            for node in metadata.brokers:
                if node.node_id in leaders:
                    try:
                        connection = Connection(f"{node.host}:{node.port}", self.user)
                    except ConnectionRefusedError:
                        return None
                    return connection.offset(topic, -1).error_code == 0 and connection

        return until("a leader", attempt)

    def append(self, topic, count=1, partition=0, attributes=0, age_ms=0, value=b"value"):
        """Produces one batch, and returns its first offset."""
        records = [(int(time.time() * 1000) - age_ms, b"key", value)] * count
        response = self.produce(topic, batch(records, attributes), partition)
        expect_equal(response.error_code, 0, f"producing to {topic}")
        return response.base_offset

    def configure(self, group, settings, validate_only=False):
        """A value of None deletes a setting. Returns the error code."""
        changes = [(name, 1, None) if value is None else (name, 0, str(value)) for name, value in settings.items()]
        return self.call("IncrementalAlterConfigs", 1, [(GROUP, group, changes)], validate_only).responses[0].error_code

    def group_settings(self, group):
        configs = self.call("DescribeConfigs", 4, [(GROUP, group, None)]).results[0].configs
        return {config.name: (config.value, config.config_source) for config in configs}

    def create_queue(self, name, settings=None, topic_settings=None, partitions=1, replicas=1):
        """Creates a topic, and sets up a group of the same name to read it from the start."""
        expect_equal(self.create(name, topic_settings, partitions, replicas).error_code, 0, f"creating {name}")
        self.leader(name).close()
        self.set_up_group(name, settings)
        return name

    def set_up_group(self, group, settings=None):
        settings = {RESET: "earliest"} | (settings or {})

        def is_configured():
            if self.coordinator(group).call("OffsetFetch", 5, group, None).error_code:
                return False
            code = self.configure(group, settings)
            expect(code == 0 or code in COORDINATOR_ERRORS, f"configuring {group}: {code}")
            return code == 0

        until(f"a coordinator of {group}", is_configured)
        wanted = {(name, (str(value), 8)) for name, value in settings.items() if value is not None}
        until("the settings", lambda: wanted <= self.group_settings(group).items())

    def describe(self, group):
        return self.share("ShareGroupDescribe", [group], False).groups[0]

    def progress(self, group, topics=None):
        """Returns the start offset and lag of each (topic, partition)."""
        found = self.share("DescribeShareGroupOffsets", [(group, topics)]).groups[0].topics
        return {(topic.name, one.index): (one.start, one.lag) for topic in found for one in topic.partitions}

    def reset(self, group, topic, offset, partition=0):
        return error(self.share("AlterShareGroupOffsets", group, [(topic, [(partition, offset)])]))


class Member:
    """A member that reads one topic from the leader of its partition 0. The group is named after it by default."""

    def __init__(self, broker, topic, group=None, partitions=1):
        self.topic, self.group, self.id = topic, group or topic, uuid.uuid4().hex[:22]
        self.topic_id, self.member_epoch, self.assigned, self.epoch = broker.topic_id(topic), 0, [], OPEN
        self.coordinator = broker.coordinator(self.group)
        self.await_assignment(partitions)
        self.leader = broker.leader(topic)

    def heartbeat(self, epoch):
        return self.coordinator.share(
            "ShareGroupHeartbeat", self.group, self.id, epoch, None, None if epoch else [self.topic]
        )

    def _heartbeat_or_reconnect(self, epoch):
        """Returns None, after finding the coordinator again, if it has changed."""
        response = self.heartbeat(epoch)
        if response.error in COORDINATOR_ERRORS:
            self.coordinator = self.coordinator.coordinator(self.group)
            return None
        return response

    def await_assignment(self, count):
        def is_assigned():
            response = self._heartbeat_or_reconnect(self.member_epoch)
            if response is None:
                return False
            expect_equal(response.error, 0, "a heartbeat")
            self.member_epoch = response.epoch
            if response.assignment:
                self.assigned = sorted(partitions(response.assignment))
            return len(self.assigned) == count

        until("an assignment", is_assigned)

    def _next_epoch(self, epoch):
        """An explicit epoch leaves the count alone."""
        if epoch is None:
            epoch, self.epoch = self.epoch, self.epoch + 1
        return epoch

    def send_fetch(self, *acks, epoch=None, wait_ms=50, max_bytes=1 << 20, records=500, exact=False, renew=False):
        """`acks` are (first offset, last offset, types) in partition 0."""
        topics = [(self.topic_id, [(index, [] if index else acks) for index in self.assigned])]
        limits = [0] * 5 if renew else [wait_ms, 1, max_bytes, records, records]
        epoch = self._next_epoch(epoch)
        self.leader.send_share("ShareFetch", self.group, self.id, epoch, *limits, exact, renew, topics, [])

    def fetch(self, *acks, **options):
        self.send_fetch(*acks, **options)
        return self.leader.receive_share()

    def acknowledge(self, *acks, epoch=None, renew=False, partition=0):
        """Returns the error code."""
        topics = [(self.topic_id, [(partition, acks)])] if acks else []
        return error(self.leader.share("ShareAcknowledge", self.group, self.id, self._next_epoch(epoch), renew, topics))

    def settle(self, first, last, *types):
        expect_equal(self.acknowledge((first, last, types), renew=RENEW in types), 0, f"acknowledging {first}-{last}")

    def take(self, count=1, **options):
        """Fetches until it has at least `count` deliveries."""
        got = []

        def has_enough():
            response = self.fetch(**options)
            expect_equal(error(response), 0, "fetching")
            got.extend(deliveries(response))
            return len(got) >= count

        until(f"{count} records of {self.topic}", has_enough, 30)
        return got

    def expect(self, offsets, count=1, **options):
        """The next records are exactly `offsets`. `count` is their delivery count, or a list with one for each."""
        wanted = list(zip(offsets, count if isinstance(count, list) else [count] * len(offsets), strict=True))
        expect_equal(sorted(got[1:3] for got in self.take(len(wanted), **options)), wanted, "offsets and counts")

    def expect_nothing(self):
        """No record is available: a new one is the next to arrive. Accepts that one."""
        offset = self.leader.append(self.topic)
        self.expect([offset])
        self.settle(offset, offset, ACCEPT)

    def _progress_or_reconnect(self):
        """Finds the coordinator again if there is no progress, which is what a former coordinator reports."""
        if not (progress := self.coordinator.progress(self.group)):
            self.coordinator = self.coordinator.coordinator(self.group)
        return progress

    def await_progress(self, start, lag):
        wanted = {(self.topic, 0): (start, lag)}
        until(f"progress {wanted}", lambda: self._progress_or_reconnect() == wanted, 30)

    def await_lag(self, lag):
        """Kafka's start offset trails the acknowledgements, but its lag is exact."""
        until(f"a lag of {lag}", lambda: self.coordinator.progress(self.group)[self.topic, 0][1] == lag, 30)

    def leave(self):
        if self.epoch != OPEN:
            expect_equal(self.acknowledge(epoch=CLOSE), 0, "closing the session")
        if response := self._heartbeat_or_reconnect(CLOSE):
            expect_equal((response.error, response.epoch), (0, CLOSE), "leaving")
        else:
            # The former coordinator may have stored the departure before it lost its leadership.
            response = until("a coordinator", lambda: self._heartbeat_or_reconnect(CLOSE))
            expect(response.error in (0, UNKNOWN_MEMBER_ID), f"leaving: {response.error}")
