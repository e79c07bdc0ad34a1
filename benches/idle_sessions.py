"""Measures the CPU and memory of nodes that were restarted with many offline MQTT sessions."""

import argparse
import os
import re
import socket
import struct
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

HOST = "127.0.0.1"
DISABLED = ("amqp", "stomp", "kafka", "http", "rest", "registry", "console", "management")
CLIENTS = 4
BATCH = 400
ATTEMPTS = 5
TIMEOUT_S = 300
CONNECT = b"\0\4MQTT\4\0\0\0"
SUBACK = b"\x90\3\0\1\1"
DISCONNECT = b"\xe0\0"
# Closing with a reset leaves no port in TIME_WAIT.
NO_LINGER = struct.pack("ii", 1, 0)


def text(value: str) -> bytes:
    return struct.pack(">H", len(value)) + value.encode()


def create_batch(port: int, numbers: range) -> None:
    with ExitStack() as stack:
        clients = [stack.enter_context(socket.socket()) for _ in numbers]
        for number, client in zip(numbers, clients, strict=True):
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
            client.connect((HOST, port))
            packets = ((0x10, CONNECT + text(f"device{number}")), (0x82, b"\0\1" + text(f"to/{number}/#") + b"\1"))
            client.sendall(b"".join(bytes([kind, len(body)]) + body for kind, body in packets))
        for client in clients:
            if not client.recv(4 + len(SUBACK), socket.MSG_WAITALL).endswith(SUBACK):
                raise ConnectionError("the broker refused a session")
            client.sendall(DISCONNECT)
        for client in clients:
            client.recv(1)


def create(ports: list[int], total: int, first: int) -> None:
    for _ in range(ATTEMPTS):
        with suppress(OSError):
            create_batch(ports[first // BATCH % len(ports)], range(first, min(first + BATCH, total)))
            return
        time.sleep(1)
    raise RuntimeError(f"cannot create the sessions from {first}")


def get(port: int, path: str) -> str:
    with urllib.request.urlopen(f"http://{HOST}:{port}/{path}", timeout=30) as response:
        return str(response.read().decode())


def offline(ports: list[int]) -> int:
    metrics = "".join(get(port, "metrics") for port in ports)
    return sum(map(int, re.findall(r'^mainstem_mqtt_sessions\{state="away"\} (\d+)', metrics, re.M)))


def wait(nodes: list[subprocess.Popen[bytes]], what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline and all(node.poll() is None for node in nodes):
        with suppress(OSError):
            if is_done():
                return
        time.sleep(0.5)
    raise SystemExit(f"failed while waiting for {what}")


@contextmanager
def serve(commands: list[list[str]], admin: list[int]) -> Iterator[list[subprocess.Popen[bytes]]]:
    with ExitStack() as stack:
        nodes = [stack.enter_context(subprocess.Popen(command)) for command in commands]
        for node in nodes:
            stack.callback(node.terminate)
        wait(nodes, "the nodes to start", lambda: [get(port, "readyz") for port in admin])
        yield nodes


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(pids: list[int], seconds: float) -> None:
    before = [cpu_seconds(pid) for pid in pids]
    time.sleep(seconds)
    print("\n| Node | CPU s to start | Idle share of a core (goal: 2%) | Resident MiB (goal: 1,024) | Peak MiB |")
    print("|---|---:|---:|---:|---:|")
    for node, (pid, start) in enumerate(zip(pids, before, strict=True)):
        status = Path(f"/proc/{pid}/status").read_text()
        resident, peak = (int(status.split(name)[1].split()[0]) >> 10 for name in ("VmRSS:", "VmHWM:"))
        print(f"| {node} | {start:.1f} | {(cpu_seconds(pid) - start) / seconds:.1%} | {resident} | {peak} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mainstem", type=os.path.abspath)
    parser.add_argument("--sessions", type=int, default=1_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--settle", type=float, default=15, help="seconds between loading and measuring")
    parser.add_argument("--seconds", type=float, default=70, help="time to measure for")
    arguments = parser.parse_args()
    total = arguments.sessions
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(3 * arguments.nodes)]
        ports = [listener.getsockname()[1] for listener in listeners]
    mqtt, admin, peers = ports[::3], ports[1::3], [f"{HOST}:{port}" for port in ports[2::3]]
    with tempfile.TemporaryDirectory() as directory:
        commands = []
        for node, peer in enumerate(peers):
            command = [arguments.mainstem, "serve", f"--server-name=n{node}", f"--data-dir={directory}/{node}"]
            command += [f"--set={name}.enabled=false" for name in DISABLED]
            for name, port in (("nats", 0), ("mqtt", mqtt[node]), ("admin", admin[node])):
                command += [f"--{name}-host={HOST}", f"--{name}-port={port}"]
            if len(peers) > 1:
                command += [f"--cluster-listen={peer}", f"--cluster-peers={','.join(peers)}"]
            commands.append([*command, "--log-level=error"])
        with serve(commands, admin) as nodes, ProcessPoolExecutor(CLIENTS) as pool:
            start = time.monotonic()
            list(pool.map(partial(create, mqtt, total), range(0, total, BATCH)))
            print(f"Created {total:,} sessions in {time.monotonic() - start:.0f} s.", flush=True)
            wait(nodes, "all sessions to be offline", lambda: offline(admin) == total)
        start = time.monotonic()
        with serve(commands, admin) as nodes:
            wait(nodes, "all sessions to be loaded", lambda: offline(admin) == total)
            print(f"Restarted and indexed them in {time.monotonic() - start:.0f} s.", flush=True)
            time.sleep(arguments.settle)
            measure([node.pid for node in nodes], arguments.seconds)


if __name__ == "__main__":
    main()
