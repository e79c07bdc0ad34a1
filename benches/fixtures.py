"""Measures fixtures on one core: rendering alone, and into a Kafka topic. Goal: 50,000 a second in flat memory."""

import argparse
import json
import os
import re
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

FIXTURE = """
topics: [{ name: orders, partitions: 3, config: { retention.bytes: 50000000 } }]
messages:
  - kafka: orders
    rate: 1000000
    key: "order-{{ seq }}"
    headers: { source: bench }
    body:
      id: "{{ uuid() }}"
      customer: "{{ fake.name() }}"
      quantity: "{{ int(1, 5) }}"
      total: "{{ float(5, 200) | round(2) }}"
      status: "{{ choice(['paid', 'declined'], [9, 1]) }}"
      at: "{{ now() }}"
"""


def render(binary: str, file: Path, count: int) -> None:
    started = time.monotonic()
    process = subprocess.Popen([binary, "fixtures", "preview", file, f"--count={count}"], stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, "the preview failed"
    print(f"| Preview | {count:,} | {count / (time.monotonic() - started):,.0f} | {usage.ru_maxrss / 1024:.0f} |")


def sent(url: str) -> int:
    with urllib.request.urlopen(f"{url}/metrics", timeout=30) as response:
        return sum(
            map(int, re.findall(r"^mainstem_kafka_topic_produced_total\S+ (\d+)", response.read().decode(), re.M))
        )


def produce(binary: str, file: Path, seconds: float) -> None:
    command = [binary, "serve", f"--fixtures={file.parent}", "--log-level=error", "--nats-host=127.0.0.1"]
    command += [f"--set={name}.enabled=false" for name in "mqtt amqp stomp kafka http rest registry console".split()]
    command += ["--nats-port=0", "--admin-port=0", "--set=ports_file_dir=."]
    with tempfile.TemporaryDirectory() as directory, subprocess.Popen(command, cwd=directory) as broker:
        try:
            while not (ports := "".join(found.read_text() for found in Path(directory).glob("*.ports"))):
                assert broker.poll() is None, "the broker did not start"
                time.sleep(0.05)
            url = json.loads(ports)["monitoring"][0]
            for _ in range(6):
                before, started = sent(url), time.monotonic()
                time.sleep(seconds / 6)
                total = sent(url)
                rate = (total - before) / (time.monotonic() - started)
                pages = int(Path(f"/proc/{broker.pid}/statm").read_text().split()[1])
                print(f"| Kafka topic | {total:,} | {rate:,.0f} | {pages * os.sysconf('SC_PAGE_SIZE') >> 20} |")
        finally:
            broker.terminate()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mainstem", type=os.path.abspath)
    parser.add_argument("--count", type=int, default=1_000_000, help="messages to preview")
    parser.add_argument("--seconds", type=float, default=60, help="time to produce for")
    arguments = parser.parse_args()
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    print("| Destination | Messages | Per second | Resident MiB |\n|---|---:|---:|---:|")
    with tempfile.TemporaryDirectory() as fixtures:
        path = Path(fixtures, "orders.yaml")
        path.write_text(FIXTURE)
        render(arguments.mainstem, path, arguments.count // 10)
        render(arguments.mainstem, path, arguments.count)
        produce(arguments.mainstem, path, arguments.seconds)
