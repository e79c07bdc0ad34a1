"""Times `mainstem apply` and `export` on one node. Goal: a plan for 10,000 unchanged resources takes five seconds."""

import argparse
import json
import os
import subprocess
import tempfile
import time
from pathlib import Path


def declarations(count: int) -> str:
    """Declares equal numbers of five kinds of resources."""
    names = [f"r{index}" for index in range(count // 5)]
    return json.dumps(
        {
            "streams": [{"name": name, "subjects": [f"{name}.>"], "max_age": "7d"} for name in names],
            "consumers": [{"stream": name, "name": "worker"} for name in names],
            "queues": [{"name": name, "arguments": {"x-max-length": 1000}} for name in names],
            "bindings": [{"exchange": "amq.direct", "queue": name, "key": name} for name in names],
            "topics": [{"name": f"topic-{name}", "partitions": 1} for name in names],
        },
        indent=1,
    )


def measure(binary: str, directory: Path, count: int) -> None:
    (directory / "all.json").write_text(declarations(count))
    command = [binary, "serve", "--log-level=error", "--nats-host=127.0.0.1", "--nats-port=0", "--admin-port=0"]
    command += [f"--set={name}.enabled=false" for name in "mqtt amqp stomp kafka http rest registry management".split()]
    with subprocess.Popen([*command, "--set=console.port=0", "--set=ports_file_dir=."], cwd=directory) as broker:
        try:
            while not (ports := "".join(found.read_text() for found in directory.glob("*.ports"))):
                assert broker.poll() is None, "the broker did not start"
                time.sleep(0.05)
            url = json.loads(ports)["console"][0]
            print("| Command | Seconds |\n|---|---:|")
            for line in ["apply -f all.json", "apply -f all.json --check", "export"]:
                started = time.monotonic()
                subprocess.check_output([binary, *line.split(), "--url", url], cwd=directory)
                print(f"| `{line}` | {time.monotonic() - started:.1f} |", flush=True)
        finally:
            broker.terminate()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mainstem", type=os.path.abspath)
    parser.add_argument("--count", type=int, default=10_000, help="resources to declare")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        measure(arguments.mainstem, Path(temporary), arguments.count)
