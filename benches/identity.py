"""Measures a tenant that offers ten times its quota, and changes among many managed users on three nodes."""

import argparse
import base64
import hashlib
import json
import os
import re
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from idle_sessions import DISABLED, HOST, get, serve, wait

LISTENERS = ("nats", "console", "admin", "cluster")
PASSWORD = "secret"
SALT = b"salt"
# RabbitMQ's form, which the API accepts like any other hash.
PASSWORD_HASH = (
    "RABBITMQ-SHA-256$" + base64.b64encode(SALT + hashlib.sha256(SALT + PASSWORD.encode()).digest()).decode()
)
OVERLOAD = 10
PAYLOAD_BYTES = 128
TICK_SECONDS = 0.01
# Unused quota accumulates for one second, and is spent before the measurement.
WARM_UP_SECONDS = 1.5
USERS_PER_REQUEST = 5_000
TIMEOUT_SECONDS = 120


@dataclass
class Cluster:
    commands: list[list[str]]
    ports: dict[str, list[int]]

    def serve(self) -> AbstractContextManager[list[subprocess.Popen[bytes]]]:
        return serve(self.commands, self.ports["admin"])


@contextmanager
def configure(binary: str, nodes: int, auth: dict[str, object], protocols: tuple[str, ...] = ()) -> Iterator[Cluster]:
    with ExitStack() as stack:
        ports = {
            name: [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(nodes)]
            for name in (*LISTENERS, *protocols)
        }
    peers = [f"{HOST}:{port}" for port in ports.pop("cluster")]
    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "mainstem.yaml")
        config.write_text(json.dumps({"auth": auth}))
        commands = []
        for node, peer in enumerate(peers):
            command = [binary, "serve", f"--config={config}", "--log-level=error"]
            command += [f"--server-name=n{node}", f"--data-dir={directory}/{node}"]
            command += [f"--set={name}.enabled=false" for name in (*DISABLED, "mqtt") if name not in ports]
            for name, numbers in ports.items():
                command += [f"--{name}-host={HOST}", f"--{name}-port={numbers[node]}"]
            if nodes > 1:
                command += [f"--cluster-listen={peer}", f"--cluster-peers={','.join(peers)}"]
            commands.append(command)
        yield Cluster(commands, ports)


@contextmanager
def login(port: int, user: str) -> Iterator[socket.socket]:
    """Yields a NATS connection."""
    with socket.create_connection((HOST, port), TIMEOUT_SECONDS) as client, client.makefile("rb") as reader:
        reader.readline()
        client.sendall(f"CONNECT {json.dumps({'user': user, 'pass': PASSWORD, 'verbose': False})}\r\nPING\r\n".encode())
        if (response := reader.readline()) != b"PONG\r\n":
            raise ConnectionError(f"{user} cannot log in: {response!r}")
        yield client


def offer(client: socket.socket, rate: int, done: threading.Event) -> None:
    """Publishes at `rate` for as long as the broker reads, and catches up whenever it can."""
    count = max(round(rate * TICK_SECONDS), 1)
    batch = f"PUB load {PAYLOAD_BYTES}\r\n{'x' * PAYLOAD_BYTES}\r\n".encode() * count
    due = time.monotonic()
    with suppress(BrokenPipeError):
        while not done.wait(due - time.monotonic()):
            client.sendall(batch)
            due += count / rate


def accepted(cluster: Cluster) -> tuple[float, int]:
    """Returns the time, and the number of messages that the broker has read from the noisy tenant."""
    connections = json.loads(get(cluster.ports["admin"][0], "connz?acc=noisy"))["connections"]
    return time.monotonic(), sum(connection["in_msgs"] for connection in connections)


def p99_us(cluster: Cluster, options: argparse.Namespace) -> float:
    url = f"nats://quiet:{PASSWORD}@{HOST}:{cluster.ports['nats'][0]}"
    command = [options.binary, "bench", "latency", "--json", f"--url={url}", f"--rate={options.rate}"]
    report = json.loads(subprocess.check_output([*command, f"--duration={options.seconds}s"]))
    return float(report["latency"]["p99_ns"]) / 1000


def beside_noisy_tenant(cluster: Cluster, options: argparse.Namespace) -> tuple[float, float]:
    """Returns the quiet tenant's p99, and the noisy tenant's rate."""
    done = threading.Event()
    with login(cluster.ports["nats"][0], "noisy") as client, ThreadPoolExecutor() as pool:
        offering = pool.submit(offer, client, OVERLOAD * options.quota, done)
        try:
            time.sleep(WARM_UP_SECONDS)
            start, before = accepted(cluster)
            latency = p99_us(cluster, options)
            end, after = accepted(cluster)
        finally:
            done.set()
            client.shutdown(socket.SHUT_WR)
        offering.result()
    return latency, (after - before) / (end - start)


def measure_quota(options: argparse.Namespace) -> None:
    users = [{"name": name, "password": PASSWORD, "account": name} for name in ("noisy", "quiet")]
    accounts = [{"name": "noisy", "quota": {"messages_per_second": options.quota}}, {"name": "quiet"}]
    runs = []
    for _ in range(options.runs):
        # A new broker each time, because it goes on reading a closed connection's backlog at the quota's rate.
        with configure(options.binary, 1, {"users": users, "accounts": accounts}) as cluster, cluster.serve():
            runs.append((p99_us(cluster, options), *beside_noisy_tenant(cluster, options)))
    alone, beside, rates = zip(*runs, strict=True)
    print(f"| A tenant at {OVERLOAD} times its quota of {options.quota:,} messages/s | median | range | ratio | goal |")
    print("|---|---:|---:|---:|---:|")
    for name, values, base, goal in (
        ("Its messages/s", rates, options.quota, "0.9 to 1.1"),
        (f"p99 of another tenant at {options.rate:,} messages/s, alone, µs", alone, statistics.median(alone), ""),
        ("The same beside the first tenant, µs", beside, statistics.median(alone), "at most 2"),
    ):
        median = statistics.median(values)
        print(f"| {name} | {median:,.0f} | {min(values):,.0f} to {max(values):,.0f} | {median / base:.2f} | {goal} |")


def change(connection: HTTPConnection, method: str, path: str, body: dict[str, object]) -> float:
    """Returns the milliseconds until all nodes have confirmed the change."""
    credentials = base64.b64encode(f"admin:{PASSWORD}".encode()).decode()
    headers = {"content-type": "application/json", "authorization": f"Basic {credentials}"}
    start = time.perf_counter()
    connection.request(method, f"/api/v1/{path}", json.dumps(body), headers)
    response = connection.getresponse()
    content = response.read()
    if response.status >= HTTPStatus.BAD_REQUEST or json.loads(content)["missing"]:
        raise ConnectionError(f"{method} {path}: {content.decode()}")
    return (time.perf_counter() - start) * 1000


def permissions(subject: str) -> dict[str, object]:
    return {"permissions": {side: {"allow": [subject]} for side in ("publish", "subscribe")}}


def resident_mib(nodes: list[subprocess.Popen[bytes]]) -> str:
    statuses = "".join(Path(f"/proc/{node.pid}/status").read_text() for node in nodes)
    return ", ".join(str(int(kib) >> 10) for kib in re.findall(r"VmRSS:\s+(\d+)", statuses))


def can_log_in(cluster: Cluster, user: str) -> bool:
    for port in cluster.ports["nats"]:
        with login(port, user):
            pass
    return True


def measure_users(options: argparse.Namespace) -> None:
    total = options.users
    last = f"user{total - 1}"
    member = {"password_hash": PASSWORD_HASH, "roles": ["member"]}
    admin = {"name": "admin", "password": PASSWORD, "admin_role": "administrator"}
    print(f"\n| {total:,} managed users on three nodes | |\n|---|---:|")
    with configure(options.binary, 3, {"users": [admin]}) as cluster, ExitStack() as stack:
        apis = [HTTPConnection(HOST, port, TIMEOUT_SECONDS) for port in cluster.ports["console"]]
        for api in apis:
            stack.enter_context(closing(api))
        # Each returns the path and body of its nth change.
        changes: dict[str, Callable[[int], tuple[str, dict[str, object]]]] = {
            "One user's permissions (goal: 100 ms)": lambda n: (
                f"users/user{n % total}",
                member | permissions(f"u{n}"),
            ),
            "The role of all users": lambda n: ("roles/member", permissions(f"r{n}.%u")),
        }
        with cluster.serve() as nodes:
            wait(nodes, "the first change", lambda: change(apis[0], "PUT", "roles/member", permissions("home.%u")))
            print(f"| Resident MiB of each node without users | {resident_mib(nodes)} |")
            start = time.monotonic()
            for first in range(0, total, USERS_PER_REQUEST):
                users = [{"name": f"user{n}", **member} for n in range(first, min(first + USERS_PER_REQUEST, total))]
                change(apis[0], "POST", "users", {"users": users})
            print(f"| Creating them, s | {time.monotonic() - start:.1f} |", flush=True)
            for name, request in changes.items():
                times = [change(apis[n % len(apis)], "PUT", *request(n)) for n in range(options.changes)]
                print(f"| {name}: median and maximum, ms | {statistics.median(times):.1f}, {max(times):.1f} |")
            print(f"| Resident MiB of each node | {resident_mib(nodes)} |", flush=True)
        start = time.monotonic()
        with cluster.serve() as nodes:
            wait(nodes, "the users to be loaded", lambda: can_log_in(cluster, last))
            print(f"| Restart, until all nodes accept the users, s | {time.monotonic() - start:.1f} |")
            print(f"| Resident MiB of each node after it | {resident_mib(nodes)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--quota", type=int, default=20_000, help="messages per second of the limited tenant")
    parser.add_argument("--rate", type=int, default=10_000, help="messages per second of the other tenant")
    parser.add_argument("--runs", type=int, default=5, help="runs of the quota measurement")
    parser.add_argument("--seconds", type=int, default=3, help="duration of a latency measurement")
    parser.add_argument("--users", type=int, default=100_000)
    parser.add_argument("--changes", type=int, default=60, help="changes of each kind, through each node in turn")
    parser.add_argument("--only", choices=("quota", "users"))
    options = parser.parse_args()
    if min(options.quota, options.rate, options.runs, options.seconds, options.users, options.changes) < 1:
        parser.error("all numbers must be at least 1")
    if options.only != "users":
        measure_quota(options)
    if options.only != "quota":
        measure_users(options)


if __name__ == "__main__":
    main()
