"""Runs commands as a user would in a built checkout."""

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT = 60


def prepare(binary: Path, directory: Path) -> dict[str, str]:
    """Turns the directory into a checkout in which `make` does not build. Returns the environment to use there."""
    shutil.copy(ROOT / "Makefile", directory)
    for name in ("deploy", ".ci", "benches", "tests"):
        (directory / name).symlink_to(ROOT / name)
    programs = directory / "bin"
    programs.mkdir()
    for name in ("mainstem", "nats-server"):
        (programs / name).symlink_to(binary)
    make = directory / "tools/make"
    make.parent.mkdir()
    make.write_text(f'#!/bin/sh\nexec {shutil.which("make")} --old-file=build --old-file=quick "$@"\n')
    make.chmod(0o755)
    natscli = Path(os.environ["MAINSTEM_CLIENTS"]).resolve() / "natscli"
    path = [make.parent, natscli, Path(sys.executable).parent, os.environ["PATH"], "/usr/sbin"]
    return {"PATH": ":".join(map(str, path)), "HOME": str(directory), "LANG": "C.UTF-8", "PYTHONUNBUFFERED": "1"}


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


class Job:
    """A shell script in its own process group. Its output is collected and echoed."""

    def __init__(self, script: str) -> None:
        print(f"$ {script.strip()}")
        self.output = ""
        self.process = subprocess.Popen(
            ["bash", "-e", "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
            start_new_session=True,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        for line in self.process.stdout:
            self.output += line
            print(line, end="")

    def wait(self) -> int:
        """Also waits for the script's children, which hold the pipe open."""
        self._reader.join(TIMEOUT)
        assert not self._reader.is_alive(), f"still running: {self.process.args[-1]}"
        return self.process.wait()

    def until(self, what: str, condition: Callable[[], object]) -> None:
        until(what, lambda: self.process.poll() or condition())
        assert not self.process.returncode, f"exit status {self.process.returncode} while waiting for {what}"

    def stop(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGTERM)
        self.wait()
