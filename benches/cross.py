"""Measures MQTT QoS 1 into a Kafka topic and into a queue, relative to MQTT to MQTT."""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

PROTOCOLS = ("nats", "mqtt", "amqp", "stomp", "kafka", "http", "rest", "registry", "console", "admin")
BASELINE = "MQTT subscriber"
READERS = {
    BASELINE: [],
    "Kafka topic": ["--into-topic", "kafka://{kafka}"],
    "Queue": ["--into-queue", "amqp://{amqp}"],
}
START_SECONDS = 60
POLL_SECONDS = 0.05


def await_addresses(broker: subprocess.Popen[bytes], directory: Path) -> dict[str, str]:
    deadline = time.monotonic() + START_SECONDS
    while broker.poll() is None and time.monotonic() < deadline:
        for file in directory.glob("*.ports"):
            with suppress(json.JSONDecodeError):
                return {name: urls[0].split("//")[-1] for name, urls in json.loads(file.read_text()).items() if urls}
        time.sleep(POLL_SECONDS)
    raise SystemExit(f"the broker did not start:\n{(directory / 'log').read_text()}")


@contextmanager
def serve(binary: Path, config: dict[str, Any] | None = None) -> Iterator[dict[str, str]]:
    """Runs a new broker on free ports, and yields its addresses."""
    command = [str(binary), "serve"]
    for name in PROTOCOLS:
        command += [f"--{name}-host=127.0.0.1", f"--{name}-port=0"]
    with tempfile.TemporaryDirectory() as directory, Path(directory, "log").open("w") as log:
        if config:
            Path(directory, "config.yaml").write_text(json.dumps(config))
            command.append("--config=config.yaml")
        environment = os.environ | {"MAINSTEM_PORTS_FILE_DIR": directory}
        with subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log) as broker:
            try:
                yield await_addresses(broker, Path(directory))
            finally:
                broker.kill()


def measure(binary: Path, reader: list[str], options: list[str]) -> float:
    """Returns deliveries per second. Each run has a new broker, so that it pays for no earlier run's routes."""
    with serve(binary) as addresses:
        urls = [argument.format(**addresses) for argument in ["--url", "mqtt://{mqtt}", *reader]]
        bench = [str(binary), "bench", "mqtt", "pubsub", "--qos", "1", "--json", *urls, *options]
        return float(json.loads(subprocess.check_output(bench))["per_second"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other options go to `mainstem bench mqtt pubsub`.")
    parser.add_argument("binary", type=Path)
    parser.add_argument("--runs", type=int, default=5, help="alternating runs of each row")
    arguments, options = parser.parse_known_args()
    if arguments.runs < 1:
        parser.error("--runs must be at least 1")
    rates: dict[str, list[float]] = {name: [] for name in READERS}
    for _ in range(arguments.runs):
        for name, reader in READERS.items():
            rates[name].append(measure(arguments.binary.resolve(), reader, options))
    print("| MQTT QoS 1 to | messages/s, median | range | ratio |\n|---|---:|---:|---:|")
    for name, runs in rates.items():
        median = statistics.median(runs)
        ratio = median / statistics.median(rates[BASELINE])
        print(f"| {name} | {median:,.0f} | {min(runs):,.0f} to {max(runs):,.0f} | {ratio:.2f} |")


if __name__ == "__main__":
    main()
