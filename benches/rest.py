"""Measures batched produce through the REST proxy, relative to Kafka's protocol with the same batches in flight."""

import argparse
import base64
import json
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from cross import serve

BASELINE = "Kafka protocol"


def native(address: str, options: argparse.Namespace) -> float:
    command = [str(options.binary), "bench", "kafka", "produce", "--json", f"--url=kafka://{address}"]
    command += [f"--{name}={getattr(options, name)}" for name in ("size", "batch", "window")]
    return float(json.loads(subprocess.check_output([*command, f"--duration={options.seconds}s"]))["per_second"])


def rest(address: str, embedded: str, options: argparse.Namespace) -> float:
    value = base64.b64encode(b"x" * options.size).decode() if embedded == "binary" else {"x": "x" * (options.size - 8)}
    body = json.dumps({"records": [{"value": value}] * options.batch}, separators=(",", ":")).encode()
    headers = {"Content-Type": f"application/vnd.kafka.{embedded}.v2+json"}

    def produce(deadline: float) -> int:
        count = 0
        with closing(HTTPConnection(address)) as connection:
            while count == 0 or time.monotonic() < deadline:
                connection.request("POST", "/topics/bench", body, headers)
                response = connection.getresponse().read()
                if response.count(b'"error":null') != options.batch:
                    raise SystemExit(f"produce failed: {response[:300]!r}")
                count += options.batch
        return count

    produce(0)  # Creates the topic.
    start = time.monotonic()
    with ThreadPoolExecutor(options.window) as pool:
        return sum(pool.map(produce, [start + options.seconds] * options.window)) / (time.monotonic() - start)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--runs", type=int, default=5, help="alternating runs of each row")
    parser.add_argument("--seconds", type=int, default=3, help="duration of a run")
    parser.add_argument("--size", type=int, default=1024, help="bytes per record")
    parser.add_argument("--batch", type=int, default=200, help="records per request")
    parser.add_argument("--window", type=int, default=5, help="requests in flight")
    options = parser.parse_args()
    if min(options.runs, options.seconds, options.size, options.batch, options.window) < 1:
        parser.error("all numbers must be at least 1")
    rates: dict[str, list[float]] = {BASELINE: [], "REST, binary": [], "REST, json": []}
    for _ in range(options.runs):
        for name, runs in rates.items():
            with serve(options.binary.resolve()) as addresses:
                if name == BASELINE:
                    runs.append(native(addresses["kafka"], options))
                else:
                    runs.append(rest(addresses["rest"], name.removeprefix("REST, "), options))
    print("| Producer | records/s, median | range | ratio |\n|---|---:|---:|---:|")
    for name, runs in rates.items():
        median = statistics.median(runs)
        ratio = median / statistics.median(rates[BASELINE])
        print(f"| {name} | {median:,.0f} | {min(runs):,.0f} to {max(runs):,.0f} | {ratio:.2f} |")


if __name__ == "__main__":
    main()
