"""Runs three nodes under light churn on every protocol, and fails if anything grows after the warm-up.

PYTHONPATH=benches/report python tests/soak MAINSTEM
"""

import argparse
import csv
import itertools
import shutil
import signal
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import churn
import samples
from brokers import Broker, Tools, mainstem, running

NODES = 3
SAMPLE_SECONDS = 20
SAMPLES_PER_LINE = 6
# An overloaded machine may time out a few rounds.
MAX_FAILED_SHARE = 0.02
# At their default sizes, these caches would still be filling at the end.
SMALL_CACHES = {
    "MAINSTEM_STREAMS_TAIL": "1MiB",
    "MAINSTEM_STREAMS_LOG_CACHE": "1MiB",
    "MAINSTEM_STREAMS_INDEX_CACHE": "1MiB",
    "MAINSTEM_LIMITS_ROUTE_CACHE_ENTRIES": "256",
}


class Load:
    """Repeats each workload on its own thread, on each node in turn."""

    def __init__(self, broker: Broker, period: float) -> None:
        self.broker = broker
        self.period = period
        self.passed: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        self.stopped = threading.Event()
        self.threads = [threading.Thread(target=self.repeat, args=[each], daemon=True) for each in churn.WORKLOADS]
        for thread in self.threads:
            thread.start()

    def repeat(self, workload: churn.Workload) -> None:
        kind = workload.__name__
        for number in itertools.count():
            due = time.monotonic() + self.period
            try:
                workload(self.broker.ports[number % NODES], f"soak-{kind}-{number:06}")
                self.passed[kind] += 1
            except Exception as error:
                self.failed[kind] += 1
                print(f"{kind} failed in round {number}: {error!r}", flush=True)
            if self.stopped.wait(due - time.monotonic()):
                return

    def stop(self) -> list[str]:
        """Returns a finding for each workload that hangs or failed too often."""
        self.stopped.set()
        findings = []
        for workload, thread in zip(churn.WORKLOADS, self.threads, strict=True):
            kind = workload.__name__
            thread.join(4 * churn.TIMEOUT)
            if thread.is_alive():
                findings.append(f"{kind} hangs")
            if self.failed[kind] > MAX_FAILED_SHARE * self.passed[kind]:
                findings.append(f"{kind} failed in {self.failed[kind]} rounds, and passed in {self.passed[kind]}")
        return findings


def watch(broker: Broker, load: Load, minutes: float, path: Path) -> list[samples.Sample]:
    start = time.monotonic()
    series: list[samples.Sample] = []
    with path.open("w", buffering=1, newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["seconds", "source", "measure", "value"])
        while (elapsed := time.monotonic() - start) < 60 * minutes:
            try:
                series.append(samples.take(broker))
            except OSError as error:
                print(f"no sample: {error!r}", flush=True)
            else:
                writer.writerows([round(elapsed), *key, round(value, 2)] for key, value in series[-1].items())
                if len(series) % SAMPLES_PER_LINE == 1:
                    rounds = f"{load.passed.total()} rounds, {load.failed.total()} failed"
                    print(f"{elapsed / 60:3.0f} min: {rounds}; {samples.summary(series[-1])}", flush=True)
            if not samples.all_running(broker):
                raise SystemExit("FAILED: a node has exited")
            time.sleep(SAMPLE_SECONDS)
    return series


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--minutes", type=float, default=120, help="the first half is the warm-up")
    parser.add_argument("--period", type=float, default=8, help="seconds between the rounds of a workload")
    parser.add_argument("--report", type=Path, default=Path("bin/soak"), help="directory for the samples and the log")
    arguments = parser.parse_args()
    arguments.report.mkdir(parents=True, exist_ok=True)
    # The nodes have their own sessions, so only unwinding stops them.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    tools = Tools(arguments.binary.resolve())
    with running(tools, lambda nodes: mainstem(nodes, **SMALL_CACHES), NODES) as broker:
        broker.stack.callback(shutil.copy, broker.directory / "log", arguments.report / "nodes.log")
        churn.prepare(broker.ports[0])
        load = Load(broker, arguments.period)
        series = watch(broker, load, arguments.minutes, arguments.report / "samples.csv")
        findings = load.stop() + samples.growth(series)
    if findings:
        raise SystemExit("FAILED: " + "; ".join(findings))
    print("PASSED: nothing grew")


if __name__ == "__main__":
    main()
