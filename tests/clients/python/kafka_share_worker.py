"""The share group's worker in the torture of ordinary events: it releases poison records, and accepts all others.

It prints `settled BODY` or `failed BODY` before each acknowledgement, and nothing for a record that it holds when the
leader stops: that delivery must not count.
"""

import random
import sys
import time

import kafka_share_wire as wire
from checks import expect_equal

NODES = sys.argv[1].split(",")
TOPIC = "share"


def work() -> None:
    """Joins, handles a few batches, and leaves cleanly with one more in hand."""
    member = wire.Member(wire.Connection(random.choice(NODES), "app"), TOPIC)
    for batches_left in reversed(range(random.randint(2, 20))):
        response = member.fetch(wait_ms=300)
        records = sorted(wire.deliveries(response))
        expect_equal(wire.error(response), 0, "fetching")
        if not records:
            continue
        time.sleep(random.uniform(0, 0.4))
        # A renewal fails if the leader has stopped meanwhile.
        first = records[0][1]
        member.settle(first, first, wire.RENEW)
        acks = []
        for _, offset, _, value in records:
            # As in Kafka, the records of a session that closes count as delivered.
            has_failed = value.endswith(b"poison") or not batches_left
            print("failed" if has_failed else "settled", value.decode(), flush=True)
            acks.append((offset, offset, [wire.RELEASE if has_failed else wire.ACCEPT]))
        if batches_left:
            expect_equal(member.acknowledge(*acks), 0, "acknowledging")
    member.leave()


random.seed(sys.argv[2])
while True:
    try:
        work()
    except Exception as problem:
        print("error", repr(problem), flush=True)
    time.sleep(0.1)
