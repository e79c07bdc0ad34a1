"""Single Kafka requests, built on kafka-python's message classes."""

import gzip
import socket
import struct
import time

from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka.record.default_records import DefaultRecordBatch
from kafka.record.util import calc_crc32c, encode_varint

TIMEOUT_MS = 60_000
TOPIC = 2
GZIP, TRANSACTIONAL = 1, 16
MESSAGES = vars(admin) | vars(consumer) | vars(metadata) | vars(producer) | vars(sasl)


def until(what, probe, seconds=60):
    deadline = time.monotonic() + seconds
    while not (result := probe()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)
    return result


def varint(number):
    out = bytearray()
    encode_varint(number, out.append)
    return bytes(out)


def sized(data):
    return varint(-1) if data is None else varint(len(data)) + data


def batch(records, attributes=0, writer=(-1, -1, -1), max_timestamp=None, damage=lambda body: body):
    """Encodes (timestamp, key, value) records. `writer` is the producer ID, its epoch and the first sequence."""
    first, count = records[0][0], len(records)
    body = b"".join(
        sized(b"\0" + varint(timestamp - first) + varint(number) + sized(key) + sized(value) + b"\0")
        for number, (timestamp, key, value) in enumerate(records)
    )
    latest = max_timestamp or max(record[0] for record in records)
    signed = struct.pack(">hiqqqhii", attributes, count - 1, first, latest, *writer, count)
    signed += damage(gzip.compress(body) if attributes & GZIP else body)
    return struct.pack(">qiibI", 0, len(signed) + 9, -1, 2, calc_crc32c(signed)) + signed


def batches(fetched):
    """The complete batches of a fetched partition."""
    data, found = bytes(fetched.records or b""), []
    while len(data) >= (end := 12 + int.from_bytes(data[8:12])):
        found.append(DefaultRecordBatch(data[:end]))
        data = data[end:]
    return found


def _build(kind, version, values):
    fields = [field for field in kind.fields.values() if field.for_version_q(version)]
    named = {}
    for field, value in zip(fields, values, strict=False):
        is_nested = value and field.is_struct_array()
        named[field.name] = [_build(field.data_class, version, item) for item in value] if is_nested else value
    return kind(**named)


class Connection:
    """Takes a request's fields in wire order, with tuples for structures."""

    def __init__(self, address):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), TIMEOUT_MS / 1000)
        self.input = self.socket.makefile("rb")

    def send(self, api, version, *values):
        request = _build(MESSAGES[f"{api}Request"], version, values)
        request.API_VERSION = version
        request.with_header()
        self.socket.sendall(request.encode(header=True, framed=True))
        self.pending = api, version

    def receive(self):
        api, version = self.pending
        frame = self.input.read(int.from_bytes(self.input.read(4)))
        return MESSAGES[f"{api}Response"].decode(frame, version=version, header=True)

    def call(self, api, version, *values):
        self.send(api, version, *values)
        return self.receive()

    def create(self, topic, settings=None, partitions=1, replicas=1, validate_only=False):
        wanted = (topic, partitions, replicas, [], list((settings or {}).items()))
        return self.call("CreateTopics", 5, [wanted], TIMEOUT_MS, validate_only).topics[0]

    def alter(self, topic, changes, validate_only=False):
        """`changes` are (name, operation, value)."""
        return self.call("IncrementalAlterConfigs", 0, [(TOPIC, topic, changes)], validate_only).responses[0].error_code

    def settings(self, topic):
        configs = self.call("DescribeConfigs", 3, [(TOPIC, topic, [])]).results[0].configs
        return {config.name: (config.value, config.config_source) for config in configs}

    def partitions(self, topic):
        found = self.call("Metadata", 7, [(topic,)], False).topics[0].partitions
        return sorted(found, key=lambda partition: partition.partition_index)

    def produce(self, topic, data, partition=0, transaction=None, acks=-1, timeout_ms=TIMEOUT_MS):
        response = self.call("Produce", 8, transaction, acks, timeout_ms, [(topic, [(partition, data)])])
        return response.responses[0].partition_responses[0]

    def fetch(self, topic, offset, partition=0, epoch=-1, isolation=0, min_bytes=0, max_bytes=1 << 20):
        wanted = [(topic, [(partition, epoch, offset, -1, max_bytes)])]
        response = self.call("Fetch", 11, -1, 2 * TIMEOUT_MS, min_bytes, max_bytes, isolation, 0, -1, wanted, [], "")
        return response.responses[0].partitions[0]

    def offset(self, topic, timestamp, partition=0, epoch=-1, isolation=0):
        response = self.call("ListOffsets", 7, -1, isolation, [(topic, [(partition, epoch, timestamp)])])
        return response.topics[0].partitions[0]

    def epoch_end(self, topic, epoch, partition=0):
        return self.call("OffsetForLeaderEpoch", 3, -1, [(topic, [(partition, -1, epoch)])]).topics[0].partitions[0]

    def delete_records(self, topic, offset, partition=0):
        return self.call("DeleteRecords", 1, [(topic, [(partition, offset)])], TIMEOUT_MS).topics[0].partitions[0]

    def await_coordinator(self, group):
        until("a coordinator", lambda: self.call("FindCoordinator", 2, group, 0).error_code == 0)
        until("its groups", lambda: self.call("OffsetFetch", 5, group, None).error_code == 0)

    def send_join(self, group, topic, member="", instance=None, session_ms=TIMEOUT_MS, user_data=b""):
        subscription = struct.pack(f">hih{len(topic)}si", 0, 1, len(topic), topic.encode(), len(user_data)) + user_data
        self.send(
            "JoinGroup", 5, group, session_ms, TIMEOUT_MS, member, instance, "consumer", [("range", subscription)]
        )

    def commit(self, group, topic, offset, partition=0, generation=-1, member="", note=""):
        wanted = [(topic, [(partition, offset, -1, note)])]
        return self.call("OffsetCommit", 7, group, generation, member, None, wanted).topics[0].partitions[0].error_code

    def committed(self, group):
        return {
            (topic.name, partition.partition_index): (partition.committed_offset, partition.metadata)
            for topic in self.call("OffsetFetch", 5, group, None).topics
            for partition in topic.partitions
        }
