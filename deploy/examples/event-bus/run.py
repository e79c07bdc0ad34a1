"""Starts a broker with the example's resources and fixtures, the services and the page, until Ctrl-C."""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from shutil import copytree
from typing import Any

HERE = Path(__file__).resolve().parent
PORTS = {"nats": 4222, "mqtt": 1883, "amqp": 5672, "stomp": 61613, "kafka": 9092, "admin": 8222, "console": 9080}
# Last step first, so that no order reaches a service that has not subscribed yet.
SERVICES = ["notifier", "scale", "inventory", "payments", "pricing"]


class Page(SimpleHTTPRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:
        pass


def start(stack: ExitStack, command: list[str], **options: Any) -> subprocess.Popen[str]:
    process = stack.enter_context(subprocess.Popen(command, text=True, start_new_session=True, **options))
    stack.callback(process.terminate)
    return process


def start_broker(stack: ExitStack, binary: str, directory: Path, origin: str, free_ports: bool) -> dict[str, str]:
    """Returns the ports by protocol, once the broker is ready. Its fixtures directory is still empty."""
    (directory / "fixtures").mkdir()
    settings = {
        "server_name": "demo",
        "data_dir": directory / "data",
        "ports_file_dir": directory,
        "nats.host": "127.0.0.1",
        "stomp.websocket.host": "127.0.0.1",
        "stomp.websocket.port": 0,
        "stomp.websocket.allowed_origins": f"{origin},{origin.replace('127.0.0.1', 'localhost')}",
        **{f"{name}.enabled": "false" for name in ("http", "rest", "registry")},
        **{f"{name}.port": 0 if free_ports else port for name, port in PORTS.items()},
    }
    command = [binary, "serve", f"--config={HERE / 'mainstem.yaml'}", f"--fixtures={directory / 'fixtures'}"]
    command += ["--log-level=warn", "--drain-timeout=0"]
    broker = start(stack, command + [f"--set={key}={value}" for key, value in settings.items()])
    while broker.poll() is None:
        with suppress(StopIteration, ValueError):
            urls = json.loads(next(directory.glob("*.ports")).read_text())
            return {name: found[0].rpartition(":")[2] for name, found in urls.items() if found}
        time.sleep(0.05)
    sys.exit("The broker did not start. If a port is in use, run: make demo ARGS=--free-ports")


def apply_resources(binary: str, console_port: str) -> None:
    command = [binary, "apply", f"--file={HERE / 'resources.yaml'}", "--set=event-bus"]
    # The shell may hold the credentials of another broker.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("NATS_")}
    if subprocess.call([*command, f"--url=http://127.0.0.1:{console_port}"], env=environment):
        sys.exit("The resources could not be applied.")


def run(stack: ExitStack, binary: str, free_ports: bool) -> None:
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mainstem-demo-")))
    handler = partial(Page, directory=str(copytree(HERE / "web", directory / "web")))
    try:
        page = ThreadingHTTPServer(("127.0.0.1", 0 if free_ports else 8000), handler)
    except OSError:
        page = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    origin = f"http://127.0.0.1:{page.server_port}"
    ports = start_broker(stack, binary, directory, origin, free_ports)
    apply_resources(binary, ports["console"])
    # The traffic starts only now, because it would create its topics without their routes.
    (directory / "fixtures/shop").symlink_to(HERE / "fixtures")
    (directory / "web/broker.json").write_text(json.dumps({"url": f"ws://127.0.0.1:{ports['stomp_websocket']}/ws"}))
    threading.Thread(target=page.serve_forever, daemon=True).start()

    environment = {**os.environ, **{f"{name.upper()}_PORT": port for name, port in ports.items()}}
    environment["PYTHONWARNINGS"] = "ignore::DeprecationWarning"
    names = {}
    for name in SERVICES:
        command = [sys.executable, "-B", f"{HERE}/services/{name}.py"]
        service = start(stack, command, env=environment, stdout=subprocess.PIPE)
        if not (service.stdout and service.stdout.readline()):
            sys.exit(f"The {name} service did not start.")
        names[service.pid] = f"{name} service"
    print("Ports:", ", ".join(f"{name} {port}" for name, port in ports.items()))
    print(f"Console: http://127.0.0.1:{ports['console']}/")
    if endpoint := os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT"):
        print(f"Traces go to {endpoint}")
    print(f"The demo is ready: {origin} (Ctrl-C stops it and deletes its data)", flush=True)
    sys.exit(f"The {names.get(os.wait()[0], 'broker')} has stopped.")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mainstem", help="the broker's binary")
    parser.add_argument("--free-ports", action="store_true", help="use any free ports instead of the standard ones")
    arguments = parser.parse_args()
    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

    def stop(*_: object) -> None:
        # make forwards a second signal, which must not interrupt the cleanup.
        for number in signals:
            signal.signal(number, signal.SIG_IGN)
        sys.exit()

    for number in signals:
        signal.signal(number, stop)
    with ExitStack() as cleanup:
        run(cleanup, arguments.mainstem, arguments.free_ports)
