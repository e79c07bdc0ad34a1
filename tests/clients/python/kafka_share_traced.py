"""Releases and then accepts the first record of the topic `jobs`, rejects the second, and leaves the third."""

import sys

from kafka_share_wire import ACCEPT, REJECT, RELEASE, Connection, Member

broker = Connection(sys.argv[1], "admin")
broker.set_up_group("workers")
member = Member(broker, "jobs", "workers")
for offset, count, verdict in [(0, 1, RELEASE), (0, 2, ACCEPT), (1, 1, REJECT)]:
    member.expect([offset], count, records=1, exact=True)
    member.settle(offset, offset, verdict)
