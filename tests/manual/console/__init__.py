"""Drives the web console with Playwright. `make test-all` runs `smoke` and `sign_on`; `make test-console`, the rest."""

import json
import os
import re
import signal
import sys
from pathlib import Path

from clusters import start_cluster
from playwright.sync_api import expect
from shell import Job

from . import access, changes, clients, editing, guidance, history, identity, search, sharing, traces, values, views
from .driver import BIG, MARKUP, Console, launch

HERE = Path(__file__).parent
CLIENTS = Path(sys.prefix).parents[1]
STEPS = [*views.STEPS, *values.STEPS, *changes.STEPS, *clients.STEPS, *editing.STEPS, *history.STEPS]
STEPS += search.STEPS


def serve(flags: str) -> str:
    """Starts a broker on free ports, and returns its console's URL."""
    listeners = ("nats", "mqtt", "amqp", "stomp", "kafka", "http", "rest", "registry", "admin", "console")
    free_ports = " ".join(f"--{name}-port 0" for name in listeners)
    broker = Job(f"exec bin/mainstem serve {free_ports} --set console.base_path=/ops/broker {flags}")
    broker.until("the broker", lambda: "Server is ready" in broker.output and "Console: " in broker.output)
    return re.search(r"Console: (\S+/ops/broker/)", broker.output)[1]


def smoke() -> None:
    with launch(serve(""), "smoke") as console:
        console.visit("overview", "Standalone node")
        console.create("queue", MARKUP)
        console.act("Publish", {"Payload": f'{{"id":{BIG}}}'})
        expect(console.inspect(BIG).locator("pre")).to_have_text(f'{{ "id": {BIG} }}')
        console.follow("Show flow")
        expect(console.main.get_by_role("list", name="Flow")).to_contain_text(MARKUP)
        console.run(guidance.STEPS)


def accounts() -> None:
    Path("mainstem.yaml").write_text(sharing.CONFIG)
    with launch(serve("--config mainstem.yaml"), "accounts") as console:
        console.run(sharing.STEPS)


def trace_links() -> None:
    with launch(serve(f"--set 'telemetry.traces.viewer_url={traces.VIEWER}'"), "traces") as console:
        console.run(traces.STEPS)


def sign_on() -> None:
    # For the browser, localhost is another site than the console's 127.0.0.1.
    users = json.dumps(identity.PROVIDER_USERS)
    provider = Job(f"cd '{CLIENTS}/node' && exec ./node oidc-provider.mjs '{users}' localhost")
    provider.until("the provider", lambda: "issuer http" in provider.output)
    issuer = re.search(r"issuer (http\S+)", provider.output)[1]
    start_cluster(identity.CONFIG.replace("URL", issuer))
    with launch("http://127.0.0.1:14900/ops/", "sign-on") as console:
        console.other_urls = ("http://127.0.0.1:14901/ops/", issuer)
        console.run(identity.SIGN_ON_STEPS)


def demo() -> None:
    os.environ["MAINSTEM_KAFKA_FIXTURES_DIR"] = str(HERE / "fixtures")
    job = Job(f"make --old-file=clients-python demo ARGS=--free-ports CLIENTS='{CLIENTS}'")
    job.until("the demo", lambda: "The demo is ready" in job.output)
    ports = {name: int(port) for name, port in re.findall(r"(\w+) (\d+)", re.search("Ports: (.*)", job.output)[1])}
    with launch(f"http://127.0.0.1:{ports['console']}/", "demo", ports) as console:
        console.run([*STEPS, identity.without_users, views.demo_flow, views.overview, views.appearance])
        job.stop()
        console.sees("Showing the last known state")
        console.screenshot("unreachable")


def cluster() -> None:
    os.environ.update(MAINSTEM_FIXTURES_DIR=str(HERE / "fixtures"), MAINSTEM_CONSOLE_BASE_PATH="/ops")
    job = start_cluster((HERE / "users.yaml").read_text())

    def kill_node(console: Console) -> None:
        console.visit("queue", "expired", name="refunds.dead")
        console.visit("overview", "n3", "0 degraded", "Data integrity")
        os.kill(int(re.search(r"Started n3: pid (\d+)", job.output)[1]), signal.SIGKILL)
        expect(console.row("n3").first).to_contain_text("Offline")
        console.sees(re.compile(r"[1-9]\d*\s+degraded\s+0\s+unavailable"))
        expect(console.page.get_by_role("link", name=re.compile(r"\d alarm"))).to_be_visible()
        # The MQTT fixture feeds a Kafka topic, which is not traffic of Kafka clients.
        expect(views.received(console, "MQTT")).to_contain_text(views.RATE)
        expect(views.received(console, "Kafka")).to_have_text("Kafka 0/s")
        console.visit("queues", "n3 offline")

    with launch("http://127.0.0.1:14900/ops/", "cluster", {"nats": 14000, "mqtt": 14200, "kafka": 14500}) as console:
        console.run([access.login, kill_node, *STEPS, views.overview])
        console.run([identity.role_and_user, identity.users_on_degraded_cluster])
        console.run([access.viewer, values.readable_values])
        console.run([history.viewer_sees_charts, clients.viewer, editing.viewer_cannot_edit])
        console.run([search.viewer_finds_only_permitted_messages])
        console.run([access.accounts, identity.accounts, access.session_ends])
