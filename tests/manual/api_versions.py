"""Compares docs/develop/kafka/api-versions.md with the broker's ApiVersions response."""

import re
import socket
import struct

from shell import ROOT, TIMEOUT, Job

PAGE = "docs/develop/kafka/api-versions.md"
# Length, API key, version, correlation ID and an empty client ID.
REQUEST = struct.pack(">ihhih", 10, 18, 0, 1, 0)


def check() -> None:
    broker = Job("bin/mainstem serve")
    broker.until("the broker", lambda: "Server is ready" in broker.output)
    with socket.create_connection(("127.0.0.1", 9092), TIMEOUT) as connection:
        connection.sendall(REQUEST)
        response = connection.makefile("rb")
        _length, _correlation_id, error, count = struct.unpack(">iihi", response.read(14))
        assert error == 0, error
        apis = sorted(struct.iter_unpack(">hhh", response.read(6 * count)))
    # The response has no names.
    names = dict(re.findall(r': (\d+) "(\w+)"', (ROOT / "proto/wire/kafka/src/api.rs").read_text()))
    table = "| Key | API | Lowest version | Highest version |\n|---:|---|---:|---:|\n"
    table += "".join(f"| {key} | {names[str(key)]} | {lowest} | {highest} |\n" for key, lowest, highest in apis)
    assert (ROOT / PAGE).read_text().endswith(table), f"{PAGE} must end with this table:\n{table}"
