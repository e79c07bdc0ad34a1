"""Runs seeded operation sequences against Mainstem and a peer, and compares what clients observe.

A protocol is a module named `diff_PROTOCOL` with three functions:

start_peer(directory)        a context manager that runs the peer and yields its port
generate(rng)                returns a list of operations
run(port, name, operations)  yields one comparable observation per operation; all names that it uses include `name`
"""

import json
import os
import random
import re
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import zip_longest
from pathlib import Path
from pprint import pformat

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "mainstem"
HOST = "127.0.0.1"
START_TIMEOUT = 180


def free_port():
    with socket.create_server((HOST, 0)) as listener:
        return listener.getsockname()[1]


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@contextmanager
def server(command, directory, is_ready, env=None):
    """Runs a command in its own process group, and enters the block once `is_ready()`."""
    log = directory / f"{Path(command[0]).name}.log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            list(map(str, command)),
            cwd=directory,
            env=os.environ | (env or {}),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        deadline = time.monotonic() + START_TIMEOUT
        while not is_ready():
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{command[0]} did not start:\n{log.read_text()}")
            time.sleep(0.05)
        yield
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@contextmanager
def mainstem(binary, protocol, directory):
    """Runs the broker on free ports, and yields that of the protocol."""
    usage = subprocess.check_output([binary, "serve", "--help"], text=True, timeout=60)
    ports = [f"{flag}=0" for flag in sorted(set(re.findall(r"--\w+-port\b", usage)))]
    command = [binary, "serve", "--nats-host", HOST, "--data-dir", directory / "data", *ports]
    env = {"MAINSTEM_PORTS_FILE_DIR": str(directory)}
    with server(command, directory, lambda: any(directory.glob("*.ports")), env):
        urls = json.loads(next(directory.glob("*.ports")).read_text())
        yield int(urls[protocol][0].rpartition(":")[2])


def compare(module, ports, seed):
    """Runs one sequence on both ports. Prints it up to the first difference, and returns whether there was none."""
    operations = module.generate(random.Random(seed))
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda port: _observe(module.run, port, f"s{seed}", operations), ports))
    for step, (ours, theirs) in enumerate(zip_longest(*results)):
        if ours != theirs:
            print(f"seed {seed} differs at step {step}:")
            for number, operation in enumerate(operations[: step + 1]):
                print(f"  {number:3} {operation}")
            print(f"mainstem: {pformat(ours, width=120)}\npeer:     {pformat(theirs, width=120)}", flush=True)
            return False
    return True


def _observe(run, *arguments):
    observations = []
    try:
        for observation in run(*arguments):
            observations.append(observation)
    except Exception as error:
        # Exceptions are never equal, so a sequence that fails on both sides is reported too.
        observations.append(error)
    return observations
