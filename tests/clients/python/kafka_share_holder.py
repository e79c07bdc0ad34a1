"""Leaves the share group `jobs` with records in every state, until its input ends: `kafka_share_holder.py BROKER`."""

import sys

from kafka_share_wire import ACCEPT, LOCK_MS, REJECT, RELEASE, Connection, Member
from kafka_wire import until

OPT_IN = "errors.deadletterqueue.group.enable"

broker = Connection(sys.argv[1])
until("the cluster to form", lambda: broker.create("dead", {OPT_IN: "true"}, 1, 1).error_code == 0)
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
