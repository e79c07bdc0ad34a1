"""One step of a share group's member: `kafka_share_step.py ADDRESS TOPIC LOCK_MS STEP`; see ../README.md."""

import sys

from kafka_share_wire import LOCK_MS, RELEASE, Connection, Member

address, topic, lock_ms, step = sys.argv[1:]
broker = Connection(address)
broker.set_up_group(topic, {LOCK_MS: lock_ms})
member = Member(broker, topic)
if step == "try":
    member.fetch(records=1, exact=True, wait_ms=5000)
    sys.exit()
[(_, offset, count, _)] = member.take(records=1, exact=True)
print(f"offset {offset}, delivery {count}", flush=True)
if step == "release":
    member.settle(offset, offset, RELEASE)
else:
    sys.stdin.read()
