"""Measures throughput with tracing on, relative to tracing off. The collector discards what it gets."""

import argparse
import json
import re
import statistics
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple
from urllib.request import urlopen

from cross import serve

BASELINE = "Off"
WORKLOADS = {
    "NATS, live": "pubsub --url=nats://{nats} --duration={seconds}s",
    "JetStream publish": "store --url=nats://{nats} --duration={seconds}s",
    "JetStream consume": "pull --url=nats://{nats} --duration={seconds}s --stored={stored}",
    "MQTT QoS 0": "mqtt pubsub --url=mqtt://{mqtt} --duration={seconds}s",
    "MQTT QoS 1": "mqtt pubsub --url=mqtt://{mqtt} --duration={seconds}s --qos=1",
}


class Run(NamedTuple):
    rate: float
    exported: int
    dropped: int


class Collector(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        pass


def measure(binary: Path, config: dict[str, Any], workload: str, options: argparse.Namespace) -> Run:
    with serve(binary.resolve(), config) as addresses:
        arguments = workload.format(**addresses, **vars(options)).split()
        result = json.loads(subprocess.check_output([options.binary.resolve(), "bench", *arguments, "--json"]))
        with urlopen(f"http://{addresses['monitoring']}/metrics") as response:
            metrics = response.read().decode()

    def count(name: str) -> int:
        return sum(int(value) for value in re.findall(rf"^mainstem_spans_{name}\S* (\d+)", metrics, re.MULTILINE))

    return Run(result["per_second"], count("exported") + count("queued"), count("dropped"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--previous", type=Path, help="a broker without tracing, to show the cost while it is off")
    parser.add_argument("--runs", type=int, default=5, help="alternating runs of each row")
    parser.add_argument("--seconds", type=int, default=3, help="duration of a run")
    parser.add_argument("--stored", type=int, default=500_000, help="messages to consume")
    parser.add_argument("--max-spans", type=int, help="telemetry.traces.max_spans_per_second, if not the default")
    parser.add_argument("--only", default="", help="run only the workloads whose names contain this text")
    options = parser.parse_args()
    if min(options.runs, options.seconds, options.stored) < 1:
        parser.error("all numbers must be at least 1")

    collector = ThreadingHTTPServer(("127.0.0.1", 0), Collector)
    threading.Thread(target=collector.serve_forever, daemon=True).start()

    def tracing(**traces: object) -> dict[str, Any]:
        if options.max_spans:
            traces["max_spans_per_second"] = options.max_spans
        return {"telemetry": {"endpoint": f"http://127.0.0.1:{collector.server_port}", "traces": traces}}

    brokers: dict[str, tuple[Path, dict[str, Any]]] = {
        **({"Previous binary": (options.previous, {})} if options.previous else {}),
        BASELINE: (options.binary, {}),
        "On, nothing sampled": (options.binary, tracing(sample=[])),
        "On, 1% sampled": (options.binary, tracing(sample=[{"subject": ">", "ratio": 0.01}])),
    }
    print("| Workload | Tracing | messages/s, median | range | ratio | spans per run | dropped |")
    print("|---|---|---:|---:|---:|---:|---:|")
    for workload in (name for name in WORKLOADS if options.only in name):
        results: dict[str, list[Run]] = {name: [] for name in brokers}
        for _ in range(options.runs):
            for name, (binary, config) in brokers.items():
                results[name].append(measure(binary, config, WORKLOADS[workload], options))
        baseline = statistics.median(run.rate for run in results[BASELINE])
        for name, runs in results.items():
            rate, exported, dropped = map(statistics.median, zip(*runs, strict=True))
            spread = f"{min(runs).rate:,.0f} to {max(runs).rate:,.0f}"
            figures = f"{rate:,.0f} | {spread} | {rate / baseline:.3f} | {exported:,.0f} | {dropped:,.0f}"
            print(f"| {workload} | {name} | {figures} |", flush=True)


if __name__ == "__main__":
    main()
