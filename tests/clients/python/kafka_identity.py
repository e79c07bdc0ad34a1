"""Tokens, ACLs, SCRAM credentials and quotas with confluent-kafka. Arguments: address, check, and its arguments."""

import json
import sys
import time

from checks import expect, expect_equal
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AdminClient,
    NewTopic,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)
from kafka_wire import until

TIMEOUT_S = 60
CLIENT = {"bootstrap.servers": sys.argv[1], "security.protocol": "SASL_PLAINTEXT"}


def login(user):
    return CLIENT | {
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": user,
        "sasl.password": user,
    }


def error_of(call):
    """The name of the error that the call raises, or None."""
    try:
        call()
    except KafkaException as error:
        return error.args[0].name()
    return None


def errors(futures):
    return [error_of(future.result) for future in futures.values()]


def send(producer, topic, value=b"x"):
    """The name of the delivery's error, or None."""
    reports = []
    refused = error_of(lambda: producer.produce(topic, value, on_delivery=lambda error, _: reports.append(error)))
    producer.flush(TIMEOUT_S)
    return refused or (reports[0] and reports[0].name())


def consume(config, group, topic):
    """The first record's value, or the name of the first error."""
    consumer = Consumer(config | {"group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    message = until(
        "a record or an error",
        lambda: [found for found in [consumer.poll(0.1)] if found is not None],
    )[0]
    if not message.error():
        consumer.commit(message, asynchronous=False)
    consumer.close()
    return message.error().name() if message.error() else message.value()


def acl(kind, name, operation, permission="ALLOW", user="ann", host="*"):
    """A name that ends in a hyphen is a prefix."""
    pattern = "PREFIXED" if name.endswith("-") else "LITERAL"
    return AclBinding(kind, name, pattern, f"User:{user}", host, operation, permission)


def acl_filter(name=None, operation="ANY"):
    return AclBindingFilter("ANY", name, "MATCH", "User:ann", None, operation, "ANY")


def acls():
    admin, ann = AdminClient(login("root")), login("ann")
    scram = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 8192)
    expect_equal(
        errors(admin.create_topics([NewTopic(name) for name in ("app-a", "app-secret")])),
        [None] * 2,
        "topics",
    )
    upsertion = UserScramCredentialUpsertion("ann", scram, b"ann")
    expect_equal(errors(admin.alter_user_scram_credentials([upsertion])), [None], "a new user")
    described = admin.describe_user_scram_credentials().result()
    expect_equal(
        [info.iterations for info in described["ann"].scram_credential_infos],
        [8192],
        "iterations",
    )
    expect_equal(
        send(Producer(ann), "app-a"),
        "TOPIC_AUTHORIZATION_FAILED",
        "a user without ACLs",
    )

    granted = [
        acl("TOPIC", "app-", "ALL"),
        acl("TOPIC", "app-secret", "WRITE", "DENY"),
        acl("TOPIC", "app-secret", "DELETE", "DENY"),
        acl("GROUP", "app-", "READ"),
        acl("GROUP", "app-old", "DELETE"),
        acl("TRANSACTIONAL_ID", "app", "WRITE"),
    ]
    expect_equal(errors(admin.create_acls(granted)), [None] * len(granted), "new ACLs")
    for refused in (
        acl("TOPIC", "b", "READ", host="10.0.0.1"),
        acl("TOPIC", "b", "READ", user="*"),
        acl("TOPIC", "b", "READ", user="root"),
        acl("TOPIC", "b", "DESCRIBE"),
        acl("TOPIC", "app-a", "DESCRIBE", "DENY"),
    ):
        expect_equal(errors(admin.create_acls([refused])), ["INVALID_REQUEST"], repr(refused))
    expect_equal(sorted(admin.describe_acls(acl_filter()).result()), sorted(granted), "ACLs")
    expect_equal(
        len(admin.describe_acls(acl_filter("app-secret")).result()),
        4,
        "ACLs that match a name",
    )

    producer = Producer(ann | {"transactional.id": "app"})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    expect_equal(send(producer, "app-a"), None, "an allowed topic")
    producer.commit_transaction(TIMEOUT_S)
    other = Producer(ann | {"transactional.id": "other"})
    expect_equal(
        error_of(lambda: other.init_transactions(TIMEOUT_S)),
        "TRANSACTIONAL_ID_AUTHORIZATION_FAILED",
        "an ID",
    )
    expect_equal(
        send(Producer(ann), "app-secret"),
        "TOPIC_AUTHORIZATION_FAILED",
        "a denied topic",
    )
    expect_equal(consume(ann, "app-old", "app-a"), b"x", "an allowed group")
    expect_equal(consume(ann, "other", "app-a"), "GROUP_AUTHORIZATION_FAILED", "another group")

    own = AdminClient(ann)
    expect_equal(errors(own.delete_consumer_groups(["app-old"])), [None], "deleting a group")
    expect_equal(
        errors(own.delete_consumer_groups(["app-new"])),
        ["GROUP_AUTHORIZATION_FAILED"],
        "a group to read",
    )
    expect_equal(errors(own.create_topics([NewTopic("app-b")])), [None], "creating a topic")
    expect_equal(
        errors(own.delete_topics(["app-b", "app-secret"])),
        [None, "TOPIC_AUTHORIZATION_FAILED"],
        "deleting",
    )
    expect_equal(
        errors(own.create_acls([acl("TOPIC", "*", "ALL")])),
        ["CLUSTER_AUTHORIZATION_FAILED"],
        "granting",
    )

    producer = Producer(ann)
    expect_equal(send(producer, "app-a"), None, "before the removal")
    replacement = UserScramCredentialUpsertion("ann", scram, b"other")
    expect_equal(errors(admin.alter_user_scram_credentials([replacement])), [None], "a new credential")
    expect_equal(send(producer, "app-a"), None, "a connection with the replaced credential")
    (removal,) = admin.delete_acls([acl_filter("app-a", "ALL")]).values()
    expect_equal(removal.result(), granted[:1], "removed ACLs")
    expect_equal(send(producer, "app-a"), "TOPIC_AUTHORIZATION_FAILED", "an open connection")
    deletion = UserScramCredentialDeletion("ann", ScramMechanism.SCRAM_SHA_512)
    for expected in (None, "RESOURCE_NOT_FOUND"):
        expect_equal(
            errors(admin.alter_user_scram_credentials([deletion])),
            [expected],
            "deleting a credential",
        )


def tokens(short, long, expiry):
    """Starts with a token that expires at the Unix time `expiry`, and goes on with another on the same connections."""
    remaining, connects, problems = [short], [], []

    def next_token(_):
        return (remaining.pop(), time.time() + 2) if remaining else (long, time.time() + 600)

    def note_connects(statistics):
        connects.append(sum(broker["connects"] for broker in json.loads(statistics)["brokers"].values()))

    config = CLIENT | {"sasl.mechanism": "OAUTHBEARER", "error_cb": problems.append}
    producer = Producer(
        config
        | {
            "oauth_cb": next_token,
            "stats_cb": note_connects,
            "statistics.interval.ms": 200,
        }
    )
    expect_equal(send(producer, "t"), None, "the first token")
    connects.clear()
    while time.time() < float(expiry) + 1:
        expect_equal(send(producer, "t"), None, "while renewing")
        producer.poll(0.2)
    expect_equal((problems, connects[-1]), ([], connects[1]), "errors and connections")

    producer = Producer(config | {"oauth_cb": lambda _: (short, time.time() + 600)})
    until(
        "a refusal",
        lambda: producer.poll(0.1) and any("invalid_token" in error.str() for error in problems),
    )


def quotas():
    """The user may produce and fetch 100 kB per second."""
    throttled = []
    config = login("slow") | {"throttle_cb": lambda event: throttled.append(event.throttle_time)}
    producer = Producer(config)
    for _ in range(4):
        expect_equal(send(producer, "slow", bytes(60_000)), None, "a throttled producer")
    producer.poll(0)
    expect(any(throttled), "the producer was not throttled")

    throttled.clear()
    consumer, offsets = Consumer(config | {"group.id": "slow"}), []
    consumer.assign([TopicPartition("slow", 0, 0)])
    until(
        "all records",
        lambda: offsets.extend(found.offset() for found in consumer.consume(4, 0.1)) or 3 in offsets,
    )
    expect_equal(offsets, [0, 1, 2, 3], "offsets")
    expect(any(throttled), "the consumer was not throttled")
    consumer.close()


globals()[sys.argv[2]](*sys.argv[3:])
