"""Finding messages in the browser."""

import json
import re

from playwright.sync_api import Route, expect

from .driver import BIG, MARKUP, SHORT_MARKUP, Console

STREAM = f"FIND{SHORT_MARKUP}"
SEARCHES = "**/api/v1/messages?*"


def search(console: Console, fields: dict[str, str], *orders: int) -> None:
    console.fill(fields)
    console.button("Search").click()
    console.sees("Search complete")
    expect(console.row("order")).to_have_text([re.compile(f'"order": {order},') for order in orders])


def find_messages(console: Console) -> None:
    console.post("streams", name=STREAM, subjects=["find.>"])
    for order in range(1, 7):
        payload = {"order": order, "customer": {"id": int(BIG) + order % 2}, "note": MARKUP if order == 2 else "Ring"}
        headers = [{"name": "trace-id", "value": f"t{order % 3}"}]
        console.post("messages", kind="subject", name=f"find.{order}", payload=json.dumps(payload), headers=headers)
    console.visit("stream", "find.6", name=STREAM)
    search(console, {"Contains": MARKUP}, 2)
    console.sees("Scanned 6 messages")
    stored = console.row("order").get_by_role("cell").nth(1).inner_text()
    console.button("Conditions").click()
    search(console, {"Contains": "", "Subject or key": "find.3"}, 3)
    search(console, {"Subject or key": "", "Field of the value": f"customer.id={BIG}"}, 6, 4, 2)
    console.screenshot("search")
    search(console, {"Header": "trace-id=t1"}, 4)

    console.page.reload()
    expect(console.page.get_by_label("Header", exact=True)).to_have_value("trace-id=t1")
    expect(console.row("order")).to_have_count(1)
    exported = console.download(console.main.get_by_role("link", name="Export"))
    assert [json.loads(line)["address"] for line in exported.splitlines()] == ["find.4"]

    console.page.get_by_label("Before (local)").evaluate("(field, time) => field.value = time", stored)
    search(console, {})
    console.sees("No matches")
    console.screenshot("search-no-matches")
    search(console, {"Header": "", "Field of the value": ""}, 1)
    console.button("Clear search").click()
    expect(console.row("order")).to_have_count(6)
    assert "until" not in console.page.url


def cancel_search(console: Console) -> None:
    """Each request is limited to one match, and all but the first are held, as if the stream were large."""
    held: list[Route] = []

    def release(route: Route) -> None:
        route.continue_(url=re.sub(r"limit=\d+", "limit=1", route.request.url))

    console.page.route(SEARCHES, lambda route: held.append(route) if "before=" in route.request.url else release(route))
    console.visit("stream", "Searching… 16%", name=STREAM, text="ring")
    expect(console.main.get_by_role("progressbar")).to_have_attribute("aria-valuenow", "16")
    with console.page.expect_event("requestfailed", lambda request: "before=" in request.url):
        console.button("Cancel").click()
    console.sees("Cancelled at 16%")
    expect(console.row("order")).to_have_count(1)
    console.screenshot("search-cancelled")
    console.page.unroute(SEARCHES)
    console.button("Continue").click()
    console.sees("Search complete")
    expect(console.row("order")).to_have_count(5)
    console.confirm("Delete", STREAM)


def viewer_finds_only_permitted_messages(console: Console) -> None:
    console.visit("stream", "returns.eu.received", "permissions may hide", name="RETURNS", text="parcel")
    expect(console.main).not_to_contain_text("returns.us")
    search(console, {"Contains": "returns.us"})
    console.sees("No matches")


STEPS = [find_messages, cancel_search]
