"""Share group behavior that is the same on Apache Kafka: `kafka_share.py BROKER [CHECK...]`; see ../README.md."""

import sys

from checks import expect, expect_equal, report
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer
from kafka_share_wire import (
    ACCEPT,
    CLOSE,
    COUNT_LIMIT,
    GAP,
    GROUP,
    LOCK_MS,
    MAX_LOCKS,
    OPEN,
    REJECT,
    RELEASE,
    RENEW,
    RESET,
    Connection,
    Member,
    deliveries,
    error,
    partitions,
)
from kafka_wire import GZIP, TIMEOUT_MS, batches, until

UNKNOWN_TOPIC, UNKNOWN_MEMBER, INVALID_CONFIG, INVALID_REQUEST, NON_EMPTY_GROUP, GROUP_NOT_FOUND = 3, 25, 40, 42, 68, 69
UNKNOWN_TOPIC_ID, INVALID_RECORD_STATE, SESSION_NOT_FOUND, INVALID_SESSION_EPOCH = 100, 121, 122, 123
CLIENT = {"bootstrap.servers": sys.argv[1], "log_level": 2}
broker = Connection(sys.argv[1])


def holder(name, count, settings=None):
    """A member that holds the only batch of a new topic."""
    broker.append(broker.create_queue(name, settings), count)
    member = Member(broker, name)
    member.expect(range(count))
    return member


def sessions():
    member = Member(broker, broker.create_queue("sessions"))
    for epoch in (1, CLOSE):
        codes = member.fetch(epoch=epoch).error, member.acknowledge(epoch=epoch)
        expect_equal(codes, (SESSION_NOT_FOUND,) * 2, f"epoch {epoch} without a session")
    expect_equal(member.acknowledge(epoch=OPEN), INVALID_SESSION_EPOCH, "opening by ShareAcknowledge")
    expect_equal(member.fetch((0, 0, [ACCEPT]), epoch=OPEN).error, INVALID_REQUEST, "acknowledging in epoch 0")
    expect_equal([member.fetch().error, member.acknowledge(), member.fetch().error], [0] * 3, "epochs 0 to 2")
    for epoch in (2, 4):
        codes = member.fetch(epoch=epoch).error, member.acknowledge(epoch=epoch)
        expect_equal(codes, (INVALID_SESSION_EPOCH,) * 2, f"epoch {epoch} instead of 3")
    member.expect_nothing()
    member.epoch = OPEN
    member.expect_nothing()
    expect_equal([member.acknowledge(epoch=CLOSE), member.acknowledge()], [0, SESSION_NOT_FOUND], "closing")


def session_partitions():
    member = holder("remembered", 1)

    def fetch(topics=(), forgotten=()):
        member.epoch += 1
        limits = 50, 1, 1 << 20, 500, 500, 0, False
        return member.leader.share("ShareFetch", member.group, member.id, member.epoch - 1, *limits, topics, forgotten)

    broker.append(member.topic)
    expect_equal(until("a record", lambda: deliveries(fetch())), [(0, 1, 1, b"value")], "from the session's partition")
    fetch(forgotten=[(member.topic_id, [0])])
    broker.append(member.topic)
    expect_equal(deliveries(fetch()), [], "from a forgotten partition")
    member.expect([2])
    expect_equal(error(fetch([(member.topic_id, [(7, [])])])), UNKNOWN_TOPIC, "a missing partition")


def malformed_acknowledgements():
    member = holder("malformed", 4)
    for acks in [
        [(2, 1, [ACCEPT])],
        [(0, 1, [])],
        [(0, 2, [ACCEPT, ACCEPT])],
        [(0, 0, [5])],
        [(0, 0, [-1])],
        [(0, 0, [RENEW])],
        [(0, 2, [ACCEPT]), (1, 3, [ACCEPT])],
        [(2, 3, [ACCEPT]), (0, 1, [ACCEPT])],
    ]:
        expect_equal(member.acknowledge(*acks), INVALID_REQUEST, acks)
        expect_equal([one.ack_error for one in partitions(member.fetch(*acks))], [INVALID_REQUEST], acks)
    member.settle(0, 3, RELEASE)
    member.expect(range(4), 2)


def acknowledgement_types():
    member = holder("types", 8)
    member.settle(0, 4, ACCEPT, RELEASE, REJECT, GAP, RENEW)
    member.expect([1], 2)
    response = member.fetch((1, 1, [ACCEPT]), (4, 5, [RELEASE]), (6, 7, [REJECT]))
    expect_equal(error(response), 0, "acknowledging in a fetch")
    expect_equal([got[1:3] for got in deliveries(response) or member.take(2)], [(4, 2), (5, 2)], "released records")
    member.settle(4, 5, ACCEPT)
    member.leave()
    Member(broker, member.topic).expect_nothing()


def records_not_held():
    member = holder("not-held", 4)
    other = Member(broker, member.topic)
    other.expect_nothing()
    for kind in (ACCEPT, RELEASE, REJECT, RENEW):
        expect_equal(other.acknowledge((0, 0, [kind]), renew=kind == RENEW), INVALID_RECORD_STATE, "another's record")
    member.settle(1, 2, ACCEPT, RELEASE)
    for what, first, last in [("accepted", 1, 1), ("released", 2, 2), ("partly held", 0, 1)]:
        expect_equal(member.acknowledge((first, last, [ACCEPT])), INVALID_RECORD_STATE, what)
    # Kafka answers with the first code, Mainstem with the second.
    expect(member.acknowledge((100, 100, [ACCEPT])) in (INVALID_REQUEST, INVALID_RECORD_STATE), "beyond the end")
    # The refused acknowledgements changed nothing.
    member.leave()
    other.expect([0, 2, 3], 2)


def repeated_acknowledgement():
    member = holder("repeated", 3)
    member.settle(0, 2, ACCEPT)
    member.expect_nothing()
    # Below the start offset, nothing is known about who held a record.
    member.settle(0, 0, RELEASE)
    member.expect_nothing()


def delivery_limit():
    member = holder("limit", 1, {COUNT_LIMIT: 3})
    for count in (2, 3):
        member.settle(0, 0, RELEASE)
        member.expect([0], count)
    member.settle(0, 0, RELEASE)
    member.expect_nothing()


def lock_timeout():
    broker.append(broker.create_queue("timeout", {LOCK_MS: 1000, COUNT_LIMIT: 3}))
    first, second = Member(broker, "timeout"), Member(broker, "timeout")
    first.expect([0])
    second.expect([0], 2)
    expect_equal(first.acknowledge((0, 0, [ACCEPT])), INVALID_RECORD_STATE, "an expired lock")
    first.expect([0], 3)
    first.await_lag(0)
    expect_equal(first.fetch().lock_ms, 1000, "the lock duration")


def renewal():
    member = holder("renewal", 2, {LOCK_MS: 3000})
    other = Member(broker, member.topic)
    # Both locks started together, so the renewed one outlives the other.
    got = until("an expired lock", lambda: member.settle(0, 0, RENEW) or deliveries(other.fetch()))
    expect_equal([one[1:3] for one in got], [(1, 2)], "expired records")
    broker.append(member.topic)
    response = member.fetch((0, 0, [RENEW]), renew=True)
    expect_equal((error(response), deliveries(response)), (0, []), "a renewing fetch")
    member.settle(0, 0, ACCEPT)
    member = holder("no-renewal", 1, {"share.renew.acknowledge.enable": "false"})
    expect_equal(member.acknowledge((0, 0, [RENEW]), renew=True), INVALID_RECORD_STATE, "a disabled renewal")


def closed_session():
    member = holder("closed", 3)
    other = Member(broker, member.topic)
    expect_equal(member.acknowledge((1, 1, [ACCEPT]), epoch=CLOSE), 0, "closing")
    other.expect([0, 2], 2)


def lost_connection():
    broker.append(broker.create_queue("lost", {LOCK_MS: 60_000}), 9)
    members = [Member(broker, "lost") for _ in range(4)]
    for number, member in enumerate(members[:3]):
        member.expect(range(3 * number, 3 * number + 3), records=3, exact=True)
    members[1].settle(4, 4, ACCEPT)
    members[1].leader.close()
    members[3].expect([3, 5], 2)
    members[2].leave()
    members[3].expect([6, 7, 8], 2)
    members[0].settle(0, 2, ACCEPT)


def waiting_fetch():
    member = holder("waiting", 1)
    member.send_fetch(wait_ms=2 * TIMEOUT_MS)
    broker.append(member.topic)
    expect_equal(deliveries(member.leader.receive_share()), [(0, 1, 1, b"value")], "records")


def acquire_modes():
    topic = broker.create_queue("modes")
    for _ in range(4):
        broker.append(topic, 10)
    member = Member(broker, topic)
    member.expect(range(10), records=3)
    member.expect(range(10, 13), records=3, exact=True)
    member.expect(range(13, 25), records=12, exact=True)
    member.expect(range(25, 40))


def lock_limit():
    topic = broker.create_queue("locks", {MAX_LOCKS: 100})
    for _ in range(3):
        broker.append(topic, 50)
    member = Member(broker, topic)
    member.expect(range(100))
    expect_equal(deliveries(member.fetch()), [], "beyond the limit")
    member.settle(0, 99, ACCEPT)
    member.expect(range(100, 150))


def one_byte_fetches():
    topic = broker.create_queue("one-byte", partitions=3)
    member = Member(broker, topic, partitions=3)
    for partition in (0, 1, 2) * 2:
        broker.append(topic, partition=partition)
    got = sorted(one[:3] for one in member.take(6, max_bytes=1))
    expect_equal(got, [(partition, offset, 1) for partition in range(3) for offset in range(2)], "records")


def start_offsets():
    topic = broker.create_queue("start")
    for hours in (3, 2, 0):
        broker.append(topic, age_ms=hours * 3_600_000)
    broker.set_up_group("start-duration", {RESET: "by_duration:PT2H30M"})
    Member(broker, topic).expect(range(3))
    Member(broker, topic, "start-duration").expect([1, 2])
    latest = Member(broker, topic, "start-latest")
    # Kafka looks up the end at some time after the first fetch.
    got = until("a new record", lambda: broker.append(topic) and deliveries(latest.fetch()))
    expect(got[0][1] >= 3, f"old records: {got}")


def added_partition():
    member = Member(broker, broker.create_queue("added"))
    member.expect_nothing()
    response = broker.call("CreatePartitions", 1, [(member.topic, 2, None)], TIMEOUT_MS, False)
    expect_equal(response.results[0].error_code, 0, "adding a partition")
    until("the partition", lambda: broker.offset(member.topic, -1, 1).error_code == 0)
    broker.append(member.topic, partition=1)
    member.await_assignment(2)
    expect_equal(member.take(), [(1, 0, 1, b"value")], "records")


def compressed_batches():
    broker.append(broker.create_queue("compressed"), 1000, attributes=GZIP)
    member = Member(broker, "compressed")
    fetched = until(
        "records", lambda: [one for one in partitions(member.fetch(records=400, exact=True)) if one.acquired]
    )
    expect_equal([(one.compression_type, one.records_count) for one in batches(fetched[0])], [(GZIP, 1000)], "batches")
    member.expect(range(400, 1000))
    member.settle(0, 999, *[ACCEPT] * 700, RELEASE, *[ACCEPT] * 299)
    member.expect([700], 2)


def transactions():
    topic = broker.create_queue("transactions", {"share.isolation.level": "read_committed"})
    member, producer = Member(broker, topic), Producer(CLIENT | {"transactional.id": topic})
    producer.init_transactions(60)
    producer.list_topics(topic, 60)
    for value, end in [(b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)]:
        producer.begin_transaction()
        producer.produce(topic, value)
        producer.flush(60)
        expect_equal(deliveries(member.fetch()), [], "during a transaction")
        end(60)
    expect_equal(member.take(), [(0, 2, 1, b"committed")], "records")


def deleted_records():
    member = holder("deleted", 6)
    broker.append(member.topic, 4)
    expect_equal(broker.delete_records(member.topic, 3).error_code, 0, "deleting")
    member.settle(0, 4, ACCEPT)
    member.expect(range(6, 10))
    for _ in range(2):
        broker.append(member.topic, 2)
    expect_equal(broker.delete_records(member.topic, 12).error_code, 0, "deleting")
    member.expect([12, 13])
    member.settle(5, 9, RELEASE)
    member.settle(12, 13, ACCEPT)
    member.expect_nothing()


def poison_record():
    """A worker fails on record 5, and releases everything that came with it."""
    broker.append(broker.create_queue("poison"), 16)
    member, accepted, attempts = Member(broker, "poison"), [], []
    while len(accepted) < 15 or len(attempts) < 5:
        offsets = [got[1] for got in member.take()]
        is_poisoned = 5 in offsets
        attempts.append(offsets) if is_poisoned else accepted.extend(offsets)
        for offset in offsets:
            member.settle(offset, offset, RELEASE if is_poisoned else ACCEPT)
    expect_equal((attempts[4:], sorted(accepted + [5])), ([[5]], list(range(16))), "the last attempt, and the others")
    member.expect_nothing()


def membership():
    topic = broker.create_queue("members", {"share.heartbeat.interval.ms": 700}, partitions=2)
    member = Member(broker, topic, partitions=2)
    expect_equal(member.heartbeat(member.member_epoch).interval_ms, 700, "the interval")
    expect_equal(member.heartbeat(member.member_epoch + 5).error, 110, "FENCED_MEMBER_EPOCH")
    for request, code in [
        ((topic, "stranger", 1, None, None), UNKNOWN_MEMBER),
        ((topic, "", 0, None, [topic]), INVALID_REQUEST),
        (("", "new", 0, None, [topic]), INVALID_REQUEST),
        ((topic, "new", 0, None, None), INVALID_REQUEST),
    ]:
        expect_equal(broker.share("ShareGroupHeartbeat", *request).error, code, request)
    group = broker.describe(topic)
    expect_equal((group.error, group.state, group.assignor), (0, "Stable", "simple"), "the group")
    expect_equal([(one.id, one.client, one.subscribed) for one in group.members], [(member.id, "share", [topic])], "it")
    expect_equal(sorted(partitions(group.members[0].assignment)), [0, 1], "the assignment")

    def listed(states, types):
        groups = broker.call("ListGroups", 5, states, types).groups
        return [(one.protocol_type, one.group_state, one.group_type.lower()) for one in groups if one.group_id == topic]

    expect_equal(listed([], ["share"]), [("share", "Stable", "share")], "the list")
    expect_equal(listed([], ["classic", "consumer"]) + listed(["Empty"], []), [], "filtered lists")
    member.leave()
    expect_equal((broker.describe(topic).members, listed([], [])), ([], [("share", "Empty", "share")]), "after leaving")
    expect_equal(broker.describe("missing").error, GROUP_NOT_FOUND, "a missing group")


def silent_member():
    topic = broker.create_queue("silent", {"share.session.timeout.ms": 1500, "share.heartbeat.interval.ms": 100})
    joined = broker.share("ShareGroupHeartbeat", topic, "silent", 0, None, [topic])
    expect_equal(joined.error, 0, "joining")
    until("an empty group", lambda: broker.describe(topic).state == "Empty", 30)
    expect_equal(broker.share("ShareGroupHeartbeat", topic, "silent", joined.epoch, None, None).error, 25, "returning")


def group_kinds():
    topic = broker.create_queue("kinds")
    Member(broker, topic).leave()
    broker.send_join(topic, topic, instance="static")
    expect_equal(broker.receive().error_code, 23, "INCONSISTENT_GROUP_PROTOCOL")
    expect_equal(broker.commit(topic, topic, 0), GROUP_NOT_FOUND, "committing an offset")
    expect_equal(broker.call("DescribeGroups", 5, [topic]).groups[0].group_state, "Dead", "DescribeGroups")
    expect_equal(broker.commit("classic", topic, 0), 0, "committing an offset")
    codes = [
        broker.share("ShareGroupHeartbeat", "classic", "member", 0, None, [topic]).error,
        broker.describe("classic").error,
        broker.reset("classic", topic, 0),
    ]
    expect_equal(codes, [GROUP_NOT_FOUND] * 3, "share requests for a classic group")


def offsets():
    member = holder("offsets", 10)
    group = topic = member.topic

    def delete_offsets():
        response = broker.share("DeleteShareGroupOffsets", group, [(topic,)])
        return response.error or response.topics[0].error

    def delete_group():
        return broker.call("DeleteGroups", 2, [group]).results[0].error_code

    member.settle(0, 9, ACCEPT)
    broker.append(topic, 2)
    member.await_lag(2)
    expect_equal(broker.progress(group, [(topic, [0])])[topic, 0][1], 2, "the lag of a named partition")
    expect_equal([broker.reset(group, topic, 0), delete_offsets(), delete_group()], [NON_EMPTY_GROUP] * 3, "in use")
    member.leave()
    expect_equal([broker.reset(group, "missing", 0), broker.reset(group, topic, 0, 1)], [UNKNOWN_TOPIC] * 2, "missing")
    expect_equal(broker.reset(group, topic, 7), 0, "resetting")
    member.await_progress(7, 5)
    for delete, start in [(delete_offsets, 7), (delete_group, 0), (delete_group, 0)]:
        member = Member(broker, topic)
        member.expect(range(start, 12))
        member.settle(start, 11, ACCEPT)
        member.leave()
        expect_equal((delete(), broker.progress(group)), (0, {}), delete.__name__)
        broker.set_up_group(group)
    expect_equal([broker.describe(group).error, delete_offsets(), delete_group()], [GROUP_NOT_FOUND] * 3, "deleted")
    expect_equal(broker.reset("offsets-new", topic, 11), 0, "resetting a new group")
    Member(broker, topic, "offsets-new").expect([11])


def recreated_topic():
    member = holder("recreated", 3)
    member.settle(0, 1, ACCEPT)
    broker.call("DeleteTopics", 3, [member.topic], TIMEOUT_MS)
    member.await_assignment(0)
    expect_equal(member.acknowledge((2, 2, [ACCEPT])), UNKNOWN_TOPIC_ID, "acknowledging")
    member.leave()
    holder("recreated", 2)


def group_settings():
    defaults = {
        RESET: "latest",
        LOCK_MS: "30000",
        COUNT_LIMIT: "5",
        MAX_LOCKS: "2000",
        "share.isolation.level": "read_uncommitted",
        "share.renew.acknowledge.enable": "true",
        "share.session.timeout.ms": "45000",
        "share.heartbeat.interval.ms": "5000",
    }

    def values():
        found = broker.group_settings("settings")
        return {name: found[name][0] for name in defaults}

    expect_equal(values(), defaults, "defaults")
    for name, value in [
        (RESET, "none"),
        (RESET, "by_duration:-PT1H"),
        (RESET, "by_duration:1h"),
        (LOCK_MS, 999),
        (LOCK_MS, "long"),
        (COUNT_LIMIT, 1),
        (MAX_LOCKS, 99),
        ("share.isolation.level", "serializable"),
        ("share.heartbeat.interval.ms", 45_000),
        ("unknown", 1),
    ]:
        expect_equal(broker.configure("settings", {name: value}), INVALID_CONFIG, f"{name}={value}")
    expect_equal(broker.configure("settings", {COUNT_LIMIT: 7}, validate_only=True), 0, "a dry run")
    broker.set_up_group("settings", {LOCK_MS: 20_000})
    expect_equal(values(), defaults | {RESET: "earliest", LOCK_MS: "20000"}, "settings")
    Member(broker, broker.create_queue("settings")).leave()
    listed = broker.call("ListConfigResources", 1, [GROUP]).config_resources
    expect("settings" in [resource.resource_name for resource in listed], "the group is not listed")
    expect_equal(broker.configure("settings", {RESET: None, LOCK_MS: None}), 0, "deleting")
    until("the defaults", lambda: values() == defaults)


def poll(consumer, count):
    got = []
    until(f"{count} records", lambda: got.extend(consumer.poll(0.1)) or len(got) >= count)
    expect_equal([message.error() for message in got if message.error()], [], "errors")
    return got


def commit(consumer):
    expect_equal([problem for problem in consumer.commit_sync(60).values() if problem], [], "errors")


def librdkafka_implicit():
    topic = broker.create_queue("implicit")
    for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
        producer = Producer(CLIENT | {"compression.type": codec})
        producer.list_topics(topic, 60)
        for _ in range(100):
            producer.produce(topic, codec * 20)
        expect_equal(producer.flush(60), 0, "unsent records")
    with ShareConsumer(CLIENT | {"group.id": topic}) as consumer:
        consumer.subscribe([topic])
        got = poll(consumer, 500)
        expect_equal([message.offset() for message in got], list(range(500)), "offsets")
        expect_equal(got[-1].value(), b"zstd" * 20, "the last value")
        commit(consumer)
    Member(broker, topic).expect_nothing()


def librdkafka_explicit():
    topic = broker.create_queue("explicit")
    broker.append(topic, 3)
    with ShareConsumer(CLIENT | {"group.id": topic, "share.acknowledgement.mode": "explicit"}) as consumer:
        consumer.subscribe([topic])
        kinds = AcknowledgeType.ACCEPT, AcknowledgeType.RELEASE, AcknowledgeType.REJECT
        for message, kind in zip(poll(consumer, 3), kinds, strict=True):
            consumer.acknowledge(message, kind)
        commit(consumer)
        expect_equal([(one.offset(), one.delivery_count()) for one in poll(consumer, 1)], [(1, 2)], "released records")
    Member(broker, topic).expect([1], 3)


CHECKS = [
    sessions,
    session_partitions,
    malformed_acknowledgements,
    acknowledgement_types,
    records_not_held,
    repeated_acknowledgement,
    delivery_limit,
    lock_timeout,
    renewal,
    closed_session,
    lost_connection,
    waiting_fetch,
    acquire_modes,
    lock_limit,
    one_byte_fetches,
    start_offsets,
    added_partition,
    compressed_batches,
    transactions,
    deleted_records,
    poison_record,
    membership,
    silent_member,
    group_kinds,
    offsets,
    recreated_topic,
    group_settings,
    librdkafka_implicit,
    librdkafka_explicit,
]
report("share groups", [globals()[name] for name in sys.argv[2:]] or CHECKS)
