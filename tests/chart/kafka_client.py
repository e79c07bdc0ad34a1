"""Produces to a new topic, consumes it in a group and commits. Prints each broker's address and rack as JSON.

python3 kafka_client.py TOPIC LIBRDKAFKA_SETTINGS_AS_JSON
"""

import json
import sys

from api import until
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

TIMEOUT = 120
BROKERS = 3
PARTITIONS = 6
RECORDS = [b"%02d" % number for number in range(12)]


def main(topic: str, settings: dict) -> None:
    admin = AdminClient(settings)
    until("all brokers are listed", lambda: len(admin.list_topics(timeout=TIMEOUT).brokers) == BROKERS, TIMEOUT)
    admin.create_topics([NewTopic(topic, PARTITIONS, BROKERS)])[topic].result(TIMEOUT)

    errors = []
    producer = Producer(settings | {"enable.idempotence": True})
    for number, record in enumerate(RECORDS):
        producer.produce(topic, record, partition=number % PARTITIONS, on_delivery=lambda e, _: errors.append(e))
    producer.flush(TIMEOUT)
    assert errors == [None] * len(RECORDS), errors

    consumer = Consumer(settings | {"group.id": topic, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe([topic])
    found = []

    def has_all() -> bool:
        found.extend(record.value() for record in consumer.consume(len(RECORDS), 1) if not record.error())
        return len(found) >= len(RECORDS)

    until("the group has read all records", has_all, TIMEOUT)
    assert sorted(found) == RECORDS, found
    committed = consumer.commit(asynchronous=False)
    assert sum(partition.offset for partition in committed if not partition.error) == len(RECORDS), committed
    consumer.close()

    racks = {f"{node.host}:{node.port}": node.rack for node in admin.describe_cluster().result(TIMEOUT).nodes}
    # A broker that leads none of the partitions must be reachable too.
    for address in racks:
        AdminClient(settings | {"bootstrap.servers": address}).list_topics(timeout=TIMEOUT)
    print(json.dumps(racks))


if __name__ == "__main__":
    main(sys.argv[1], json.loads(sys.argv[2]))
