"""Share group behavior that only Mainstem has: `kafka_share_mainstem.py CHECK...`; see ../README.md.

tests/kafka/share.rs runs the commands that this prints. It writes the nodes' addresses at the start and after each.
"""

import asyncio
import json
import sys

import nats
import paho.mqtt.publish
from checks import expect, expect_equal
from kafka_share_wire import (
    ACCEPT,
    COUNT_LIMIT,
    LOCK_MS,
    MAX_LOCKS,
    REJECT,
    RELEASE,
    RESET,
    Connection,
    Member,
    deliveries,
    error,
    partitions,
)
from kafka_wire import GZIP, TIMEOUT_MS, batch, batches, until

OFFSET_OUT_OF_RANGE, TOPIC_DENIED, GROUP_DENIED, INVALID_CONFIG, INVALID_REQUEST = 1, 29, 30, 40, 42
DELAY_MS = "mainstem.redelivery.delay.ms"
LETTERS, COPY = "errors.deadletterqueue.topic.name", "errors.deadletterqueue.copy.record.enable"
OPT_IN = "errors.deadletterqueue.group.enable"
HOUR_MS = 3_600_000
nodes = json.loads(input())


def command(line):
    global nodes
    nodes = json.loads(input(f"{line}\n"))


def connect(user=None):
    """Connects to the first node, once it knows all others."""
    broker = Connection(nodes[0]["kafka"], user)
    until("all brokers", lambda: len(broker.call("Metadata", 7, [], False).brokers) == len(nodes))
    return broker


def request(subject, payload=b""):
    async def run():
        async with await nats.connect(nodes[0]["nats"]) as client:
            return json.loads((await client.request(subject, payload, timeout=60)).data)

    return asyncio.run(run())


def api(route, **body):
    response = request(f"$JS.API.{route}", json.dumps(body).encode() if body else b"")
    expect("error" not in response, f"{route}: {response}")
    return response


def holder(broker, name, count, settings=None, **options):
    """A member that holds the only batch of a new topic."""
    broker.create_queue(name, settings, replicas=len(nodes), **options)
    member = Member(broker, name)
    member.leader.append(name, count)
    member.expect(range(count))
    return member


def other_protocols():
    broker = connect()
    captured = Member(broker, broker.create_queue("captured", topic_settings={"mainstem.from": "sensors.>"}))
    api("STREAM.CREATE.STREAM", name="STREAM", subjects=["sensors.>"])
    broker.set_up_group("STREAM")
    host, port = nodes[0]["mqtt"].split(":")
    request("sensors.a", b"nats")
    paho.mqtt.publish.single("sensors/b", b"mqtt", qos=1, hostname=host, port=int(port))
    for member in (captured, Member(broker, "STREAM")):
        expect_equal(member.take(2), [(0, 0, 1, b"nats"), (0, 1, 1, b"mqtt")], member.topic)
        member.settle(0, 1, ACCEPT, RELEASE)
        expect_equal(member.take(), [(0, 1, 2, b"mqtt")], member.topic)


def compaction():
    broker = connect()
    topic = broker.create_queue("compacted", topic_settings={"cleanup.policy": "compact", "max.compaction.lag.ms": "1"})
    for keys in ("abcb", "c", "dcd"):
        broker.produce(topic, batch([(1, key.encode(), b"value") for key in keys]))
    kept = [0, 3, 6, 7]
    until("compaction", lambda: [record.offset for one in batches(broker.fetch(topic, 0)) for record in one] == kept)
    member = Member(broker, topic)
    member.expect(kept)
    for offset in kept:
        member.settle(offset, offset, RELEASE)
    member.expect(kept, 2)
    for offset in kept:
        member.settle(offset, offset, ACCEPT)
    member.await_progress(8, 0)


def hidden_consumers():
    member = holder(connect(), "hidden", 1)
    expect_equal([api(f"CONSUMER.{route}.hidden")["total"] for route in ("NAMES", "LIST")], [0, 0], "listed consumers")
    expect_equal(api("STREAM.INFO.hidden")["state"]["consumer_count"], 0, "the stream's consumers")
    expect_equal(api("INFO")["consumers"], 0, "the account's consumers")
    config = api("STREAM.INFO.hidden")["config"] | {"retention": "interest"}
    refusal = request("$JS.API.STREAM.UPDATE.hidden", json.dumps(config).encode()).get("error")
    expect("share groups" in str(refusal), f"changing the retention policy: {refusal}")
    member.settle(0, 0, ACCEPT)


def slow_record():
    member = holder(connect(), "slow", 1, {MAX_LOCKS: 100, LOCK_MS: 12 * HOUR_MS})
    for _ in range(5):
        first = member.leader.append("slow", 90)
        member.expect(range(first, first + 90))
        member.settle(first, first + 89, ACCEPT)
    member.await_progress(0, 1)
    member.settle(0, 0, ACCEPT)
    member.await_progress(451, 0)


def release_wakes_a_fetch():
    broker = connect()
    member = holder(broker, "woken", 2, {LOCK_MS: HOUR_MS})
    other = Member(broker, "woken")
    for offset, release in enumerate([lambda: member.settle(0, 0, RELEASE), member.leader.close]):
        other.expect_nothing()
        other.send_fetch(wait_ms=2 * TIMEOUT_MS)
        release()
        expect_equal(deliveries(other.leader.receive_share()), [(0, offset, 2, b"value")], "records")


def replaced_session():
    """The old session's waiting fetch does not keep its locks."""
    broker = connect()
    member = holder(broker, "replaced", 2, {LOCK_MS: HOUR_MS})
    member.send_fetch((0, 0, [ACCEPT]), wait_ms=2 * TIMEOUT_MS)
    member.await_progress(1, 1)
    waiting, member.leader, member.epoch = member.leader, broker.leader("replaced"), 0
    member.expect([1], 2)
    expect_equal(deliveries(waiting.receive_share()), [], "records of the old session")


def idle_connection():
    """`kafka.idle_timeout` closes a connection that was idle for less time, but not the one with locks."""
    member = holder(connect(), "idle", 1, {LOCK_MS: HOUR_MS})
    other = Connection(nodes[0]["kafka"])
    expect_equal(other.input.read(1), b"", "the end of an idle connection")
    member.settle(0, 0, ACCEPT)


def late_consumer():
    """`latest` refers to the first subscription, also if the partition takes the group only later."""
    broker = connect()
    api("STREAM.CREATE.late", name="late", max_consumers=1)
    api("CONSUMER.CREATE.late.other", stream_name="late", config={"durable_name": "other"})
    broker.set_up_group("late", {RESET: "latest"})
    broker.append("late")
    refusal = broker.share("ShareGroupHeartbeat", "late", "first", 0, None, ["late"])
    expect_equal((refusal.error, refusal.message), (INVALID_REQUEST, "maximum consumers limit reached"), "joining")
    broker.append("late")
    api("CONSUMER.DELETE.late.other")
    Member(broker, "late").expect([1])


def repeated_partition():
    member = holder(connect(), "repeated", 1)
    topics = [(member.topic_id, [(0, [(0, 0, [ACCEPT])])] * 2)]
    response = member.leader.share("ShareAcknowledge", member.group, member.id, member.epoch, False, topics)
    expect_equal(response.error, INVALID_REQUEST, "the error")
    member.settle(0, 0, ACCEPT)


def redelivery_delay():
    broker = connect()
    member = holder(broker, "delayed", 2, {DELAY_MS: HOUR_MS})
    member.settle(0, 0, RELEASE)
    member.expect_nothing()
    # Only an explicit release is delayed.
    member.leave()
    Member(broker, "delayed").expect([1], 2)
    member = holder(broker, "briefly-delayed", 1, {DELAY_MS: 200, LOCK_MS: HOUR_MS})
    member.settle(0, 0, RELEASE)
    member.expect([0], 2, wait_ms=2 * TIMEOUT_MS)


def bounds():
    broker = connect()
    for name, highest in [(LOCK_MS, 12 * HOUR_MS), (COUNT_LIMIT, 1000), (MAX_LOCKS, 20_000)]:
        expect_equal([broker.configure("g", {name: highest + more}) for more in (0, 1)], [0, INVALID_CONFIG], name)
    topic = broker.create_queue("bounds")
    broker.append(topic, 6)
    broker.delete_records(topic, 2)
    codes = [broker.reset(topic, topic, offset) for offset in (1, 7, 6, 2)]
    expect_equal(codes, [OFFSET_OUT_OF_RANGE] * 2 + [0, 0], "resetting")
    broker.delete_records(topic, 4)
    Member(broker, topic).expect([4, 5])


def create_letter_topic(broker, topic, partitions=1):
    expect_equal(broker.create(topic, {OPT_IN: "true"}, partitions, len(nodes)).error_code, 0, f"creating {topic}")
    return topic


def letters(broker, topic, count, partition=0):
    """Waits for `count` dead letters, and returns the key, value and headers of each."""
    leader, found = broker.leader(topic), []
    until(f"{count} dead letters", lambda: leader.offset(topic, -1, partition).offset >= count, 30)
    while len(found) < leader.offset(topic, -1, partition).offset:
        for record in (record for one in batches(leader.fetch(topic, len(found), partition)) for record in one):
            headers = {name.removeprefix("__dlq.errors."): value.decode() for name, value in record.headers}
            found.append((record.key, record.value, headers))
    return found


def letter_offsets(broker, topic, count):
    return sorted(int(headers["offset"]) for _, _, headers in letters(broker, topic, count))


def dead_letters():
    broker = connect()
    broker.create("plain")
    for topic in ("missing", "plain"):
        expect_equal(broker.configure("dead", {LETTERS: topic}), INVALID_CONFIG, f"dead letters to {topic}")
    settings = {LETTERS: create_letter_topic(broker, "copies"), COPY: "true", COUNT_LIMIT: 2}
    member = holder(broker, "dead", 4, settings)
    member.settle(0, 3, ACCEPT, REJECT, RELEASE, RELEASE)
    letters(broker, "copies", 1)
    member.expect([2, 3], 2)
    member.settle(2, 2, RELEASE)
    letters(broker, "copies", 2)
    member.leader.close()
    member.await_progress(4, 0)
    found = letters(broker, "copies", 3)
    for (key, value, headers), (offset, count) in zip(found, [("1", "1"), ("2", "2"), ("3", "2")], strict=True):
        expect(headers.pop("message"), "no reason")
        wanted = {"topic": "dead", "partition": "0", "offset": offset, "group": "dead", "delivery.count": count}
        expect_equal((key, value, headers), (b"key", b"value", wanted), "a dead letter")


def dead_letters_of_expired_locks():
    broker = connect()
    settings = {LETTERS: create_letter_topic(broker, "notes", 2), COUNT_LIMIT: 2, LOCK_MS: 1000}
    member = Member(broker, broker.create_queue("expired", settings, partitions=4), partitions=4)
    broker.append("expired", partition=3)
    expect_equal([got[:3] for got in member.take(2)], [(3, 0, 1), (3, 0, 2)], "deliveries")
    [(key, value, headers)] = letters(broker, "notes", 1, partition=1)
    expect_equal((key, value, headers["partition"]), (None, None, "3"), "a dead letter without a copy")


def refused_dead_letters():
    broker = connect()
    member = holder(broker, "refused", 2, {LETTERS: create_letter_topic(broker, "refusing")})
    expect_equal(broker.alter("refusing", [(OPT_IN, 0, "false")]), 0, "opting out")
    member.settle(0, 0, REJECT)
    member.expect_nothing()
    member.await_progress(0, 2)
    command("await-log cannot store a dead letter")
    expect_equal(broker.offset("refusing", -1).offset, 0, "dead letters")
    expect_equal(broker.alter("refusing", [(OPT_IN, 0, "true")]), 0, "opting in")
    expect_equal(letter_offsets(broker, "refusing", 1), [0], "dead letters")
    broker.call("DeleteTopics", 3, ["refusing"], TIMEOUT_MS)
    member.settle(1, 1, REJECT)
    member.expect_nothing()
    member.await_progress(1, 1)
    expect_equal(letter_offsets(broker, create_letter_topic(broker, "refusing"), 1), [1], "dead letters")
    member.await_progress(4, 0)


def full_dead_letter_topic():
    broker = connect()
    member = holder(broker, "overflow", 2, {LETTERS: create_letter_topic(broker, "full")})
    config = api("STREAM.INFO.full")["config"]
    api("STREAM.UPDATE.full", **config | {"max_msgs": 1, "discard": "new"})
    member.settle(0, 0, REJECT)
    letters(broker, "full", 1)
    member.settle(1, 1, REJECT)
    member.expect_nothing()
    member.await_progress(1, 1)
    api("STREAM.UPDATE.full", **config)
    expect_equal(letter_offsets(broker, "full", 2), [0, 1], "dead letters")
    member.await_progress(3, 0)


def large_dead_letters():
    """One record fills its batch, and the other is over the limit once it is decompressed."""
    broker = connect()
    topic = broker.create_queue("large", {LETTERS: create_letter_topic(broker, "large-letters"), COPY: "true"})
    member = Member(broker, topic)
    sizes = [(1 << 20) - 80, 3 << 20]
    for size, attributes in zip(sizes, [0, GZIP], strict=True):
        offset = broker.append(topic, attributes=attributes, value=bytes(size))
        member.expect([offset])
        member.settle(offset, offset, REJECT)
    expect_equal(sorted(len(value) for _, value, _ in letters(broker, "large-letters", 2)), sizes, "dead letters")


def own_dead_letter_topic():
    broker = connect()
    holder(broker, "read", 1, topic_settings={OPT_IN: "true"})
    expect_equal(broker.configure("read", {LETTERS: "read"}), INVALID_CONFIG, "naming a topic that the group reads")
    broker.set_up_group("later", {LETTERS: "read"})
    refusal = broker.share("ShareGroupHeartbeat", "later", "first", 0, None, ["read"])
    expect_equal(refusal.error, INVALID_REQUEST, "subscribing to the dead-letter topic")


def survives(name, disrupt):
    """Confirmed acknowledgements, settings and a refused dead letter outlast `disrupt`, which returns a connection."""
    broker = connect()
    dead = create_letter_topic(broker, f"{name}-letters")
    member = holder(broker, name, 6, {LETTERS: dead, COUNT_LIMIT: 100, LOCK_MS: HOUR_MS})
    expect_equal(broker.alter(dead, [(OPT_IN, 0, "false")]), 0, "opting out")
    member.leader.append(name, 2)
    member.settle(0, 4, ACCEPT, RELEASE, REJECT, ACCEPT, RELEASE)
    member.expect([1, 4], 2, records=2, exact=True)
    member.settle(1, 1, RELEASE)
    member.settle(4, 4, ACCEPT)
    broker = disrupt(member)
    member.leader.close()
    member = Member(broker, name)
    counts = {offset: count for _, offset, count, _ in member.take(4)}
    # Locks are not stored, so the delivery of a held record may be forgotten.
    expect(counts.pop(5) in (1, 2), "the count of a held record")
    expect_equal(counts, {1: 3, 6: 1, 7: 1}, "delivery counts")
    expect_equal(member.fetch().lock_ms, HOUR_MS, "the lock duration")
    member.settle(1, 1, ACCEPT)
    member.settle(5, 7, ACCEPT)
    member.expect_nothing()
    member.await_progress(2, 1)
    until("opting in", lambda: broker.alter(dead, [(OPT_IN, 0, "true")]) == 0)
    expect_equal(letter_offsets(broker, dead, 1), [2], "dead letters")
    member.await_progress(9, 0)


def restart():
    survives("restart", lambda _: command("restart") or connect())


def failover():
    def kill_leader(member):
        victim = [node["kafka"] for node in nodes].index(member.leader.address)
        command(f"kill {victim}")
        survivor = Connection(nodes[victim - 1]["kafka"])
        until("two brokers", lambda: len(survivor.call("Metadata", 7, [], False).brokers) == 2)
        return survivor

    survives("failover", kill_leader)


def move():
    def change_replicas(_):
        for replicas in (1, 3):
            api("STREAM.UPDATE.move", **api("STREAM.INFO.move")["config"] | {"num_replicas": replicas})
            command(f"await-moves {1 if replicas == 1 else 2}")
        return connect()

    survives("move", change_replicas)


def backup():
    def restore(_):
        for line in ("mainstem backup archive", "replace", "mainstem restore archive"):
            command(line)
            connect()
        return connect()

    survives("backup", restore)


def stream_backup():
    broker = connect()
    member = holder(broker, "single", 3)
    member.settle(0, 1, ACCEPT, REJECT)
    for line in ("nats stream backup single archive", "replace", "nats stream restore archive"):
        command(line)
    # The result is a new topic, to which the group's progress does not apply.
    broker = connect()
    broker.set_up_group("single")
    Member(broker, "single").expect(range(3))


def set_users(**settings):
    """Reloads the configuration with the users root and ann, who gets `settings`."""
    users = [{"name": "root", "password": "root"}, {"name": "ann", "password": "ann"} | settings]
    command(f"reload {json.dumps({'auth': {'users': users}})}")


def permissions():
    rules = {"subscribe": {"allow": ["open"]}, "groups": {"allow": ["open"]}}
    set_users(permissions=rules)
    root, ann = connect("root"), connect("ann")
    for topic in ("open", "secret"):
        root.append(root.create_queue(topic))
    member, other = Member(ann, "open"), Member(root, "secret")
    member.expect([0])
    member.settle(0, 0, ACCEPT)
    other.leave()
    codes = [
        ann.share("ShareGroupHeartbeat", "secret", "ann", 0, None, ["open"]).error,
        ann.describe("secret").error,
        ann.share("DescribeShareGroupOffsets", [("secret", None)]).groups[0].error,
        ann.reset("secret", "open", 0),
        ann.share("DeleteShareGroupOffsets", "secret", [("open",)]).error,
        ann.call("DeleteGroups", 2, ["secret"]).results[0].error_code,
        ann.share("ShareFetch", "secret", "ann", 0, 0, 1, 1000, 1, 1, 0, False, [], []).error,
        ann.share("ShareAcknowledge", "secret", "ann", 1, False, []).error,
        ann.configure("secret", {COUNT_LIMIT: 3}),
    ]
    expect_equal(codes, [GROUP_DENIED] * len(codes), "another group")
    expect_equal([group.group_id for group in ann.call("ListGroups", 5, [], []).groups], ["open"], "listed groups")
    expect_equal(ann.share("ShareGroupHeartbeat", "open", "ann", 0, None, ["secret"]).error, TOPIC_DENIED, "joining")
    # Another member makes the group read a topic that ann may not.
    Member(root, "secret", "open")
    wanted = [(other.topic_id, [(0, [])])]
    response = ann.share("ShareFetch", "open", "ann", 0, 0, 1, 1000, 1, 1, 0, False, wanted, [])
    expect_equal((error(response), deliveries(response)), (TOPIC_DENIED, []), "another topic")
    expect_equal(list(ann.progress("open")), [("open", 0)], "described offsets")
    for revoked, code in [("subscribe", TOPIC_DENIED), ("groups", GROUP_DENIED)]:
        member = Member(ann, "open")
        member.expect_nothing()
        member.send_fetch(wait_ms=2 * TIMEOUT_MS)
        set_users(permissions=rules | {revoked: {"allow": ["other"]}})
        offset = root.append("open")
        expect_equal(deliveries(member.leader.receive_share()), [], f"records after revoking {revoked}")
        expect_equal(error(member.fetch()), code, f"after revoking {revoked}")
        member = Member(root, "open")
        member.expect([offset])
        member.settle(offset, offset, ACCEPT)
        set_users(permissions=rules)


def withheld_record():
    """A stream holds a subject that it no longer captures. A member who may not receive it leaves it to the others."""
    config = api("STREAM.CREATE.mixed", name="mixed", subjects=["public", "private"])["config"]
    for subject in ("public", "private", "public"):
        request(subject)
    api("STREAM.UPDATE.mixed", **config | {"subjects": ["public"]})
    set_users(permissions={"subscribe": {"deny": ["private"]}})
    root = connect("root")
    root.set_up_group("mixed")
    member = Member(connect("ann"), "mixed")
    member.expect([0])
    Member(root, "mixed").expect([1, 2], [2, 1])


def dead_letter_permissions():
    set_users(permissions={"publish": {"deny": ["guarded"]}})
    root = connect("root")
    member = holder(root, "owned", 1)
    create_letter_topic(root, "guarded")
    expect_equal(connect("ann").configure("owned", {LETTERS: "guarded"}), TOPIC_DENIED, "naming a denied topic")
    set_users()
    expect_equal(connect("ann").configure("owned", {LETTERS: "guarded"}), 0, "naming it")
    set_users(permissions={"publish": {"deny": ["guarded"]}})
    member.settle(0, 0, REJECT)
    member.expect_nothing()
    member.await_progress(0, 1)
    expect_equal(root.offset("guarded", -1).offset, 0, "dead letters")
    set_users()
    expect_equal(letter_offsets(root, "guarded", 1), [0], "dead letters")


def unreadable_original():
    """The user who set the dead-letter topic may not receive one of the records."""
    config = api("STREAM.CREATE.copied", name="copied", subjects=["shown", "hidden"])["config"]
    for subject in ("hidden", "shown"):
        request(subject, b"value")
    api("STREAM.UPDATE.copied", **config | {"subjects": ["shown"]})
    set_users(permissions={"subscribe": {"deny": ["hidden"]}})
    root = connect("root")
    root.set_up_group("copied")
    settings = {LETTERS: create_letter_topic(root, "partial"), COPY: "true"}
    expect_equal(connect("ann").configure("copied", settings), 0, "naming the topic")
    member = Member(root, "copied")
    member.expect([0, 1])
    member.settle(0, 1, REJECT)
    values = {headers["offset"]: value for _, value, headers in letters(root, "partial", 2)}
    expect_equal(values, {"0": None, "1": b"value"}, "dead letters")
    command("await-log stored dead letters without copies")


def quota():
    set_users(quota={"fetch_bytes_per_second": "10KiB"})
    root = connect("root")
    topic = root.create_queue("quota")
    for _ in range(20):
        root.append(topic, value=bytes(6000))
    member = Member(connect("ann"), topic)

    def is_throttled():
        response = member.fetch()
        expect(sum(len(one.records) for one in partitions(response)) < 20_000, "far more than a second's quota")
        return response.throttle_ms > 0

    until("throttling", is_throttled, 30)


for check in sys.argv[1:]:
    globals()[check]()
