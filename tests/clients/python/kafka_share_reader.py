"""Reads a topic from its start as a share group: `kafka_share_reader.py ADDRESS TOPIC COUNT`; see ../README.md."""

import sys

from kafka_share_wire import ACCEPT, Connection, Member

address, topic, count = sys.argv[1:]
broker = Connection(address)
broker.set_up_group(topic)
member = Member(broker, topic)
remaining = int(count)
while remaining > 0:
    offsets = []
    for _, offset, _, value in member.take():
        print(value.decode())
        offsets.append(offset)
    member.settle(offsets[0], offsets[-1], ACCEPT)
    remaining -= len(offsets)
