"""Listeners on their default ports and hosts, which only a private network namespace can test."""

import json
import shlex
import signal
import socket
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import image
from shell import TIMEOUT, Job

CLIENT_PORTS = (4222, 1883, 5672, 61613, 9092, 8090, 8082, 8081, 9080)
PUBLIC_PATHS = ("/healthz", "/readyz", "/livez", "/metrics")
PRIVATE_PATHS = ("/", "/varz", "/connz", "/subsz", "/jsz")


def image_hosts() -> None:
    """With the image's variables and command, clients are served everywhere, and monitoring depends on the settings."""
    assert Job(f"ip address add {image.ADDRESS}/32 dev lo").wait() == 0
    config = Path("given.yaml")
    users = "auth: {users: [{name: app, password: secret}]}\n"
    command = shlex.join(["env", *image.environment(), "MAINSTEM_DATA_DIR=data", "MAINSTEM_CONFIG=given.yaml"])
    command += " bin/mainstem " + shlex.join(image.default_arguments())

    config.write_text("{}")
    broker = _start(command)
    assert Path("data/FORMAT").exists()
    for port in CLIENT_PORTS:
        assert _is_listening(image.ADDRESS, port), port
    assert _statuses(image.ADDRESS, PUBLIC_PATHS + PRIVATE_PATHS) == {200}

    config.write_text(users)
    broker.process.send_signal(signal.SIGHUP)
    broker.until("the reload", lambda: "Reloaded" in broker.output)
    assert _statuses(image.ADDRESS, PUBLIC_PATHS) == {200}
    assert _statuses(image.ADDRESS, PRIVATE_PATHS) == {403}
    assert _statuses("127.0.0.1", PRIVATE_PATHS) == {200}
    broker.stop()

    config.write_text(users + "admin: {host: 0.0.0.0}\nnats: {host: 127.0.0.1}\n")
    broker = _start(command)
    assert _statuses(image.ADDRESS, PRIVATE_PATHS) == {200}
    assert not _is_listening(image.ADDRESS, 4222)
    broker.stop()


def taken_ports() -> None:
    """A protocol whose default port is taken has an alarm until it gets the port. The health checks pass throughout."""
    holders = {port: socket.create_server(("127.0.0.1", port)) for port in (1883, 5672, 61613, 9092, 8090)}
    broker = _start("bin/mainstem serve --set ports_file_dir=.")
    assert _statuses("127.0.0.1", PUBLIC_PATHS) == {200}
    for port, holder in holders.items():
        assert f"127.0.0.1:{port}: Address already in use" in broker.output
        assert f":{port}:" in _port_alarms()
        holder.close()
        broker.until(f"the alarm of port {port} to end", lambda port=port: f":{port}:" not in _port_alarms())
        assert _is_listening("127.0.0.1", port)
    assert broker.output.count("Address already in use") == len(holders)
    assert Job("kcat -b 127.0.0.1 -L | grep 'broker .* at 127.0.0.1:9092'").wait() == 0
    ports_file = next(Path().glob("*.ports"))
    broker.until("the ports file", lambda: "http" in json.loads(ports_file.read_text()))
    broker.stop()


def _start(command: str) -> Job:
    broker = Job(f"exec {command}")
    broker.until("the broker", lambda: "Server is ready" in broker.output and "has caught up" in broker.output)
    return broker


def _is_listening(host: str, port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex((host, port)) == 0


def _statuses(host: str, paths: tuple[str, ...]) -> set[int]:
    statuses = set()
    for path in paths:
        try:
            with urlopen(f"http://{host}:8222{path}", timeout=TIMEOUT) as reply:
                statuses.add(reply.status)
        except HTTPError as error:
            statuses.add(error.code)
    return statuses


def _port_alarms() -> str:
    with urlopen("http://127.0.0.1:9080/api/v1/overview", timeout=TIMEOUT) as reply:
        alarms = json.load(reply)["alarms"]
    return "\n".join(alarm["message"] for alarm in alarms if alarm["kind"] == "port_unavailable")
