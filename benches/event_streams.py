"""Measures the broker's memory and CPU time for idle event streams of the HTTP gateway."""

import argparse
import os
import resource
import socket
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

from cross import serve

SOURCES = {"NATS subject": "nats/idle.", "MQTT topic": "mqtt/topics/idle/", "STOMP topic": "stomp/topic/idle."}
WARM_UP_STREAMS = 50


def usage(pid: int) -> tuple[int, float]:
    """Resident bytes and CPU seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return int(fields[21]) * resource.getpagesize(), (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def read_until(stream: socket.socket, marker: bytes) -> None:
    received = b""
    while marker not in received:
        chunk = stream.recv(4096)
        received += chunk
        if not chunk or b'"error"' in received:
            raise SystemExit(f"the stream failed: {received!r}")


def subscribe(address: str, path: str) -> socket.socket:
    host, port = address.rsplit(":", 1)
    stream = socket.create_connection((host, int(port)), timeout=30)
    stream.sendall(f"GET /v1/{path} HTTP/1.1\r\nHost: {address}\r\nAccept: text/event-stream\r\n\r\n".encode())
    read_until(stream, b"retry:")
    return stream


def measure(binary: Path, prefix: str, count: int, seconds: int) -> tuple[float, float]:
    """Bytes per stream, and the share of a core."""
    with serve(binary) as addresses, ExitStack() as stack:
        address, pid = addresses["http"], int(subprocess.check_output(["pgrep", "-P", str(os.getpid())]))
        for _ in range(WARM_UP_STREAMS):
            stack.enter_context(subscribe(address, f"{prefix}warm-up"))
        empty, _ = usage(pid)
        streams = [stack.enter_context(subscribe(address, f"{prefix}{number}")) for number in range(count)]
        _, start = usage(pid)
        time.sleep(seconds)
        full, end = usage(pid)
        urlopen(f"http://{address}/v1/{prefix}0", b"still there").close()
        read_until(streams[0], b"still there")
        return (full - empty) / count, (end - start) / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--streams", type=int, default=10_000, help="each has a subject of its own")
    parser.add_argument("--seconds", type=int, default=30, help="idle time; a keep-alive is sent every 30 s")
    options = parser.parse_args()
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    if options.seconds < 1 or not 0 < options.streams < limit - 2 * WARM_UP_STREAMS:
        parser.error(f"both numbers must be at least 1, and --streams below the limit of {limit} open files")
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    print(f"| {options.streams:,} idle streams | KiB each | CPU, share of one core |\n|---|---:|---:|")
    for name, prefix in SOURCES.items():
        size, cpu = measure(options.binary.resolve(), prefix, options.streams, options.seconds)
        print(f"| {name} | {size / 1024:.1f} | {cpu:.1%} |", flush=True)


if __name__ == "__main__":
    main()
