"""Steps in which the console helps a user who does not know it yet."""

from playwright.sync_api import expect

from .driver import Console
from .editing import fails
from .history import legend


def duplicate_window_yields(console: Console) -> None:
    console.create("stream", "BRIEF")
    expect(legend(console, "Stored")).to_contain_text("Stored messages")
    console.begin("Edit", {"Max age (seconds)": "1m"})
    expect(console.dialog).to_contain_text("window will be lowered")
    console.screenshot("window")
    console.finish()
    assert console.page.request.get(f"{console.url}api/v1/stream?name=BRIEF").json()["duplicate_window_seconds"] == 60


def import_explains_other_files(console: Console) -> None:
    for line in (b'{"id":1}', b"null", b'{"value":null,"headers":[null]}'):
        console.begin("Import")
        console.dialog.get_by_label("file").set_input_files({"name": "a", "mimeType": "text/plain", "buffer": line})
        fails(console, "Line 1: It is not an exported message")
        console.button("Cancel").click()


def sizes_take_units(console: Console) -> None:
    console.post("topics", name="news", settings={"mainstem.to": "news.{key}"})
    console.visit("topic", name="news")
    console.act("Edit", {"retention.bytes": "1GB"})
    topic = console.page.request.get(f"{console.url}api/v1/topic?name=news").json()
    assert topic["settings"]["retention.bytes"] == "1000000000"


def flow_offers_a_key(console: Console) -> None:
    console.visit("flow", "needs a record key", kind="topic", name="news")
    console.screenshot("keyless")
    console.follow("Show it with a key")
    console.sees("news.example")


def sidebar_shows_that_it_scrolls(console: Console) -> None:
    console.page.set_viewport_size({"width": 1440, "height": 700})
    last = console.page.get_by_role("navigation", name="Main").get_by_role("link").last
    expect(last).not_to_be_in_viewport()
    console.screenshot("sidebar")
    console.button("More pages").click()
    expect(last).to_be_in_viewport()
    expect(console.button("More pages")).to_be_hidden()


STEPS = [duplicate_window_yields, import_explains_other_files, sizes_take_units, flow_offers_a_key]
STEPS += [sidebar_shows_that_it_scrolls]
