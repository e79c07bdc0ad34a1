"""Steps that edit streams, topics, consumers, policies and schemas."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import nats
from playwright.sync_api import expect
from shell import TIMEOUT

from .changes import delete
from .driver import BIG, MARKUP, SHORT_MARKUP, Console

DATA_LOSS = "can delete messages"


def fails(console: Console, cause: str) -> None:
    console.submit()
    expect(console.dialog.get_by_role("alert")).to_contain_text(cause)


def confirm_loss(console: Console, name: str, cause: str) -> None:
    """Saves a change that the broker refuses until the name is typed."""
    fails(console, cause)
    expect(console.dialog).to_contain_text(DATA_LOSS)
    console.submit()
    expect(console.dialog.locator("input:invalid")).to_have_count(1)
    console.fill({f"Type {name} to confirm": name})


def create_consumer(console: Console, stream: str, name: str) -> None:
    async def create() -> None:
        async with await nats.connect(f"127.0.0.1:{console.ports['nats']}") as client:
            config = json.dumps({"stream_name": stream, "config": {"durable_name": name}})
            await client.request(f"$JS.API.CONSUMER.CREATE.{stream}.{name}", config.encode(), TIMEOUT)

    # Playwright occupies this thread's event loop.
    with ThreadPoolExecutor() as pool:
        pool.submit(asyncio.run, create()).result()


def edit_stream(console: Console) -> None:
    console.create("stream", SHORT_MARKUP, Subjects="edited.a", **{"Max messages": BIG})
    for payload in ("first", "second"):
        console.act("Publish", {"Payload": payload})
    console.begin("Edit", {"Description": MARKUP, "Subjects": "edited.a\nedited.b, edited.c\\,d"})
    console.finish()
    console.button("Details").click()
    console.sees(MARKUP, "edited.b", f"{int(BIG):,}")

    console.begin("Edit", {"Max messages": "1", "Max age (seconds)": "90"})
    expect(console.dialog.get_by_label("Subjects", exact=True)).to_have_value("edited.a\nedited.b\nedited.c\\,d")
    console.fill({"Duplicate window (seconds)": "100"})
    confirm_loss(console, SHORT_MARKUP, "max_messages is lower")
    fails(console, "window")
    console.screenshot("edit-stream")
    console.fill({"Duplicate window (seconds)": ""})
    confirm_loss(console, SHORT_MARKUP, "max_age is lower")
    console.finish()
    expect(console.figure("Messages")).to_have_text("1")
    console.act("Edit", {"Max messages": ""})
    expect(console.figure("Max messages")).to_have_text("Unlimited")
    expect(console.figure("Max age")).to_have_text("1 min 30 s")
    delete(console, "stream", SHORT_MARKUP)


def concurrent_edit(console: Console) -> None:
    def write(method: str, noun: str, **body: object) -> None:
        url = f"{console.url}api/v1/{noun}?name=RACED"
        assert console.page.request.fetch(url, method=method, data=body, headers={"X-Mainstem-Console": "1"}).ok

    console.post("streams", name="RACED")
    write("PUT", "policy", pattern="^$", definition={})
    for noun, label, method, theirs in [
        ("stream", "Description", "PATCH", {"description": "theirs"}),
        ("policy", "Pattern", "PUT", {"pattern": "theirs", "definition": {}}),
    ]:
        console.visit(noun, name="RACED")
        console.begin("Edit", {label: "mine"})
        write(method, noun, **theirs)
        fails(console, "was changed since it was read")
        field = console.dialog.get_by_label(label, exact=True)
        expect(console.button("Reload")).to_be_enabled()
        expect(field).to_have_value("mine")
        console.screenshot(f"concurrent-{noun}")
        console.button("Reload").click()
        expect(field).to_have_value("theirs")
        field.fill("merged")
        console.finish()
        write("DELETE", noun)


def pause_consumer(console: Console) -> None:
    console.create("stream", "PAUSED")
    create_consumer(console, "PAUSED", SHORT_MARKUP)
    console.visit("consumer", "Idle", stream="PAUSED", name=SHORT_MARKUP)
    console.begin("Pause", {"Until": "A time"})
    console.screenshot("pause")
    console.fill({"Time (local)": "2001-02-03T04:05"})
    fails(console, "future")
    console.fill({"Time (local)": "2101-02-03T04:05"})
    console.finish()
    console.visit("stream", "Paused until 2101-02-03 04:05:00", name="PAUSED", tab="Consumers")
    console.screenshot("paused")
    console.follow(SHORT_MARKUP)
    console.begin("Resume")
    console.screenshot("resume")
    console.finish()
    console.act("Pause")
    expect(console.main.get_by_text("Paused", exact=True)).to_be_visible()
    delete(console, "stream", "PAUSED")


def edit_topic(console: Console) -> None:
    console.create("topic", "edited", Partitions="1")
    console.begin("Edit", {"max.message.bytes": "5000"})
    console.fill({"retention.ms": "1d"})
    console.button("Add setting").click()
    console.fill({"setting name": "compression.type", "setting value": MARKUP})
    fails(console, "Invalid value for compression.type")
    console.screenshot("edit-topic")
    console.fill({"setting value": "zstd"})
    confirm_loss(console, "edited", "retention.ms is lower")
    console.screenshot("edit-topic-data-loss")
    console.finish()
    console.button("Settings").click()
    console.sees("86400000", "zstd", "5000")

    console.begin("Edit", {"retention.ms": ""})
    console.button("Remove setting").click()
    console.finish()
    expect(console.main.get_by_role("region", name="Changed from the defaults").locator("dd")).to_have_text(["5000"])

    console.begin("Edit", {})
    console.button("Add setting").click()
    console.fill({"setting name": "remote.storage.enable", "setting value": "true"})
    console.finish()
    console.sees("No bucket is configured (tiered_storage.bucket)", "Upload backlog")
    console.screenshot("topic-warning")

    # The broker trims a setting's value.
    console.begin("Edit", {"setting value": "false"})
    console.button("Add setting").click()
    console.dialog.get_by_label("setting name").last.fill("remote.log.delete.on.disable")
    console.dialog.get_by_label("setting value").last.fill("true ")
    fails(console, "drops the records in tiered storage")
    console.button("Cancel").click()

    console.button("Partitions").click()
    console.begin("Add partitions", {"New total": "1"})
    fails(console, "can only be increased")
    console.screenshot("add-partitions")
    console.fill({"New total": "3"})
    console.finish()
    expect(console.figure("Partitions")).to_have_text("3")
    delete(console, "topic", "edited")


def delete_dead_letter_topic(console: Console) -> None:
    console.post("topics", name="letters", settings={"errors.deadletterqueue.group.enable": "true"})

    def change_group(action: str) -> None:
        settings = {"name": "mailers", "config": {"errors.deadletterqueue.topic.name": "letters"}}
        resources = [{"kind": "group", "settings": settings}] if action == "create" else []
        [change] = console.post("apply/plan", set="letters", prune=True, resources=resources).json()["changes"]
        console.post("apply/change", set="letters", change={**change, "settings": settings})

    change_group("create")
    console.visit("topic", name="letters")
    console.begin("Delete", {"Type letters to confirm": "letters"})
    expect(console.dialog).to_contain_text('dead-letter topic of group "mailers"')
    console.screenshot("delete-dead-letter-topic")
    console.finish()
    change_group("delete")


def policies(console: Console) -> None:
    console.create("queue", "capped")
    for payload in ("first", "second"):
        console.act("Publish", {"Payload": payload})
    console.visit("policies")
    console.begin("Create policy", {"Name": MARKUP, "Pattern": "^(capped", "Priority": "7"})
    console.button("Add key").click()
    console.fill({"key name": "max-length", "key value": "1"})
    fails(console, "Invalid pattern")
    console.screenshot("create-policy")
    console.fill({"Pattern": "^capped$"})
    confirm_loss(console, MARKUP, 'for queue "capped"')
    console.finish()
    expect(console.main.get_by_role("heading", level=1)).to_have_text(MARKUP)
    console.sees("max-length=1", "1–1 of 1")
    console.screenshot("policy")
    console.follow("capped")
    expect(console.figure("Ready")).to_have_text("1")
    console.screenshot("queue-policy")
    console.follow(f"Policy: {MARKUP}")
    console.begin("Edit", {"key value": "5"})
    console.finish()
    console.sees("max-length=5")
    console.visit("policies", MARKUP, "^capped$")
    console.screenshot("policies")
    console.begin("Create policy", {"Name": MARKUP})
    fails(console, "already exists")
    console.button("Cancel").click()
    delete(console, "policy", MARKUP)
    delete(console, "queue", "capped")


def record(*fields: str) -> str:
    return json.dumps({"type": "record", "name": "Note", "fields": [{"name": name, "type": "long"} for name in fields]})


def register(console: Console) -> None:
    console.submit()
    expect(console.dialog).to_contain_text("The schema is valid")
    console.screenshot("register-schema")
    console.finish()


def delete_subject(console: Console, name: str) -> None:
    console.visit("schema", name=name)
    console.begin("Delete", {f"Type {name} to confirm": name})
    console.dialog.get_by_label("Erase permanently").check()
    console.screenshot("delete-schema")
    console.finish()
    console.page.wait_for_url(lambda url: "#/schema?" not in url)
    console.visit("schema", "Not found", name=name)


def edit_schemas(console: Console) -> None:
    console.visit("schemas")
    console.begin("Register schema", {"Subject": MARKUP, "Schema": record("id")})
    register(console)
    expect(console.main.get_by_role("heading", level=1)).to_have_text(MARKUP)
    console.begin("New version")
    fails(console, "Version 1 already has this schema")
    console.fill({"Schema": record("id", "author")})
    fails(console, "author")
    console.screenshot("incompatible-schema")
    console.button("Cancel").click()
    console.begin("Compatibility", {"Level": "FORWARD"})
    console.screenshot("compatibility")
    console.finish()
    console.sees("FORWARD")
    console.begin("New version", {"Schema": record("id", "author")})
    register(console)
    expect(console.main.get_by_role("region", name="Version 2")).to_contain_text("author")
    console.screenshot("schema-versions")
    console.confirm("Delete version", MARKUP)
    expect(console.main.get_by_role("region", name="Version 1")).to_be_visible()
    delete_subject(console, MARKUP)

    console.post("schemas", subject="note.proto", format="PROTOBUF", schema='syntax = "proto3"; message Note {}')
    source = 'syntax = "proto3";\nimport "note.proto";\n\nmessage Book {\n  repeated Note notes = 1;\n}'
    console.visit("schemas")
    console.begin("Register schema", {"Subject": "books-value", "Format": "Protobuf", "Schema": source})
    fails(console, "note.proto")
    console.button("Add reference").click()
    console.fill({"Reference name": "note.proto", "Reference subject": "note.proto"})
    register(console)
    console.follow("note.proto")
    expect(console.main.get_by_role("heading", level=1)).to_have_text("note.proto")
    console.begin("Delete", {"Type note.proto to confirm": "note.proto"})
    fails(console, "refers to this one")
    console.button("Cancel").click()
    for name in ("books-value", "note.proto"):
        delete_subject(console, name)


def viewer_cannot_edit(console: Console) -> None:
    """Starts and ends as the viewer."""
    console.post("login", user="ada", password="ada")
    console.post("streams", name="VIEWED")
    console.post("topics", name="viewed")
    console.post("schemas", subject="viewed", schema=record())
    create_consumer(console, "VIEWED", "viewed")
    headers = {"X-Mainstem-Console": "1"}
    policy = f"{console.url}api/v1/policy?name=viewed"
    assert console.page.request.put(policy, data={"pattern": "^$", "definition": {}}, headers=headers).ok
    console.post("login", user="vera", password="vera")
    assert console.page.request.delete(policy, headers=headers).status == 403
    console.page.reload()
    for page, text, params, actions in [
        ("stream", "Subjects", {"name": "VIEWED"}, ["Edit"]),
        ("topic", "End offset", {"name": "viewed", "tab": "Partitions"}, ["Edit", "Add partitions"]),
        ("consumer", "Ack floor", {"stream": "VIEWED", "name": "viewed"}, ["Pause"]),
        ("policies", "viewed", {}, ["Create policy"]),
        ("policy", "Applies to", {"name": "viewed"}, ["Edit", "Delete"]),
        ("schemas", "viewed", {}, ["Register schema"]),
        ("schema", "Note", {"name": "viewed"}, ["New version", "Compatibility", "Delete"]),
    ]:
        console.visit(page, text, **params)
        for action in actions:
            expect(console.button(action)).to_have_count(0)


STEPS = [edit_stream, concurrent_edit, pause_consumer, edit_topic, delete_dead_letter_topic, policies, edit_schemas]
