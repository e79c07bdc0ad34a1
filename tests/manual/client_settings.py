"""The examples of docs/develop/client-settings.md lose no acknowledged message when nodes are killed."""

import json
import re
from pathlib import Path
from queue import Queue

import jvm
import outages
import pages
import shell
import stomp
from shell import Job

PAGE = "docs/develop/client-settings.md"
# The protocol of each Java example, in the page's order.
EXAMPLES = ("nats", "mqtt", "amqp", "kafka", "kafka")
SOURCE = """{imports}
import java.io.IOException;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Callable;

class {name} extends Example {{
    {name}() {{ super("{protocol}"); }}
    {helper}
    void run() throws Exception {{ {body} }}
}}
"""


def http_and_stomp() -> None:
    pages.run(PAGE, then=_continue_without_first_node)


def _continue_without_first_node() -> None:
    client, frames = _subscribe(61613)
    client.send("/topic/orders", "order 7", receipt="sent")
    assert {frames.get(timeout=shell.TIMEOUT).cmd for _ in range(2)} == {"RECEIPT", "MESSAGE"}
    outages.kill(1)

    assert Job(pages.blocks(PAGE, "sh")[-1]).wait() == 0
    assert Job("curl -sf --retry 5 -o batch 127.0.0.1:8290/v1/amqp/queues/invoices?wait=30s").wait() == 0
    assert [message["data"] for message in json.loads(Path("batch").read_text())["messages"]] == ["order 7"]

    assert Job("until curl -sf 127.0.0.1:8223/healthz; do sleep 0.2; done").wait() == 0
    client, frames = _subscribe(61614)
    assert (frame := frames.get(timeout=shell.TIMEOUT)).body == "order 7", frame


def _subscribe(port: int) -> tuple[stomp.Connection12, Queue]:
    """Subscribes to a topic with the headers of the page's table."""
    rows = "".join(re.findall(r"\| SUBSCRIBE.*", (shell.ROOT / PAGE).read_text()))
    frames = Queue()
    listener = stomp.ConnectionListener()
    listener.on_receipt = listener.on_message = listener.on_error = frames.put
    client = stomp.Connection12([("127.0.0.1", port)], heartbeats=(10_000, 10_000))
    client.set_listener("", listener)
    client.connect(wait=True)
    client.subscribe("/topic/orders", id="billing", **dict(re.findall(r"`([\w-]+):([\w-]+)`", rows)))
    return client, frames


def java() -> None:
    shell.TIMEOUT = 180
    helper, *blocks = pages.blocks(PAGE, "java")
    names = [f"Example{number}" for number in range(len(blocks))]
    for name, protocol, block in zip(names, EXAMPLES, blocks, strict=True):
        imports, body = block.split("\n\n", 1)
        source = SOURCE.format(imports=imports, name=name, protocol=protocol, helper=helper, body=body)
        Path(f"{name}.java").write_text(source)
    jvm.compile_with("Example")
    pages.run(PAGE, then=lambda: _fail_over(names))


def _fail_over(classes: list[str]) -> None:
    Path("events").touch()
    job = Job(jvm.command(f"Example {' '.join(classes)} > events"))
    _await_progress(job)
    for _ in outages.each_node():
        _await_progress(job)
    job.stop()


def _await_progress(job: Job) -> None:
    """Waits until each protocol has 50 more orders acknowledged, and has processed those and all earlier ones."""
    goals = {protocol: set(range(len(_orders(protocol, "acknowledged")) + 50)) for protocol in EXAMPLES}
    for protocol, goal in goals.items():
        for event in ("acknowledged", "processed"):
            what = f"{len(goal)} {event} orders of {protocol}"
            job.until(what, lambda goal=goal, protocol=protocol, event=event: goal <= _orders(protocol, event))
            print(what)


def _orders(protocol: str, event: str) -> set[int]:
    return set(map(int, re.findall(rf"{protocol} {event} (\d+)\n", Path("events").read_text())))
