"""Kills nodes of `make cluster`."""

import os
import signal
import subprocess
from collections.abc import Iterator

from shell import Job


def kill(node: int) -> None:
    listener = subprocess.check_output(["ss", "-Hltnp", f"sport = {4221 + node}"], text=True)
    os.kill(int(listener.partition("pid=")[2].partition(",")[0]), signal.SIGKILL)


def each_node() -> Iterator[int]:
    """Yields each node's number while it is down, so that every connection and every leader is lost at least once."""
    for node in (1, 2, 3):
        kill(node)
        yield node
        folder = f".cache/mainstem/cluster/n{node}"
        Job(f"bash {folder}/start >> {folder}/log 2>&1")
        assert Job(f"until curl -sf 127.0.0.1:{8221 + node}/readyz; do sleep 0.2; done").wait() == 0
