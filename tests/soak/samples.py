"""What the soak measures, and how it tells growth from noise."""

import json
import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from brokers import Broker
from churn import request

# Values by source (a node or a stream) and measure.
Sample = dict[tuple[str, str], float]

MIB = 1 << 20
# How much the minimum of a measure may rise. Other measures are only recorded.
TOLERANCES = {"heap_mib": 4, "descriptors": 8, "threads": 4, "disk_mib": 48, "series": 30, "rows": 30, "streams": 10}
MIN_SAMPLES = 8


def all_running(broker: Broker) -> bool:
    return not any(os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) for pid in broker.pids)


def disk_bytes(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def of_node(pid: int, admin_port: int, directory: Path) -> dict[str, float]:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    lines = request(admin_port, "GET", "/metrics").decode().splitlines()
    metrics = dict(line.rsplit(" ", 1) for line in lines if line and not line.startswith("#"))
    anonymous = int(status["RssAnon"].split()[0]) * 1024
    # Memtables are bounded, but under a light load they take longer to fill than the soak lasts.
    memtables = float(metrics.get("mainstem_log_memtable_bytes", 0))
    return {
        "anonymous_mib": anonymous / MIB,
        "memtables_mib": memtables / MIB,
        "heap_mib": (anonymous - memtables) / MIB,
        "descriptors": float(metrics["process_open_fds"]),
        "threads": int(status["Threads"]),
        "disk_mib": disk_bytes(directory) / MIB,
        "series": len(metrics),
        "cpu_seconds": float(metrics["process_cpu_seconds_total"]),
    }


def take(broker: Broker) -> Sample:
    sample: Sample = {}
    for node, (pid, ports) in enumerate(zip(broker.pids, broker.ports, strict=True)):
        for measure, value in of_node(pid, ports["admin"], broker.directory / f"n{node}").items():
            sample[f"n{node}", measure] = value
    streams = json.loads(request(broker.ports[0]["admin"], "GET", "/jsz?accounts=true&streams=true"))
    sample["cluster", "streams"] = streams["streams"]
    for account in streams["account_details"]:
        for stream in account.get("stream_detail", []):
            if stream["name"].startswith("$") and "soak" not in stream["name"]:
                sample[stream["name"], "rows"] = stream["state"]["messages"] + stream["state"]["consumer_count"]
    return sample


def summary(sample: Sample) -> str:
    values = defaultdict(list)
    for (_, measure), value in sample.items():
        values[measure].append(value)
    shown = {measure: [sum(each)] if measure == "rows" else each for measure, each in values.items()}
    return ", ".join(f"{measure} {'/'.join(f'{value:.0f}' for value in each)}" for measure, each in shown.items())


def growth(series: list[Sample]) -> list[str]:
    """Compares the minimums of the last two quarters, so that periodic cleanup and bursts do not count."""
    if len(series) < MIN_SAMPLES:
        return [f"{len(series)} samples are too few"]
    quarter = len(series) // 4
    windows = (series[-2 * quarter : -quarter], series[-quarter:])
    findings = []
    print("| Source | Measure | Third quarter | Last quarter | Tolerance |\n|---|---|---:|---:|---:|")
    for key in sorted(series[-1]):
        source, measure = key
        if measure in TOLERANCES:
            before, after = (min((each[key] for each in window if key in each), default=0) for window in windows)
            print(f"| {source} | {measure} | {before:.1f} | {after:.1f} | {TOLERANCES[measure]} |")
            if after - before > TOLERANCES[measure]:
                findings.append(f"{measure} of {source} grew from {before:.0f} to {after:.0f}")
    return findings
