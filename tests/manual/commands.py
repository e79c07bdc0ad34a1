"""What reference/cli.md promises about terminals, closed pipes, units and warnings."""

import os
import re
import shlex
import subprocess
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
    mainstem("topic update news --config retention.bytes=1GB")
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
    broker.stop()
