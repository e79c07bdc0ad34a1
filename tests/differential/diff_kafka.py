"""Kafka: topic administration, records, transactions and classic groups, request by request."""

import sys
import time
from contextlib import contextmanager

import runner

sys.path.append(str(runner.ROOT / "tests/clients/python"))
from kafka_wire import GZIP, TIMEOUT_MS, TRANSACTIONAL, Connection, batch, batches, until  # noqa: E402

LIBRARIES = runner.CACHE / "kafka/4.3.1"
JAVA = {"JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1"}
PEER_SETTINGS = [
    "group.initial.rebalance.delay.ms=0",
    "log.retention.ms=-1",
    # A fetch ends with its segment, and the old timestamps used here would start new ones.
    f"log.roll.ms={1 << 62}",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "transaction.state.log.replication.factor=1",
    "transaction.state.log.min.isr=1",
]
SETTINGS = {
    "cleanup.policy": ["compact", "delete", "delete, compact", "", "keep"],
    "compression.type": ["gzip", "uncompressed", "producer", "rar"],
    "max.message.bytes": ["1000", "5000000", "many"],
    "retention.bytes": ["-1", "10000000"],
    "retention.ms": ["-1", "9223372036854775807", "-2"],
    "min.insync.replicas": ["0", "1", "2"],
    "min.cleanable.dirty.ratio": ["1", "0.25", "2"],
    "message.timestamp.before.max.ms": ["3600000", "9223372036854775807"],
    "unclean.leader.election.enable": ["TRUE", "false", "yes"],
    "leader.replication.throttled.replicas": ["0:1", "", "x"],
    "unknown": ["1"],
}
REBALANCE_IN_PROGRESS, MEMBER_ID_REQUIRED = 27, 79


@contextmanager
def start_peer(directory, *settings):
    port = runner.free_port()
    command = [runner.ROOT / "benches/kafka/start", LIBRARIES, port, directory, *PEER_SETTINGS, *settings]
    with runner.server(command, directory, lambda: runner.is_listening(port), JAVA):
        yield port


def generate(rng):
    def pick(*choices):
        return rng.choice(choices)

    def setting():
        name = pick(*SETTINGS)
        return name, pick(*SETTINGS[name])

    def records():
        return [
            (rng.randrange(1, 100), pick(b"a", b"b", b"", None), pick(None, 0, 5, 1500)) for _ in range(pick(1, 2, 5))
        ]

    def partition():
        return pick(0, 0, 0, 0, 1, 2)

    def mostly(usual, *others):
        return usual if rng.random() < 0.7 else pick(*others)

    kinds = [
        (
            2,
            lambda: ("create", mostly({}, dict([setting()])), mostly(2, 0, 1), mostly(1, 0, 2, 7), mostly(False, True)),
        ),
        (0.3, lambda: ("recreate", dict([setting()]))),
        (3, lambda: ("alter", *setting(), mostly(0, 1, 2, 3), mostly(False, True))),
        (1, lambda: ("grow", pick(1, 2, 3), mostly(False, True))),
        (6, lambda: ("produce", partition(), records(), pick(0, GZIP), mostly(None, -1, 500))),
        (3, lambda: ("produce_idempotent", pick(0, 1), mostly(0, -1, -6, 1))),
        (2, lambda: ("transaction", pick(True, False), rng.randrange(100))),
        (6, lambda: ("fetch", partition(), rng.randrange(-1, 12), mostly(0, 1))),
        (4, lambda: ("offset", partition(), pick(-1, -2, -3, rng.randrange(110), rng.randrange(110)))),
        (1, lambda: ("epoch_end", partition(), pick(0, 1))),
        (1, lambda: ("delete_records", partition(), rng.randrange(-1, 8))),
        (
            3,
            lambda: (
                "join",
                pick("a", "b", "static1", "static2"),
                mostly(TIMEOUT_MS, 5999, 1_800_001),
                rng.randbytes(1),
            ),
        ),
        (2, lambda: ("leave", pick("a", "b", "static1", "static2"))),
        (
            3,
            lambda: (
                "commit",
                pick("a", "static1", None),
                mostly(0, 1),
                partition(),
                rng.randrange(20),
                mostly(1, 5000),
            ),
        ),
        (1, lambda: ("delete_offset", partition())),
        (1, lambda: ("delete_group",)),
    ]
    weights, makers = zip(*kinds, strict=True)
    return [("create", {}, 2, 1, False)] + [make() for make in rng.choices(makers, weights, k=60)]


def run(port, name, operations):
    session = Session(f"{runner.HOST}:{port}", name)
    for kind, *arguments in operations:
        yield getattr(session, kind)(*arguments)


class Session:
    """One topic, group and transactional ID, all called `name`."""

    def __init__(self, address, name):
        self.address, self.name, self.broker = address, name, Connection(address)
        self.broker.await_coordinator(name)
        self.members, self.generation, self.sequences = {}, 0, {}
        # Partitions with records that Kafka's time index still knows, although no consumer gets them.
        self.has_hidden_records = set()
        self.producer = self.retry("InitProducerId", 1, None, TIMEOUT_MS).producer_id

    def retry(self, *request):
        """Repeats a request while its coordinator is loading or busy."""

        def attempt():
            response = self.broker.call(*request)
            return response.error_code not in (14, 15, 16, 51) and [response]

        return until(request[0], attempt)[0]

    def settle(self):
        """Kafka's broker applies confirmed changes later, in order. Returns the topic's state."""
        barrier = f"barrier-{time.monotonic_ns()}"
        self.broker.create(barrier)
        until("the metadata", lambda: self.broker.offset(barrier, -1).error_code == 0)
        settings = self.broker.settings(self.name)
        own = {name: value for name, (value, source) in settings.items() if source == 1}
        return len(self.broker.partitions(self.name)), own, " ".join(sorted(settings))

    def epoch(self, partition):
        found = self.broker.partitions(self.name)
        return found[partition].leader_epoch if partition < len(found) else 0

    def create(self, settings, partitions, replicas, validate_only):
        # A dry run under another name gets past the check for an existing topic.
        name = f"{self.name}-dry" if validate_only else self.name
        code = self.broker.create(name, settings, partitions, replicas, validate_only).error_code
        # With several faults, brokers may report any of them.
        has_several = bool(settings) + (partitions == 0) + (replicas != 1) > 1
        return code != 0 if has_several else code, self.settle()

    def recreate(self, settings):
        self.broker.call("DeleteTopics", 3, [self.name], TIMEOUT_MS)
        self.sequences, self.has_hidden_records = {}, set()
        return self.settle(), self.create(settings, 1, 1, False), self.create({}, 2, 1, False), self.offsets()

    def alter(self, name, value, operation, validate_only):
        change = (name, operation, None if operation == 1 else value)
        return self.broker.alter(self.name, [change], validate_only), self.settle()

    def grow(self, count, validate_only):
        response = self.broker.call("CreatePartitions", 1, [(self.name, count, None)], TIMEOUT_MS, validate_only)
        return response.results[0].error_code, self.settle()

    def append(self, data, partition, transaction=None):
        result = self.broker.produce(self.name, data, partition, transaction)
        return result.error_code, result.base_offset, [error.batch_index for error in result.record_errors]

    def produce(self, partition, records, codec, max_timestamp):
        records = [(timestamp, key, None if size is None else bytes(size)) for timestamp, key, size in records]
        return self.append(batch(records, codec, max_timestamp=max_timestamp), partition)

    def produce_idempotent(self, partition, jump):
        expected = self.sequences.get(partition, 0)
        sequence = max(0, expected + jump) if expected else 0
        result = self.append(batch([(50, b"key", b"once")], writer=(self.producer, 0, sequence)), partition)
        self.sequences[partition] = expected + (result[0] == 0 and sequence == expected)
        return result

    def transaction(self, commits, offset):
        name, call = self.name, self.broker.call
        self.retry("FindCoordinator", 2, name, 1)
        started = self.retry("InitProducerId", 1, name, TIMEOUT_MS)
        writer = started.producer_id, started.producer_epoch
        call("AddPartitionsToTxn", 1, name, *writer, [(name, [0])])
        record = (50, b"key", b"committed" if commits else b"aborted")
        seen = [self.append(batch([record], TRANSACTIONAL, (*writer, 0)), 0, name), self.fetch(0, 0, 0)]
        self.retry("AddOffsetsToTxn", 1, name, *writer, name)
        call("TxnOffsetCommit", 1, name, name, *writer, [(name, [(0, offset, "")])])
        seen += [self.offsets(), self.retry("EndTxn", 1, name, *writer, commits).error_code]
        # This waits for the markers, and fences the producer.
        self.retry("InitProducerId", 1, name, TIMEOUT_MS)
        self.has_hidden_records.add(0)
        return seen, self.offsets(), self.retry("EndTxn", 2, name, *writer, commits).error_code

    def fetch(self, partition, offset, epoch_lead):
        epoch = self.epoch(partition)
        fetched = self.broker.fetch(self.name, offset, partition, epoch + epoch_lead, isolation=1)
        if fetched.error_code:
            return fetched.error_code
        records = []
        for one in batches(fetched):
            # A partly deleted batch is rebuilt without compression.
            header = (one.compression_type, one.max_timestamp) if one.base_offset >= fetched.log_start_offset else None
            # Kafka leaves it to the client to drop aborted records.
            records += [
                (
                    record.offset,
                    record.timestamp,
                    record.key,
                    record.value and len(record.value),
                    one.leader_epoch - epoch,
                    header,
                )
                for record in one
                if record.offset >= offset and not one.is_control_batch
                if not (fetched.aborted_transactions and record.value == b"aborted")
            ]
        return fetched.log_start_offset, fetched.last_stable_offset, fetched.high_watermark, records

    def offset(self, partition, timestamp):
        if timestamp not in (-1, -2) and partition in self.has_hidden_records:
            return None
        found = self.broker.offset(self.name, timestamp, partition)
        return found.error_code, found.offset, found.timestamp

    def epoch_end(self, partition, epoch_lead):
        found = self.broker.epoch_end(self.name, self.epoch(partition) + epoch_lead, partition)
        return found.error_code, found.end_offset

    def delete_records(self, partition, offset):
        self.has_hidden_records.add(partition)
        result = self.broker.delete_records(self.name, offset, partition)
        return result.error_code, result.low_watermark

    def offsets(self):
        return self.broker.committed(self.name)

    def describe(self):
        group = self.broker.call("DescribeGroups", 4, [self.name]).groups[0]
        return group.group_state, sorted(bytes(member.member_assignment) for member in group.members)

    def start_join(self, who, member, **options):
        connection = Connection(self.address)
        connection.send_join(self.name, self.name, member, who if "static" in who else None, **options)
        return connection

    def join(self, who, session_ms, user_data):
        if session_ms != TIMEOUT_MS:
            return self.start_join(who, "", session_ms=session_ms).receive().error_code
        if who in self.members and "static" not in who:
            return self.broker.call("Heartbeat", 2, self.name, self.generation, self.members[who]).error_code
        joining = self.start_join(who, "", user_data=user_data)
        if who in self.members:
            joined = joining.receive()
            fenced = self.broker.call("Heartbeat", 3, self.name, self.generation, self.members[who], who).error_code
            self.members[who] = joined.member_id
            return joined.error_code, joined.generation_id - self.generation, fenced, self.describe()
        if "static" not in who:
            promised = joining.receive()
            assert promised.error_code == MEMBER_ID_REQUIRED
            joining = self.start_join(who, promised.member_id)
        return self.rebalance({who: joining})

    def rebalance(self, joining):
        if self.members:
            heartbeat = ("Heartbeat", 2, self.name, self.generation, min(self.members.values()))
            until("a rebalance", lambda: self.broker.call(*heartbeat).error_code == REBALANCE_IN_PROGRESS)
        joining |= {who: self.start_join(who, member) for who, member in self.members.items()}
        joined = {who: connection.receive() for who, connection in joining.items()}
        self.members = {who: response.member_id for who, response in joined.items()}
        shares = [(member, who.encode()) for who, member in self.members.items()]
        for who, response in joined.items():
            self.generation = response.generation_id
            joining[who].send(
                "SyncGroup", 2, self.name, self.generation, response.member_id, response.members and shares
            )
        assigned = {who: bytes(connection.receive().assignment) for who, connection in joining.items()}
        return self.generation, assigned, self.describe()

    def leave(self, who):
        member = self.members.pop(who, None)
        code = self.broker.call("LeaveGroup", 2, self.name, member or "unknown").error_code
        return code, member and self.rebalance({})

    def commit(self, who, generation_lead, partition, offset, note_bytes):
        identity = (self.generation + generation_lead, self.members[who]) if who in self.members else (-1, "")
        return self.broker.commit(self.name, self.name, offset, partition, *identity, "n" * note_bytes), self.offsets()

    def is_used(self):
        """Kafka remembers a group without members and offsets for some minutes."""
        return bool(self.members or self.offsets())

    def delete_offset(self, partition):
        if not self.is_used():
            return None
        response = self.broker.call("OffsetDelete", 0, self.name, [(self.name, [(partition,)])])
        return response.error_code, [topic.partitions[0].error_code for topic in response.topics], self.offsets()

    def delete_group(self):
        was_used = self.is_used()
        code = self.broker.call("DeleteGroups", 1, [self.name]).results[0].error_code
        return was_used and code, self.describe(), self.offsets()
