"""What reference/cli.md promises about terminals, closed pipes, units and warnings."""

import json
import os
import re
import shlex
import subprocess
from datetime import UTC, datetime
from pathlib import Path

from shell import TIMEOUT, Job


def output(script: str, status: int = 0) -> str:
    job = Job(script)
    assert job.wait() == status, script
    return job.output


def mainstem(arguments: str, status: int = 0) -> str:
    return output(f"bin/mainstem {arguments}", status)


def on_terminal(arguments: str) -> str:
    return output(f"script -qec {shlex.quote(f'bin/mainstem {arguments}')} /dev/null")


def only_a_terminal_omits_streams() -> None:
    header, row, note = on_terminal("stream ls").splitlines()
    assert header.startswith("NAME") and row.startswith("BOOKS") and "--all" in note
    for listing in (mainstem("stream ls"), *(on_terminal(f"stream ls --{flag}") for flag in ("all", "json", "names"))):
        assert all(name in listing for name in ("BOOKS", "news:1", "KV_settings", "$QUEUE_jobs"))
        assert "note:" not in listing
    assert "KV_settings" in on_terminal("stream ls --subject '$KV.settings.a'")


def closed_pipes_keep_the_exit_code() -> None:
    Path("int.avsc").write_text('"int"')
    Path("string.avsc").write_text('"string"')
    mainstem("schema create numbers int.avsc")
    mainstem("pub --request books.new Emma")
    reader, writer = os.pipe()
    os.close(reader)
    for arguments, status in {
        "help config": 0,
        "completions bash": 0,
        "serve --check-config": 0,
        "nats-server --unknown": 0,
        "unknown": 64,
        "topic ls": 0,
        "user ls": 0,
        "stream info MISSING": 1,
        "stream tail BOOKS": 0,
        "schema check numbers string.avsc": 1,
        "schema check numbers string.avsc --json": 1,
        # This command prints a note before it does its work.
        "topic purge BOOKS --force": 0,
    }.items():
        actual = subprocess.call(["bin/mainstem", *arguments.split()], stdout=writer, stderr=writer, timeout=TIMEOUT)
        assert actual == status, f"{arguments}: exit code {actual}"
    assert re.search(r"^Messages +0$", mainstem("stream info BOOKS"), re.MULTILINE)
    assert "cannot write" in mainstem("help config > /dev/full", 74)


def sizes_take_units() -> None:
    mainstem("topic update news --config retention.bytes=1GB --force")
    assert re.search(r"retention.bytes +1000000000\b", mainstem("topic info news"))
    assert "x-max-length-bytes=2048" in mainstem("queue create small --arg x-max-length-bytes=2KiB")


def overridden_ack_wait_warns() -> None:
    Path("backoff.json").write_text('{"backoff": [1000000000]}')
    assert "overrides" in mainstem("consumer create BOOKS reader --config backoff.json --ack-wait 1m")
    assert "the ack wait is 1s" in mainstem("consumer update BOOKS reader --ack-wait 1m")
    Path("backoff.json").write_text('{"backoff": [2000000000]}')
    assert "warning" not in mainstem("consumer update BOOKS reader --config backoff.json")
    Path("backoff.json").write_text('{"backoff": []}')
    assert re.search("Ack wait +1m", mainstem("consumer update BOOKS reader --config backoff.json --ack-wait 1m"))


def flow_suggests_a_key() -> None:
    assert "--key" in mainstem("flow topic news")
    assert "--key" not in mainstem("flow topic news --key sports")


def errors_quote_no_password() -> None:
    Path("users.txt").write_text("a:s3cret\nb,s3cret\nc s3cret:1 2\nd:s3cret role=r\n")
    assert "s3cret" not in mainstem("serve --check-config --set auth.users_file=users.txt", 78)
    assert "s3cret" not in mainstem("user import users.txt --file imported.txt", 78)


def empty_password_column_is_refused() -> None:
    Path("users.txt").write_text("a first\nb  role=viewer\n")
    assert "users.txt:2" in mainstem("serve --check-config --set auth.users_file=users.txt", 78)


def mqtt_filters_warn() -> None:
    for arguments, meant in {
        "stream create SENSORS --subjects 'a,sensors/#'": "sensors.>",
        "consumer create SENSORS all --filter 'sensors/#'": "sensors.>",
        "stream update SENSORS --subjects '/v1.2/+/t'": "%00.v1%2E2.*.t",
        "stream tail BOOKS --no-follow --subject 'books.#'": "books.>",
        "sub '#' -n 0": ">",
    }.items():
        assert f'write "{meant}"' in mainstem(arguments)
    assert "warning" not in mainstem("stream update SENSORS --subjects 'c#.>,a/b,tel.+49'")


def consume_starts_anywhere() -> None:
    def consume(flags: str, status: int = 0) -> str:
        return mainstem(f"topic consume log --no-follow {flags}", status)

    for value in "abc":
        mainstem(f"topic produce log {value}")
    mainstem("topic update log --partitions 2")
    second = json.loads(consume("--partition 0 --from 1 -n 1 --json"))
    time = datetime.fromtimestamp(second["timestamp_ms"] / 1000, UTC).isoformat()
    assert consume("--partition 0 --from 1") == consume(f"--from {time}") == "[0:1] b\n[0:2] c\n"
    assert consume("--from 1969-12-31T23:59:59.999Z") == consume("")
    for flags in ("--partition 1", "--new", "--from latest", "--from 2999-01-01T00:00:00Z"):
        assert not consume(flags)
    assert consume("--partition 0 --from 9") == "warning: partition 0 has no offset 9: starting at 3\n"
    assert "no partition 2" in consume("--partition 2", 1)
    consume("--new --from 1", 64)


def run() -> None:
    broker = Job("exec bin/mainstem serve")
    broker.until("the broker", lambda: "Server is ready" in broker.output)
    mainstem("stream create BOOKS --subjects 'books.>'")
    mainstem("topic create news --partitions 2 --config 'mainstem.to=news.{key}'")
    mainstem("kv create settings")
    mainstem("queue create jobs")
    only_a_terminal_omits_streams()
    closed_pipes_keep_the_exit_code()
    sizes_take_units()
    overridden_ack_wait_warns()
    flow_suggests_a_key()
    errors_quote_no_password()
    empty_password_column_is_refused()
    mqtt_filters_warn()
    consume_starts_anywhere()
    broker.stop()
