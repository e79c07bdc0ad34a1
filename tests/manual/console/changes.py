"""Steps that change something, with markup in every name that allows it."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from threading import Thread

import nats
from confluent_kafka import Consumer, TopicPartition
from paho.mqtt.client import CallbackAPIVersion, Client
from playwright.sync_api import expect
from shell import TIMEOUT, until

from .driver import BIG, MARKUP, SHORT_MARKUP, Console


def delete(console: Console, noun: str, name: str) -> None:
    console.visit(noun, name=name)
    console.confirm("Delete", name)
    # A refresh can remove the form before the broker has answered.
    console.page.wait_for_url(lambda url: f"#/{noun}?" not in url)
    console.visit(noun, "Not found", name=name)


def purge_and_delete(console: Console, noun: str, name: str) -> None:
    console.visit(noun, name=name)
    console.confirm("Purge", name)
    console.sees("No messages here")
    delete(console, noun, name)


def queue_and_exchange(console: Console) -> None:
    console.create("queue", MARKUP)
    console.create("exchange", MARKUP)
    console.act("Add binding", {"Routing key": MARKUP, "Destination": MARKUP})
    console.sees("1–1 of 1")
    console.screenshot("exchange")
    console.begin("Publish", {"Routing key": MARKUP, "Payload": MARKUP, "Correlation ID": "c-17"})
    console.button("Add header").click()
    console.fill({"header name": "note", "header value": MARKUP})
    console.screenshot("publish")
    console.finish()
    console.act("Unbind")
    console.sees("No bindings")
    console.visit("exchanges", MARKUP)
    console.screenshot("exchanges")
    delete(console, "exchange", MARKUP)

    console.visit("queue", name=MARKUP)
    expect(console.inspect(MARKUP).locator("pre")).to_have_text(MARKUP)
    expect(console.figure("note")).to_have_text(MARKUP)
    console.screenshot("markup")
    exported = console.download(console.main.get_by_role("link", name="Export"))
    assert json.loads(exported)["value"]["text"] == MARKUP
    console.begin("Import")
    console.dialog.get_by_label("file").set_input_files({"name": "a", "mimeType": "text/plain", "buffer": exported})
    console.finish()
    expect(console.row(MARKUP)).to_have_count(2)
    expect(console.inspect(MARKUP)).to_contain_text("c-17")

    console.begin("Delete", {f"Type {MARKUP} to confirm": "another"})
    console.submit()
    console.screenshot("confirm")
    console.button("Cancel").click()
    expect(console.button("Delete")).to_be_focused()
    expect(console.figure("Ready")).to_have_text("2")
    purge_and_delete(console, "queue", MARKUP)


def dead_letters(console: Console) -> None:
    console.visit("queue", name="refunds.dead")
    console.inspect("expired")
    total = console.row("expired").count()
    console.screenshot("dead-letters")
    console.act("Replay")
    expect(console.row("expired")).to_have_count(total - 1)
    console.act("Replay dead letters")
    console.sees("No messages here")
    console.visit("queue", name="refunds")
    expect(console.figure("Ready")).to_have_text(str(total))


def reset_offsets(console: Console, to: str, lag: str) -> None:
    console.begin("Reset offsets", {"Move to": to})
    console.submit()
    expect(console.dialog).to_contain_text("After the reset")
    console.screenshot("reset")
    console.finish()
    expect(console.figure("Lag")).to_have_text(lag)


def topic_and_group(console: Console) -> None:
    console.visit("topics")
    console.begin("Create topic", {"Name": MARKUP, "Partitions": "1"})
    console.submit()
    expect(console.dialog.get_by_role("alert")).to_be_visible()
    console.fill({"Name": "scratch"})
    console.finish()
    console.act("Publish", {"Key": MARKUP})
    expect(console.inspect(MARKUP)).to_contain_text("The value is empty")
    console.act("Publish", {"Payload": "AP/+", "Encoding": "Base64"})
    expect(console.inspect("binary")).to_contain_text("00 ff fe")

    consumer = Consumer({"bootstrap.servers": f"127.0.0.1:{console.ports['kafka']}", "group.id": f"={MARKUP}"})
    consumer.commit(offsets=[TopicPartition("scratch", 0, 1)], asynchronous=False)
    consumer.close()
    console.visit("lag", MARKUP)
    console.screenshot("lag")
    assert b"\"'=<img" in console.download(console.button("Export page"))
    console.follow(f"={MARKUP}")
    reset_offsets(console, "Earliest", lag="2")
    assert b'"scratch",0,0,2,2' in console.download(console.button("Export CSV"))
    console.screenshot("group")
    delete(console, "group", f"={MARKUP}")
    purge_and_delete(console, "topic", "scratch")


def stream_and_consumer(console: Console) -> None:
    large = json.dumps(list(range(90_000))).encode()

    async def prepare() -> None:
        async with await nats.connect(f"127.0.0.1:{console.ports['nats']}") as client:
            await client.request("scratch.large", large, TIMEOUT)
            config = json.dumps({"stream_name": SHORT_MARKUP, "config": {"durable_name": "reader"}})
            await client.request(f"$JS.API.CONSUMER.CREATE.{SHORT_MARKUP}.reader", config.encode(), TIMEOUT)

    console.create("stream", SHORT_MARKUP, Subjects="scratch.>", **{"Max messages": BIG})
    # Playwright occupies this thread's event loop.
    with ThreadPoolExecutor() as pool:
        pool.submit(asyncio.run, prepare()).result()
    console.act("Publish", {"Payload": "small"})
    expect(console.inspect("scratch.large")).to_contain_text("This preview is truncated")
    console.screenshot("large")
    console.button("Load in full").click()
    assert console.download(console.button("Download")) == large
    console.button("Details").click()
    console.sees(f"{int(BIG):,}")

    console.visit("lag", SHORT_MARKUP, tab="JetStream consumers")
    console.screenshot("lag-consumers")
    console.follow("reader")
    expect(console.figure("Lag")).to_have_text("2")
    console.screenshot("consumer")
    reset_offsets(console, "Latest", lag="0")
    console.confirm("Delete", "reader")
    purge_and_delete(console, "stream", SHORT_MARKUP)


def bucket(console: Console) -> None:
    console.visit("buckets", "No buckets")
    console.screenshot("empty")
    console.create("bucket", "settings")
    console.act("Put value", {"Key": "banner", "Value": MARKUP})
    expect(console.inspect("banner")).to_contain_text(MARKUP)
    console.screenshot("bucket")
    console.create("bucket", "files", Kind="Object store")
    console.sees("No messages here")
    console.visit("buckets", "settings", "files")
    console.screenshot("buckets")
    purge_and_delete(console, "bucket", "settings")


def retained(console: Console) -> None:
    console.visit("retained", "returns")
    console.act("Publish", {"Name": f"returns/{SHORT_MARKUP}", "Payload": MARKUP})
    for name in ("returns", "eu 1 value", SHORT_MARKUP):
        console.main.get_by_role("button", name=name).click()
    expect(console.main.locator("pre")).to_have_text(MARKUP)
    console.screenshot("retained")
    console.act("Clear")
    expect(console.main).not_to_contain_text(SHORT_MARKUP)
    console.button("Messages").click()
    console.sees("returns/eu/received")


def connection_and_session(console: Console) -> None:
    client = Client(CallbackAPIVersion.VERSION2, client_id=MARKUP, clean_session=False, reconnect_on_failure=False)
    client.on_connect = lambda *_: client.subscribe("returns/#", qos=1)
    client.connect("127.0.0.1", console.ports["mqtt"])
    thread = Thread(target=client.loop_forever, daemon=True)
    thread.start()
    console.visit("flow", MARKUP, name="returns.eu.received")
    console.visit("connections", MARKUP)
    console.screenshot("connections")
    console.fill({"Protocol": "STOMP"})
    console.sees("No connections")
    console.fill({"Protocol": "MQTT"})
    console.follow(MARKUP)
    console.sees("returns/#")
    console.screenshot("connection")
    console.act("Disconnect")
    until("the client's disconnection", lambda: not thread.is_alive())
    console.visit("sessions")
    expect(console.row(MARKUP)).to_contain_text("Offline")
    console.screenshot("sessions")
    console.follow(MARKUP)
    console.sees("returns/#")
    console.screenshot("session")
    console.confirm("Delete", MARKUP)
    # With a node down the broker cannot rule out that the client is connected there, so the title varies.
    console.visit("session", "not found", name=MARKUP)


def audit(console: Console) -> None:
    console.visit("audit", "queue.delete", "offsets.preview", MARKUP)
    console.screenshot("audit")
    console.fill({"Search the log": "queue.purge"})
    expect(console.row("")).to_have_count(1)


def paging(console: Console) -> None:
    for number in range(51):
        console.post("exchanges", name=f"region-{number:02}", type="fanout")
    console.visit("exchanges", "1–50 of 51", search="region-")
    console.button("Next").click()
    console.sees("51–51 of 51", "region-50")
    console.page.reload()
    console.sees("51–51 of 51")
    console.fill({"Search exchanges": "region-1"})
    console.sees("1–10 of 10")


STEPS = [
    queue_and_exchange,
    dead_letters,
    topic_and_group,
    stream_and_consumer,
    bucket,
    retained,
    connection_and_session,
    audit,
    paging,
]
