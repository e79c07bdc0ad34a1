"""Trace IDs in the message browser, and their links to the viewer."""

from playwright.sync_api import Locator, expect

from .driver import MARKUP, Console

VIEWER = "https://traces.example.com/find?id={trace_id}&view=tree"
TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
CONTEXT = f"00-{TRACE}-00f067aa0ba902b7-01"


def publish(console: Console, kind: str, name: str, payload: str, context: str = CONTEXT, **fields: object) -> None:
    headers = [{"name": "traceparent", "value": context}]
    console.post("messages", kind=kind, name=name, payload=payload, headers=headers, **fields)


def expect_link(inspector: Locator) -> None:
    link = inspector.get_by_role("link", name=TRACE, exact=True)
    expect(link).to_have_attribute("href", VIEWER.format(trace_id=TRACE))
    expect(link).to_have_attribute("target", "_blank")
    expect(link).to_have_attribute("rel", "noreferrer")


def stored_messages(console: Console) -> None:
    console.create("stream", "traced", Subjects="traced")
    console.post("queues", name="jobs")
    console.post("topics", name="events")
    for page, kind, name in [("queue", "queue", "jobs"), ("topic", "topic", "events"), ("stream", "subject", "traced")]:
        publish(console, kind, name, f"in a {page}")
        console.visit(page, name=name)
        expect_link(console.inspect(f"in a {page}"))
        console.screenshot(page)


def retained_and_live_messages(console: Console) -> None:
    console.visit("live", "Waiting for messages", kind="mqtt", filter="lamp")
    publish(console, "mqtt", "lamp", "switched on", qos=1, retain=True)
    expect_link(console.inspect("switched on"))
    console.visit("retained")
    console.main.get_by_role("button", name="lamp").click()
    expect_link(console.main)


def other_contexts(console: Console) -> None:
    publish(console, "subject", "traced", "unsampled", CONTEXT.removesuffix("01") + "00")
    publish(console, "subject", "traced", "malformed", f"00-{MARKUP}-00f067aa0ba902b7-01")
    console.visit("stream", name="traced")
    expect(console.inspect("unsampled")).to_contain_text("not sampled")
    inspector = console.inspect("malformed")
    expect(inspector).to_contain_text(MARKUP)
    expect(inspector).not_to_contain_text("Trace ID")
    expect(inspector.get_by_role("link")).to_have_count(0)


STEPS = [stored_messages, retained_and_live_messages, other_contexts]
