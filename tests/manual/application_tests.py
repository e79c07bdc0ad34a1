"""Runs the examples of docs/develop/application-tests.md."""

import os
import re
import socket
from pathlib import Path

import clusters
import image
import jvm
import pages
import shell
from shell import Job

PAGE = "docs/develop/application-tests.md"
# A listener that is bound to 127.0.0.1 cannot be reached here, just as it cannot from outside a container.
CONTAINER_HOST = "127.0.0.2"


def process() -> None:
    _prepare("python")
    pages.run(PAGE)
    side_by_side = "with mainstem() as a, mainstem() as b: assert a.keys() == b.keys(), (a, b)"
    assert Job(f"python3 -c 'from broker import mainstem\n{side_by_side}'").wait() == 0


def container() -> None:
    shell.TIMEOUT = 180
    _prepare("java")
    os.environ.update(variable.split("=", 1) for variable in image.environment())
    os.environ["MAINSTEM_DATA_DIR"] = "data"
    jvm.compile_with("ProcessContainer")
    exposed = re.search(r"withExposedPorts\((.*)\)", Path("MainstemContainer.java").read_text())[1]
    mapped = {port: clusters.forward((CONTAINER_HOST, port)) for port in map(int, exposed.split(","))}
    job = Job(jvm.command(f"-Dmapped.9092={mapped[9092]} ProcessContainer"))
    job.until("the broker", lambda: "Server is ready" in job.output)
    for port in mapped:
        socket.create_connection((CONTAINER_HOST, port)).close()
    kafka = f"127.0.0.1:{mapped[9092]}"
    script = f"""
        curl -sf --retry 5 127.0.0.1:{mapped[8222]}/readyz
        kcat -b {kafka} -L | grep 'broker .* at {kafka}'
        echo book | kcat -b {kafka} -t orders -P
        kcat -b {kafka} -G billing -o beginning -c 1 orders | grep book
    """
    assert Job(script).wait() == 0


def _prepare(language: str) -> None:
    """Saves each block under the name in its first line, and puts the broker on the PATH."""
    for block in pages.blocks(PAGE, language):
        Path(block.split()[1]).write_text(block)
    os.environ["PATH"] = f"{Path.cwd()}/bin:{os.environ['PATH']}"
