"""Steps that only read. They expect what fixtures/ declares."""

import re

from playwright.sync_api import Locator, expect

from .driver import BIG, Console

RATE = re.compile(r"[1-9][\d.]*/s")


def received(console: Console, protocol: str) -> Locator:
    chart = console.main.get_by_role("region", name="Received from clients")
    return chart.get_by_role("listitem").filter(has_text=protocol)


def overview(console: Console) -> None:
    console.visit("overview", "Online", "healthy")
    expect(console.main.locator("canvas:visible")).to_have_count(2)
    expect(received(console, "MQTT")).to_contain_text(RATE)
    console.screenshot("overview")


def lists_and_details(console: Console) -> None:
    for noun, name, tabs in [
        ("stream", "RETURNS", {"Messages": "parcel", "Consumers": "No consumers", "Details": "returns.>"}),
        ("topic", "returns", {"Partitions": "End offset", "Groups": "No groups", "Settings": "mainstem.from"}),
        ("queue", "returns.inspection", {"Consumers": "No client", "Bindings": "returns.eu.#", "Details": "Policy"}),
    ]:
        console.visit(f"{noun}s", name, RATE)
        console.screenshot(f"{noun}s")
        console.follow(name)
        console.sees("parcel")
        for tab, text in tabs.items():
            console.button(tab).click()
            console.sees(text)
            console.screenshot(f"{noun}-{tab.lower()}")
    console.visit("queue", "Not found", name="absent")
    console.screenshot("not-found")
    console.visit("constructor", "Page not found")


def schemas(console: Console) -> None:
    console.visit("schemas", "AVRO", "PROTOBUF")
    console.screenshot("schemas")
    console.follow("invoices-value")
    console.sees('"name": "Invoice"')
    console.screenshot("schema")
    for topic, encoding in {"invoices": "Avro", "shipments": "Protobuf"}.items():
        console.visit("messages", "Choose a topic")
        console.fill({"Name": topic})
        console.button("Open").click()
        expect(console.inspect(BIG)).to_contain_text(re.compile(f"{encoding}.*{BIG}", re.S))
    console.screenshot("messages")


def seek_and_tail(console: Console) -> None:
    console.visit("stream", name="RETURNS")
    first = console.row("parcel").first.get_by_role("cell")
    console.fill({"Start at": "Sequence", "Sequence": "8"})
    console.button("Read").click()
    expect(first.first).to_have_text("8")
    stored = first.nth(1).inner_text()
    console.button("Older").click()
    expect(first.first).to_have_text("1")
    console.fill({"Start at": "Time"})
    console.page.get_by_label("Time (local)").evaluate("(field, time) => field.value = time", stored)
    console.button("Read").click()
    expect(first.nth(1)).to_have_text(stored)

    console.button("Tail").click()
    inspector = console.inspect("parcel")
    opened = inspector.inner_text()
    expect(first.first).not_to_have_text(first.first.inner_text())
    assert inspector.inner_text() == opened
    console.screenshot("tail")


def transient_failure(console: Console) -> None:
    console.page.route("**/api/v1/messages?*", lambda route: route.fulfill(status=503, json={"error": "no leader"}))
    console.visit("topic", "No leader", name="returns")
    console.page.unroute("**/api/v1/messages?*")
    console.sees("parcel")


def flow(console: Console) -> None:
    console.visit("flow", "Where does a message go?", "returns.>")
    console.screenshot("flow-start")
    console.fill({"Published to": "MQTT topic", "Name": "returns/eu/received"})
    console.button("Show flow").click()
    console.sees("RETURNS", "returns.inspection", "mainstem.from", RATE)
    console.screenshot("flow-mqtt")
    console.main.get_by_role("link", name="returns.inspection").click()
    console.sees("Unacknowledged")
    console.visit("flow", "Reaches 0 destinations", name="nobody.listens")
    console.visit("flow", "Check your input", name="returns.*")


def demo_flow(console: Console) -> None:
    console.visit("flow", "UNPRICED", "pricing", "lag", RATE, name="checkout.A-1")
    console.screenshot("flow")
    console.visit("flow", "notifier", "Consumer", kind="exchange", name="amq.topic", key="shop.parcels.A-1")
    console.screenshot("flow-exchange")


def keyboard(console: Console) -> None:
    console.visit("overview", "Online")
    keys = console.page.keyboard
    keys.press("Control+k")
    keys.type("refunds")
    expect(console.dialog.get_by_role("option")).to_have_count(3)
    console.screenshot("palette")
    keys.press("ArrowDown")
    keys.press("Enter")
    expect(console.main.get_by_role("heading", level=1)).to_have_text("refunds.dead")
    console.visit("queues", "returns.inspection")
    keys.type("/refunds")
    console.sees("1–2 of 2")
    for key in ("Tab", "Enter", "Enter"):
        keys.press(key)
    expect(console.row("refunds").first).to_contain_text("refunds.dead")
    for key in ("j", "j", "Enter"):
        keys.press(key)
    expect(console.main.get_by_role("heading", level=1)).to_have_text("refunds")
    console.page.go_back()
    console.sees("1–2 of 2")


def appearance(console: Console) -> None:
    console.fill({"Theme": "Dark", "Time zone": "UTC"})
    console.page.reload()
    expect(console.page.locator("html")).to_have_css("color-scheme", "dark")
    console.visit("topic", "Time (UTC)", name="orders")
    console.inspect("customer")
    console.screenshot("dark-topic")
    console.visit("overview", "Online")
    console.screenshot("dark-overview")
    console.page.set_viewport_size({"width": 420, "height": 900})
    console.screenshot("narrow")
    assert console.page.evaluate("document.documentElement.scrollWidth") <= 420


STEPS = [lists_and_details, schemas, seek_and_tail, transient_failure, flow, keyboard]
