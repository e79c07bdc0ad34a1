"""What commands, the admin API and the console say while a partition has no leader, and without a quorum."""

import os
import re
import signal

from clusters import start_cluster
from commands import mainstem
from console.driver import Console, launch
from playwright.sync_api import expect
from shell import Job, until


def reads_skip(console: Console, lost: int, others: list[str]) -> None:
    problem = f"partition {lost} has no leader"
    info = mainstem("topic info logs")
    assert problem in info and re.search(rf"{lost} +- +-", info) and len(re.findall(r"\d +0 +1", info)) == 2
    printed = mainstem("topic consume logs --no-follow", 1)
    assert all(text in printed for text in (problem, *others))
    assert "warning" not in mainstem(f"topic consume logs --no-follow --partition {(lost + 1) % 3}")
    assert console.values("logs") == console.values("logs", search="record") == others
    for path, params in {"messages": {"partition": lost}, "messages/export": {}}.items():
        response = console.get(path, kind="topic", name="logs", **params)
        assert response.status == 503 and problem in response.text()
    assert "no leader answered: logs" in mainstem("stream ls")
    console.visit("topic", problem.capitalize(), "Search incomplete", *others, name="logs", text="record")
    console.screenshot("search")


def run() -> None:
    cluster = start_cluster("{}")
    pids = {name: int(pid) for name, pid in re.findall(r"Started (n\d): pid (\d+)", cluster.output)}
    os.environ["NATS_URL"] = "nats://127.0.0.1:14000"
    with launch("http://127.0.0.1:14900/", "outage") as console:
        console.post("topics", name="logs", partitions=3, replicas=1)
        records = [f"record {number}" for number in range(3)]
        for number, record in enumerate(records):
            console.post("messages", kind="topic", name="logs", partition=number, payload=record)
        until("complete totals", lambda: not console.get("overview").json()["partial_totals"])
        leaders = [row["stats"]["leader"] for row in console.get("topic", name="logs").json()["partition_list"]]
        assert sorted(leaders) == sorted(pids), leaders
        lost = leaders.index("n3")
        earlier = Job("exec bin/mainstem topic consume logs -n 4")
        earlier.until("all records", lambda: earlier.output.count("record") == 3)

        os.kill(pids["n3"], signal.SIGKILL)
        later = Job("exec bin/mainstem topic consume logs -n 4")
        until("both warnings", lambda: all(f"partition {lost} has no" in job.output for job in (earlier, later)))
        reads_skip(console, lost, records[:lost] + records[lost + 1 :])
        page = console.get("messages", kind="topic", name="logs", position=0).json()
        assert page["unavailable_partitions"] == [lost]

        restarted = Job("exec bash cluster/n3/start")
        until("the partition", lambda: console.values("logs", after=page["next"]) == [records[lost]])
        console.post("messages", kind="topic", name="logs", partition=lost, payload="record 3")
        for job in (earlier, later):
            assert job.wait() == 0 and sorted(re.findall(r"record (\d)", job.output)) == list("0123")

        restarted.process.kill()
        os.kill(pids["n2"], signal.SIGKILL)
        console.visit("overview", "The metadata group has no leader")
        expect(console.figure("Stored messages")).to_have_text(re.compile(r"≥ 1\s*partial"))
        console.screenshot("overview")
        console.visit("lag", "on the nodes that answered")
