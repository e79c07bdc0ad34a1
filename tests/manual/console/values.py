"""How values are shown: Avro's logical types, and control characters. Expects what fixtures/values.yaml declares."""

import re

from playwright.sync_api import expect

from .driver import Console

TOTAL = "184467440737095516.20"
SHOWN = (
    f'{{ "total": {TOTAL}, "id": "30313233-3435-3637-3839-3a3b3c3d3e3f", "due": "2026-01-31", '
    '"booked": { "long": "2026-01-31T12:00:00.123456Z" }, "note": "<img src=x onerror=alert(1)>" }'
)


def readable_values(console: Console) -> None:
    console.visit("topic", name="settlements")
    inspector = console.inspect(f":{TOTAL}")
    expect(inspector.locator("pre")).to_have_text(SHOWN)
    inspector.locator("pre").scroll_into_view_if_needed()
    console.screenshot("readable-values")


def publish_what_is_shown(console: Console) -> None:
    console.visit("topics")
    console.visit("topic", name="settlements")
    inspector = console.inspect(f":{TOTAL}")
    copied = inspector.locator("pre").inner_text()
    schema_id = re.findall(r"Schema (\d+)", inspector.inner_text())[0]
    console.begin("Publish", {"Payload": copied.replace(TOTAL, "0.125"), "Schema ID": schema_id})
    console.submit()
    expect(console.dialog.get_by_role("alert")).to_contain_text("at most 2 decimal places at /total")
    console.screenshot("readable-values-refused")
    console.fill({"Payload": copied.replace(TOTAL, f"-{TOTAL}")})
    console.finish()
    console.page.reload()
    expect(console.inspect(f"-{TOTAL}").locator("pre")).to_have_text(SHOWN.replace(TOTAL, f"-{TOTAL}"))


def direction_controls_are_escaped(console: Console) -> None:
    console.post("queues", name="bill\u202egpj")
    console.visit("queues", search="gpj")
    console.follow(r"bill\u202egpj")
    expect(console.main.get_by_role("heading", level=1)).to_have_text(r"bill\u202egpj")
    console.act("Publish", {"Payload": "pay\u2066load"})
    expect(console.inspect(r"pay\u2066load").locator("pre")).to_have_text(r"pay\u2066load")
    assert not re.search("[\u202e\u2066]", console.page.inner_text("body") + console.page.title())
    console.screenshot("direction-controls")
    console.confirm("Delete", r"bill\u202egpj")


def unknown_node(console: Console) -> None:
    console.visit("connections", 'There is no node "nowhere"', node="nowhere")


STEPS = [readable_values, publish_what_is_shown, direction_controls_are_escaped, unknown_node]
