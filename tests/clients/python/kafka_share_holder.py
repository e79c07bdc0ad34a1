"""Leaves the share group `jobs` with records in every state, until its input ends: `kafka_share_holder.py BROKER`."""

import sys

from checks import expect_equal
from kafka_share_wire import ACCEPT, LOCK_MS, REJECT, RELEASE, Connection, Member

OPT_IN = "errors.deadletterqueue.group.enable"

broker = Connection(sys.argv[1])
expect_equal(broker.create("dead", {OPT_IN: "true"}, 1, 1).error_code, 0, "creating the dead-letter topic")
broker.create_queue("jobs", {LOCK_MS: 600_000, "errors.deadletterqueue.topic.name": "dead"})
broker.call("DeleteTopics", 3, ["dead"], 10_000)
broker.leader("jobs").append("jobs", 10)
member = Member(broker, "jobs")
member.expect(range(10))
member.settle(0, 7, ACCEPT, RELEASE, RELEASE, REJECT, ACCEPT, ACCEPT, ACCEPT, ACCEPT)
member.expect([1, 2], 2)
print("holding", flush=True)
sys.stdin.read()
member.leave()
