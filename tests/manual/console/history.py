"""The charts of rates and backlog, which come from the broker's history."""

import re

from confluent_kafka import Producer
from playwright.sync_api import Locator, expect
from shell import TIMEOUT

from .driver import MARKUP, SHORT_MARKUP, Console

QUEUE, STREAM, TOPIC, GROUP = f"{MARKUP} charted", f"{SHORT_MARKUP}charted", "charted", f"{MARKUP} stuck"


def legend(console: Console, chart: str) -> Locator:
    return console.main.get_by_role("region", name=chart, exact=True).get_by_role("listitem")


def produce(console: Console, records: int) -> None:
    producer = Producer({"bootstrap.servers": f"127.0.0.1:{console.ports['kafka']}"})
    for _ in range(records):
        producer.produce(TOPIC, b"x")
    assert producer.flush(TIMEOUT) == 0


def sees_backlogs(console: Console) -> None:
    for kind, name, backlog in [
        ("queue", QUEUE, "Ready and unacknowledged 3"),
        ("stream", STREAM, "Stored messages 3"),
        ("topic", TOPIC, "Stored messages 7"),
        ("group", GROUP, "Lag 5"),
    ]:
        console.visit(kind, name, name=name)
        expect(legend(console, "Stored" if kind in ("stream", "topic") else "Backlog")).to_have_text(backlog)
        expect(legend(console, "Rates")).to_have_text([re.compile(r"\d/s")] * 2)
        expect(console.main.locator("canvas:visible")).to_have_count(2)
        console.screenshot(f"history-{kind}")


def resource_charts(console: Console) -> None:
    console.post("queues", name=QUEUE)
    console.post("streams", name=STREAM, subjects=["charted.>"])
    console.post("topics", name=TOPIC, partitions=1)
    for _ in range(3):
        console.post("messages", kind="queue", name=QUEUE, payload="x")
        console.post("messages", kind="subject", name="charted.x", payload="x")
    produce(console, 2)
    console.post("offsets/reset", group=GROUP, topic=TOPIC, to="latest")
    # The group commits nothing more, and its lag grows.
    produce(console, 5)
    sees_backlogs(console)


def overview_opens_with_history(console: Console) -> None:
    console.visit("overview", "Online")
    expect(console.main.locator("canvas:visible")).to_have_count(2)
    console.visit("queues")
    console.page.reload()
    # The first response fills the charts: the browser needs no samples of its own.
    with console.page.expect_response(re.compile(r"history\?.*seconds=3600")) as response:
        console.visit("overview")
    assert len(response.value.json()["times_ms"]) > 1
    with console.page.expect_response(re.compile(r"history\?.*seconds=300")):
        console.fill({"Period": "Last 5 minutes"})
    expect(console.main.locator("canvas:visible")).to_have_count(2)
    console.fill({"Period": "Last 60 minutes"})


def viewer_sees_charts(console: Console) -> None:
    """Runs after `resource_charts`, logged in as a viewer."""
    sees_backlogs(console)


STEPS = [resource_charts, overview_opens_with_history]
