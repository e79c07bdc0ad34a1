"""Starts a hub, a leaf, MQTT sensors and a Kafka consumer, until Ctrl-C. Enter cuts or restores the link."""

import argparse
import json
import os
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Thread

import readings
from link import Link

HERE = Path(__file__).resolve().parent
# The sections of each broker's configuration that open a port.
LISTENERS = {"hub": ["nats", "kafka", "leafnodes", "admin", "console"], "leaf": ["nats", "mqtt", "admin", "console"]}


def start_broker(
    stack: ExitStack, name: str, arguments: argparse.Namespace
) -> tuple[subprocess.Popen[bytes], dict[str, int]]:
    """Returns the process and its ports by protocol, once its streams exist."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=f"mainstem-{name}-")))
    command = [arguments.mainstem, "serve", f"--config={HERE / name}.yaml", f"--fixtures={HERE / name}"]
    command += [f"--data-dir={directory}/data", f"--set=ports_file_dir={directory}"]
    command += ["--log-level=error", "--drain-timeout=0"]
    if arguments.free_ports:
        command += [f"--set={section}.port=0" for section in LISTENERS[name]]
    broker = stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True))
    stack.callback(broker.terminate)
    while broker.poll() is None:
        with suppress(StopIteration, ValueError):
            urls = json.loads(next(directory.glob("*.ports")).read_text())
            ports = {protocol: int(found[0].rpartition(":")[2]) for protocol, found in urls.items() if found}
            print(f"Ports of the {name}:", ", ".join(f"{protocol} {port}" for protocol, port in ports.items()))
            return broker, ports
        time.sleep(0.05)
    sys.exit(f"The {name} did not start. If a port is in use, run: make demo-edge ARGS=--free-ports")


def toggle_on_enter(link: Link) -> None:
    # A daemon thread must not hold the lock of sys.stdin at exit.
    while typed := os.read(sys.stdin.fileno(), 4096):
        for _ in range(typed.count(b"\n")):
            link.toggle()


def run(stack: ExitStack, arguments: argparse.Namespace) -> None:
    password = os.environ["LINK_PASSWORD"] = secrets.token_hex(16)
    hub, hub_ports = start_broker(stack, "hub", arguments)
    link = Link(hub_ports["leafnodes"])
    os.environ["HUB_URL"] = f"nats-leaf://factory:{password}@127.0.0.1:{link.port}"
    leaf, leaf_ports = start_broker(stack, "leaf", arguments)

    counts = readings.Counts()
    Thread(target=readings.publish, args=[leaf_ports["mqtt"], counts], daemon=True).start()
    Thread(target=readings.consume, args=[hub_ports["kafka"], counts], daemon=True).start()
    Thread(target=toggle_on_enter, args=[link], daemon=True).start()
    print(f"Consoles: http://127.0.0.1:{hub_ports['console']}/ (hub), http://127.0.0.1:{leaf_ports['console']}/ (leaf)")
    print("The example is ready. Enter cuts or restores the link; Ctrl-C stops it and deletes its data.", flush=True)
    while hub.poll() is None and leaf.poll() is None:
        print(
            f"link {'up ' if link.is_up else 'cut'}   acknowledged by the leaf {counts.acknowledged:<6}"
            f"in Kafka {counts.received:<6}lost {counts.lost}   duplicates {counts.duplicates}",
            flush=True,
        )
        time.sleep(1)
    sys.exit("A broker has stopped.")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mainstem", help="the broker's binary")
    parser.add_argument("--free-ports", action="store_true", help="use any free ports instead of the standard ones")
    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

    def stop(*_: object) -> None:
        # make forwards a second signal, which must not interrupt the cleanup.
        for number in signals:
            signal.signal(number, signal.SIG_IGN)
        sys.exit()

    for number in signals:
        signal.signal(number, stop)
    with ExitStack() as cleanup:
        run(cleanup, parser.parse_args())
