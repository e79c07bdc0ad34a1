"""Measures rate and memory while a QoS 1 backlog drains into mosquitto, through our bridge and through its own."""

import argparse
import getpass
import json
import signal
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

HOST = "127.0.0.1"
TIMEOUT_SECONDS = 120
POLL_SECONDS = 0.05
PUBLISH_WINDOW = 100
TOPIC = b"\x00\x01t"
VERSIONS = {"5": "mqttv50", "3.1.1": "mqttv311"}
UNUSED_PORTS = ("amqp", "stomp", "kafka", "http", "rest", "registry", "console")

Command = Callable[[Path, int, int, str], list[str]]


def packet(first: int, body: bytes) -> bytes:
    head, length = [first], len(body)
    while length >> 7:
        head.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*head, length]) + body


def skip(connection: socket.socket, count: int) -> None:
    while count:
        received = len(connection.recv(min(count, 1 << 20)))
        if not received:
            raise SystemExit("a broker closed the connection")
        count -= received


def connect(port: int, name: bytes) -> socket.socket:
    """Opens a persistent MQTT 3.1.1 session, once the broker listens."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        try:
            connection = socket.create_connection((HOST, port), TIMEOUT_SECONDS)
        except ConnectionRefusedError:
            time.sleep(POLL_SECONDS)
            continue
        connection.sendall(packet(0x10, b"\x00\x04MQTT\x04\x00\x00\x00" + len(name).to_bytes(2, "big") + name))
        skip(connection, 4)
        return connection
    raise SystemExit("a broker did not start")


def free_port() -> int:
    with socket.create_server((HOST, 0)) as listener:
        return int(listener.getsockname()[1])


@contextmanager
def running(command: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def mosquitto(directory: Path, port: int, *lines: str) -> list[str]:
    file = directory / f"{port}.conf"
    common = [f"user {getpass.getuser()}", "allow_anonymous true", "max_queued_messages 0", "set_tcp_nodelay true"]
    file.write_text("\n".join([*common, f"listener {port} {HOST}", *lines, ""]))
    return ["mosquitto", "-c", str(file)]


def mosquitto_bridge(directory: Path, port: int, peer: int, version: str) -> list[str]:
    lines = [f"address {HOST}:{peer}", f"bridge_protocol_version {VERSIONS[version]}", "restart_timeout 1"]
    return mosquitto(directory, port, "connection b", *lines, "notifications false", "topic t out 1")


def mainstem_bridge(binary: Path) -> Command:
    def command(directory: Path, port: int, peer: int, version: str) -> list[str]:
        topics = [{"filter": "t", "direction": "out"}]
        config = {
            "data_dir": str(directory / "data"),
            "bridges": [{"name": "b", "address": f"{HOST}:{peer}", "version": version, "topics": topics}],
            **{name: {"host": HOST, "port": number} for name, number in (("mqtt", port), ("nats", 0), ("admin", 0))},
            **{name: {"enabled": False} for name in UNUSED_PORTS},
        }
        file = directory / "mainstem.yaml"
        file.write_text(json.dumps(config))
        return [str(binary), "serve", "--config", str(file)]

    return command


def memory_mib(pid: int, field: str) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) / 1024


def measure(command: Command, version: str, count: int, size: int) -> tuple[float, float, float]:
    """Returns messages per second, and the source's resident MiB with the backlog and at its peak while draining."""
    port, peer, payload = free_port(), free_port(), bytes(size)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        source = stack.enter_context(running(command(directory, port, peer, version)))
        writer = stack.enter_context(connect(port, b"writer"))
        # A bridge has subscribed locally by the time that it calls its peer.
        with socket.create_server((HOST, peer)) as listener:
            listener.settimeout(TIMEOUT_SECONDS)
            listener.accept()[0].close()
        window = [packet(0x32, TOPIC + (1 + n).to_bytes(2, "big") + payload) for n in range(PUBLISH_WINDOW)]
        for sent in range(0, count, PUBLISH_WINDOW):
            batch = window[: count - sent]
            writer.sendall(b"".join(batch))
            skip(writer, 4 * len(batch))

        # The reader must be there before the bridge.
        source.send_signal(signal.SIGSTOP)
        stack.enter_context(running(mosquitto(directory, peer)))
        reader = stack.enter_context(connect(peer, b"reader"))
        reader.sendall(packet(0x82, b"\x00\x01" + TOPIC + b"\x00"))
        skip(reader, 5)
        before = memory_mib(source.pid, "VmRSS")
        Path(f"/proc/{source.pid}/clear_refs").write_text("5")  # Resets VmHWM.
        source.send_signal(signal.SIGCONT)

        skip(reader, 1)
        start = time.monotonic()
        skip(reader, count * len(packet(0x30, TOPIC + payload)) - 1)
        return count / (time.monotonic() - start), before, memory_mib(source.pid, "VmHWM")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--messages", type=int, nargs="+", default=[100_000, 1_000_000], help="backlog sizes")
    parser.add_argument("--size", type=int, default=256, help="payload bytes")
    parser.add_argument("--runs", type=int, default=3, help="alternating runs of each row")
    parser.add_argument("--versions", nargs="+", choices=list(VERSIONS), default=list(VERSIONS))
    arguments = parser.parse_args()
    if min(arguments.runs, arguments.size, *arguments.messages) < 1:
        parser.error("numbers must be at least 1")
    bridges = {"Mainstem": mainstem_bridge(arguments.binary.resolve()), "mosquitto": mosquitto_bridge}
    print("| MQTT | Backlog | Bridge | messages/s | MiB with backlog | MiB draining, peak |")
    print("|---|---:|---|---:|---:|---:|")
    for version in arguments.versions:
        for count in arguments.messages:
            runs = [
                {name: measure(command, version, count, arguments.size) for name, command in bridges.items()}
                for _ in range(arguments.runs)
            ]
            for name in bridges:
                rate, before, peak = (statistics.median(run[name][column] for run in runs) for column in range(3))
                print(f"| {version} | {count:,} | {name} | {rate:,.0f} | {before:,.0f} | {peak:,.0f} |", flush=True)


if __name__ == "__main__":
    main()
