"""`make cluster` and compose.yaml serve all five protocols on every node, on the documented loopback ports."""

import base64
import json
import os
import shlex
import shutil
import socket
import subprocess
import threading
from contextlib import suppress
from pathlib import Path
from urllib.request import Request, urlopen

import image
import protocols
import yaml
from shell import ROOT, TIMEOUT, Job, until

COMPOSE = ROOT / "deploy/compose/compose.yaml"
NODES = [protocols.Node("127.0.0.1", offset) for offset in range(3)]


def start_cluster(config: str) -> Job:
    """Starts three nodes with this configuration. Their ports are those of `make cluster PORT=14000`."""
    # The script takes users.yaml from the directory above its own.
    shutil.copytree(ROOT / "deploy/local", "local")
    Path("users.yaml").write_text(config)
    job = Job("PORT=14000 local/cluster.sh bin/mainstem cluster")
    job.until("the cluster", lambda: "The cluster is ready." in job.output)
    return job


def local() -> None:
    job = Job("make cluster")
    job.until("the cluster", lambda: "The cluster is ready." in job.output)
    _check("127.0.0.1")


def compose() -> None:
    """Each service is a process in its own network namespace. A TCP proxy publishes its ports, as Docker's does."""
    services = yaml.safe_load(COMPOSE.read_text())["services"]
    built = [service["image"] for service in services.values() if "build" in service]
    assert built == list({service["image"] for service in services.values()}), f"images that are built: {built}"
    addresses = {name: f"10.89.0.{number}" for number, name in enumerate(services, 2)}
    Path("hosts").write_text("".join(f"{address} {name}\n" for name, address in addresses.items()))
    assert Job("ip link add br0 up type bridge; ip address add 10.89.0.1/24 dev br0").wait() == 0
    # The health check leaves a file there.
    assert Job("mount -t tmpfs tmpfs /dev/shm").wait() == 0
    jobs = {name: _start(name, service, addresses[name]) for name, service in services.items()}
    for name, job in jobs.items():
        probe = ["nsenter", f"--target={job.process.pid}", "--net", COMPOSE.parent / "healthcheck"]
        job.until(f"{name} to be healthy", lambda probe=probe: subprocess.call(probe, stderr=subprocess.DEVNULL) == 0)
        for mapping in services[name]["ports"]:
            host, published, port = mapping.split(":")
            _spawn(_proxy, socket.create_server((host, int(published))), (addresses[name], int(port)))
    _check("localhost")
    for port in (9080, 9180, 9280):
        credentials = {"Authorization": f"Basic {base64.b64encode(b'sys:sys').decode()}"}
        with urlopen(Request(f"http://127.0.0.1:{port}/api/v1/session", headers=credentials), timeout=TIMEOUT) as reply:
            assert json.load(reply)["role"] == "administrator"


def image_data_directory() -> None:
    """With the image's variables, any arguments keep the data in its volume unless they name another directory."""
    variables = image.environment()
    for config, flags, expected in [
        ("{}", [], "/data"),
        ("data_dir: /file", [], "/file"),
        ("{}", ["--data-dir", "/flag"], "/flag"),
    ]:
        Path("given.yaml").write_text(config)
        command = ["env", *variables, "bin/mainstem", "serve", "--config", "given.yaml", "--print-config", *flags]
        result = subprocess.run(command, capture_output=True, text=True, check=True)
        assert (yaml.safe_load(result.stdout)["data_dir"], result.stderr) == (expected, "")


def _check(nats_host: str) -> None:
    listeners = subprocess.check_output(["ss", "-Hltn"], text=True)
    assert all(line.split()[3].startswith("127.0.0.1:") for line in listeners.splitlines()), listeners
    protocols.check(NODES)
    urls = {f"{nats_host}:{4222 + node.offset}" for node in NODES}
    until(f"NATS to advertise {urls}", lambda: all(_nats_urls(node) == urls for node in NODES))


def _nats_urls(node: protocols.Node) -> set[str]:
    with socket.create_connection((node.host, 4222 + node.offset), TIMEOUT) as connection:
        return set(json.loads(connection.makefile().readline().removeprefix("INFO")).get("connect_urls", []))


def _start(name: str, service: dict, address: str) -> Job:
    # Volumes are not mounted: their targets in the command are replaced by their sources.
    volumes = (volume.split(":")[:2] for volume in service["volumes"])
    paths = {target: str(COMPOSE.parent / source) if "/" in source else source for source, target in volumes}
    arguments = [paths.get(word, word) for word in shlex.split(service["command"])]
    assert "/data" in paths, f"{name} has no data volume"
    variables = [f"{key}={value}" for key, value in service["environment"].items()]
    script = f"""
        ip link set lo up
        ip link add eth0 type veth peer name {name} netns {os.getpid()}
        nsenter --target={os.getpid()} --net ip link set {name} master br0 up
        ip address add {address}/24 dev eth0
        ip link set eth0 up
        mount --bind hosts /etc/hosts
        exec env {shlex.join([*variables, "bin/mainstem", *arguments])}
    """
    return Job(f"exec unshare --net --mount sh -ec {shlex.quote(script)}")


def forward(target: tuple[str, int]) -> int:
    """Forwards a free loopback port to the target, and returns that port."""
    listener = socket.create_server(("127.0.0.1", 0))
    _spawn(_proxy, listener, target)
    return listener.getsockname()[1]


def _spawn(function, *arguments) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


def _proxy(listener: socket.socket, target: tuple[str, int]) -> None:
    while True:
        client, _ = listener.accept()
        server = socket.create_connection(target)
        _spawn(_copy, client, server)
        _spawn(_copy, server, client)


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
