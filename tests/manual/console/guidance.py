"""Steps in which the console helps a user who does not know it yet."""

from playwright.sync_api import expect

from .driver import Console
from .editing import confirm_loss, fails
from .history import legend


def duplicate_window_yields(console: Console) -> None:
    console.create("stream", "BRIEF")
    expect(legend(console, "Stored")).to_contain_text("Stored messages")
    console.begin("Edit", {"Max age (seconds)": "1m"})
    expect(console.dialog).to_contain_text("window will be lowered")
    console.screenshot("window")
    confirm_loss(console, "BRIEF", "max_age is lower")
    console.finish()
    assert console.page.request.get(f"{console.url}api/v1/stream?name=BRIEF").json()["duplicate_window_seconds"] == 60


def import_explains_other_files(console: Console) -> None:
    for line in (b'{"id":1}', b"null", b'{"value":null,"headers":[null]}'):
        console.begin("Import")
        console.dialog.get_by_label("file").set_input_files({"name": "a", "mimeType": "text/plain", "buffer": line})
        fails(console, "Line 1: It is not an exported message")
        console.button("Cancel").click()


def import_takes_only_utf8(console: Console) -> None:
    console.post("topics", name="saved", partitions=1)
    console.post("messages", kind="topic", name="saved", payload="Müller")
    line = console.get("messages/export", kind="topic", name="saved").text().strip()
    url = f"{console.url}api/v1/messages/import?kind=topic&name=saved"
    headers = {"X-Mainstem-Console": "1", "Content-Type": "application/json"}
    assert console.page.request.post(url, data=line.encode("cp1252"), headers=headers).status in {400, 422}
    console.visit("topic", name="saved")

    def choose(data: bytes) -> None:
        console.begin("Import")
        console.dialog.get_by_label("file").set_input_files({"name": "a", "mimeType": "text/plain", "buffer": data})

    for data, error in {line.encode("cp1252"): "UTF-8", line.encode("utf-16"): "UTF-8", b"\n\n1": "Line 3"}.items():
        choose(data)
        fails(console, error)
        console.button("Cancel").click()
    choose(f"\r\n{line}\r\n \r\n{line}\r\n".encode("utf-8-sig"))
    console.finish()
    assert console.values("saved") == ["Müller"] * 3


def search_reads_json_escapes(console: Console) -> None:
    console.post("topics", name="escaped", partitions=1)
    values = {
        "smith & söhne": r'"Smith \u0026 Söhne"',
        "+4930": r'"\u002B4930"',
        "MÜLLER": r'"M\u00fcller"',
        "a/b 😀": r'"a\/b \uD83D\ude00"',
        r"C:\new": r'"C:\\new"',
        '"id":"<7>"': r'"{\"id\":\"\\u003c7\\u003e\"}"',
        "k" * 1024: '"' + r"\u004b" * 1024 + '"',
    }
    for value in values.values():
        console.post("messages", kind="topic", name="escaped", payload=value)
    for text, value in values.items():
        assert console.values("escaped", search=text) == [value], text
    assert not console.values("escaped", search="Smith + Söhne")


def mqtt_filters_warn(console: Console) -> None:
    advice = 'write "sensors.>"'
    assert advice in console.post("streams", name="SENSORS", subjects=["sensors/#"]).headers["mainstem-warning"]
    assert advice in console.get("messages", kind="stream", name="SENSORS", filter="sensors/#").json()["warnings"][0]
    console.visit("live", advice, filter="sensors/#")
    console.visit("stream", advice, name="SENSORS")
    console.screenshot("mqtt-filter")
    console.act("Edit", {"Subjects": "sensors.>, meters.>"})
    expect(console.main).not_to_contain_text(advice)
    assert console.get("stream", name="SENSORS").json()["subjects"] == ["sensors.>", "meters.>"]


def sizes_take_units(console: Console) -> None:
    console.post("topics", name="news", settings={"mainstem.to": "news.{key}"})
    console.visit("topic", name="news")
    console.begin("Edit", {"retention.bytes": "1GB"})
    confirm_loss(console, "news", "retention.bytes is lower")
    console.finish()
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
STEPS += [import_takes_only_utf8, search_reads_json_escapes, mqtt_filters_warn, sidebar_shows_that_it_scrolls]
