"""Cuts the link of `make demo-edge`, and checks that the Kafka topic catches up."""

import os
import re
import sys
from pathlib import Path

from shell import Job

STATUS = re.compile(r"link (\w+) +acknowledged by the leaf (\d+) *in Kafka (\d+) *lost (\d+) +duplicates (\d+)\n")


def outage() -> None:
    os.mkfifo("keyboard")
    clients = Path(sys.prefix).parents[1]
    demo = Job(f"make --old-file=clients-python demo-edge ARGS=--free-ports CLIENTS='{clients}' < keyboard")

    def status():
        link, *counts = (STATUS.findall(demo.output) or [("", 0, 0, 0, 0)])[-1]
        return dict(
            zip(("link", "acknowledged", "received", "lost", "duplicates"), [link, *map(int, counts)], strict=True)
        )

    with open("keyboard", "wb", buffering=0) as keyboard:
        demo.until("a reading in Kafka", lambda: status()["received"] > 0)
        keyboard.write(b"\n")
        demo.until("the cut", lambda: status()["link"] == "cut")
        at_cut = status()["acknowledged"]
        demo.until("readings during the outage", lambda: status()["acknowledged"] > at_cut + 20)
        during = status()
        assert during["received"] < during["acknowledged"] - 10, during
        keyboard.write(b"\n")
        demo.until("the backlog", lambda: status()["received"] > during["acknowledged"] + 10)
    assert (status()["lost"], status()["duplicates"]) == (0, 0)

    nats = re.search(r"Ports of the hub:.*\bnats (\d+)", demo.output)[1]
    commands = {"topic consume readings -n 1": "celsius", "stream info BUFFER --domain edge": "sensors.>"}
    for command, expected in (commands | {"sub 'sensors.>' -n 1": "celsius"}).items():
        job = Job(f"bin/mainstem {command} --server 127.0.0.1:{nats}")
        assert job.wait() == 0 and expected in job.output, command
    demo.stop()
