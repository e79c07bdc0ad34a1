"""A broker with nats-server's command line, and a client that costs almost nothing per message."""

import json
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

HOST = "127.0.0.1"
TIMEOUT_S = 60


def frame(subject: str, reply: str, headers: str, payload: bytes) -> bytes:
    if not headers:
        return f"PUB {subject} {reply} {len(payload)}\r\n".encode() + payload + b"\r\n"
    block = f"NATS/1.0\r\n{headers}\r\n".encode()
    return f"HPUB {subject} {reply} {len(block)} {len(block) + len(payload)}\r\n".encode() + block + payload + b"\r\n"


class Connection:
    def __init__(self, port: int, timeout_s: float = TIMEOUT_S) -> None:
        self.socket = socket.create_connection((HOST, port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.inbox = f"_INBOX.{uuid4().hex[:8]}"
        self.socket.sendall(f'CONNECT {{"verbose":false,"headers":true}}\r\nSUB {self.inbox} 1\r\n'.encode())

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self.input.close()
        self.socket.close()

    def response(self) -> dict[str, Any]:
        """The next JSON message. Raises if it is an error."""
        while not (line := self.input.readline()).startswith(b"MSG"):
            if line.startswith(b"PING"):
                self.socket.sendall(b"PONG\r\n")
            elif not line.startswith(b"INFO"):
                raise RuntimeError(f"unexpected response: {line!r}")
        body: dict[str, Any] = json.loads(self.input.read(int(line.split()[-1]) + 2))
        if "error" in body:
            raise RuntimeError(body["error"])
        return body

    def pipeline(self, requests: Iterator[bytes], window: int) -> None:
        """Sends requests that get one response each, with `window` of them in flight."""
        in_flight = 0
        for request in requests:
            self.socket.sendall(request)
            in_flight += 1
            if in_flight == window:
                self.response()
                in_flight -= 1
        for _ in range(in_flight):
            self.response()


@dataclass
class Broker:
    name: str
    ports: list[int]
    pids: list[int]
    replicas: int

    def api(self, route: str, body: dict[str, Any] | None = None, timeout_s: float = TIMEOUT_S) -> dict[str, Any]:
        with Connection(self.ports[0], timeout_s) as client:
            payload = json.dumps(body).encode() if body else b""
            client.socket.sendall(frame(f"$JS.API.{route}", client.inbox, "", payload))
            return client.response()

    def fill(self, subject: str, count: int, size: int, headers: str = "") -> None:
        with Connection(self.ports[0]) as client:
            plain, last = (frame(subject, reply, headers, b"x" * size) for reply in ("", client.inbox))
            client.pipeline((plain * (min(left, 1000) - 1) + last for left in range(count, 0, -1000)), 4)

    def rss_mib(self) -> float:
        """Of the largest node."""
        sizes = (Path(f"/proc/{pid}/status").read_text().split("VmRSS:")[1].split()[0] for pid in self.pids)
        return max(map(int, sizes)) / 1024


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


@contextmanager
def start(name: str, binary: Path, nodes: int, settings: str) -> Iterator[Broker]:
    """`settings` go into the `jetstream` block of the configuration."""
    ports = free_ports(2 * nodes)
    routes = [f"nats://{HOST}:{port}" for port in ports[nodes:]]
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        processes = []
        for node in range(nodes):
            config = Path(directory, f"{node}.conf")
            config.write_text(f'jetstream {{\nstore_dir: "{directory}/{node}"\n{settings}\n}}\n')
            command = [str(binary), "-c", str(config), "-a", HOST, "-p", str(ports[node]), "--name", f"n{node}"]
            if nodes > 1:
                command += ["--cluster_name", "bench", "--cluster", routes[node], "--routes", ",".join(routes)]
            processes.append(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)))
            stack.callback(processes[-1].kill)
        broker = Broker(name, ports[:nodes], [process.pid for process in processes], nodes)
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            time.sleep(0.2)
            if time.monotonic() > deadline or any(process.poll() is not None for process in processes):
                raise RuntimeError(f"{name} did not start")
            try:
                broker.api("STREAM.CREATE.ready", {"name": "ready", "num_replicas": nodes}, 3)
                break
            except OSError, RuntimeError:
                continue
        yield broker
