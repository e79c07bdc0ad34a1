"""Steps that find out who is stuck, and the bridges, leaf nodes and live pages."""

import re

from confluent_kafka import Consumer, TopicPartition
from paho.mqtt.client import CallbackAPIVersion, Client
from playwright.sync_api import expect
from shell import until

from .driver import BIG, MARKUP, SHORT_MARKUP, Console


def group_members(console: Console) -> None:
    console.post("topics", name="parcels.sorted", partitions=3)
    console.post("messages", kind="topic", name="parcels.sorted", payload="one")
    settings = {
        "group.id": "sorters",
        "client.id": MARKUP,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
    }
    consumer = Consumer({"bootstrap.servers": f"127.0.0.1:{console.ports['kafka']}", **settings})
    try:
        consumer.subscribe(["parcels.sorted"])
        until("a record", lambda: consumer.poll(0.2))
        consumer.commit(offsets=[TopicPartition("parcels.sorted", 0, 0)], asynchronous=False)
        console.visit("group", name="sorters")
        members = console.main.get_by_role("region", name="Members")
        for text in (MARKUP, "127.0.0.1", "parcels.sorted: 0–2"):
            expect(members).to_contain_text(text)
        expect(console.main.get_by_role("region", name="Partitions").get_by_role("link", name=MARKUP)).to_have_count(3)
        console.screenshot("group-members")
        console.follow(MARKUP)
        expect(console.row("parcels.sorted")).to_contain_text("0–2")
        console.screenshot("kafka-connection")
        console.follow("sorters")
        expect(members).to_contain_text(MARKUP)
    finally:
        consumer.close()


def sessions_by_backlog(console: Console) -> None:
    for name, backlog in {"meter-a": 1, f"meter-m{MARKUP}": 3, "meter-z": 2}.items():
        client = Client(CallbackAPIVersion.VERSION2, name, clean_session=False)
        subscribed: list[object] = []
        client.on_subscribe = lambda *_, subscribed=subscribed: subscribed.append(True)
        client.connect("127.0.0.1", console.ports["mqtt"])
        client.subscribe(f"meters/{backlog}", 1)
        while not subscribed:
            assert not client.loop()
        client.disconnect()
        console.visit("session", "Offline", name=name)
        for _ in range(backlog):
            console.post("messages", kind="mqtt", name=f"meters/{backlog}", payload="read", qos=1)
    for page, params in {"sessions": {}, "lag": {"tab": "MQTT sessions"}}.items():
        console.visit(page, "1–3 of 3", search="meter-", **params)
        console.button("Backlog").click()
        expect(console.row("meter-")).to_contain_text([MARKUP, "meter-z", "meter-a"])
    console.screenshot("sessions-by-backlog")


def bridges(console: Console) -> None:
    is_allowed = console.page.request.get(f"{console.url}api/v1/session").json()["sees_all"]
    console.visit("bridges", "No bridges" if is_allowed else "Access denied")
    expect(console.page.get_by_role("link", name="MQTT bridges")).to_have_count(int(is_allowed))
    # These brokers have no bridge. The black-box tests cover the response.
    counts = {"messages": 7, "undeliverable": 1, "stalled": True}
    texts = dict.fromkeys(("name", "address", "node", "error"), MARKUP)
    bridge = {**texts, "state": "waiting", "since_ms": 1, "waiting": 5, "in": counts, "out": counts}
    page = {"items": [{**bridge, "refused_filters": []}], "total": 1, "missing": []}
    console.page.route("**/api/v1/mqtt/bridges?*", lambda route: route.fulfill(json=page))
    console.visit("bridges", MARKUP, "Retrying", "The peer is full", "2 undeliverable", sort="name")
    console.page.unroute("**/api/v1/mqtt/bridges?*")


def leaf_nodes(console: Console) -> None:
    is_allowed = console.page.request.get(f"{console.url}api/v1/session").json()["sees_all"]
    console.visit("leafnodes", "No leaf links" if is_allowed else "Access denied")
    expect(console.page.get_by_role("link", name="Leaf nodes")).to_have_count(int(is_allowed))
    # These brokers have no link. The black-box tests cover the response.
    texts = dict.fromkeys(("name", "node", "account", "address", "domain"), MARKUP)
    counts = {"in_messages": 7, "out_messages": 8, "pending_bytes": 0, "since": "2026-01-02T03:04:05Z"}
    link = {**texts, **counts, "id": 1, "role": "leaf", "state": "connected", "tls": True, "rtt_ms": 12.34}
    remote = {**link, "id": None, "role": None, "state": "connecting", "rtt_ms": None, "error": "connection refused"}
    page = {"items": [remote, link], "total": 2, "missing": []}
    console.page.route("**/api/v1/leafnodes?*", lambda route: route.fulfill(json=page))
    console.visit("leafnodes", MARKUP, "Connecting", "Connection refused", "12.3 ms", "1–2 of 2", sort="name")
    console.page.unroute("**/api/v1/leafnodes?*")


def live_view(console: Console) -> None:
    subject = f"watched.{SHORT_MARKUP}"
    console.visit("live", "Enter a subject")
    console.screenshot("live-start")
    console.fill({"Filter": "watched.>"})
    console.button("Watch").click()
    console.sees("Waiting for messages")
    console.act("Publish", {"Name": subject, "Payload": f'{{"id":{BIG}}}'})
    expect(console.inspect(subject).locator("pre")).to_have_text(f'{{ "id": {BIG} }}')
    console.screenshot("live")
    console.main.get_by_role("button", name="Pause").click()
    console.post("messages", kind="subject", name=subject, payload="unseen")
    console.sees("1 message, and 1 skipped while paused")
    console.button("Resume").click()
    console.post("messages", kind="mqtt", name="watched/b", payload=MARKUP)
    expect(console.row("watched.")).to_contain_text([MARKUP, BIG])
    console.button("Clear").click()
    console.sees("0 messages", "Waiting for messages")
    console.visit("live", "returns/eu/received", kind="mqtt", filter="returns/+/received")
    console.visit("live", "Check your input", kind="mqtt", filter="a/#/b")


def viewer(console: Console) -> None:
    """For a user who is denied `returns.us.>`."""
    console.visit("live", "permissions may hide", re.compile(r"\b([3-9]|\d\d+) messages"), filter="returns.>")
    expect(console.main).not_to_contain_text("returns.us")
    expect(console.button("Publish")).to_be_disabled()
    console.visit("live", "Access denied", filter="returns.us.received")
    console.visit("bridges", "Access denied")
    console.visit("group", "Members", name="sorters")
    console.visit("sessions", MARKUP, search="meter-", sort="-backlog")


STEPS = [group_members, sessions_by_backlog, bridges, leaf_nodes, live_view]
