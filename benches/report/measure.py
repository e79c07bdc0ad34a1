"""Measures Mainstem beside its peers, or beside another build of itself. See benches/README.md."""

import argparse
import json
import os
import resource
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path

import page
import profiles
from brokers import Broker, Tools, flashmq, mainstem, running
from disks import temporary_files_on
from rows import PARTS, SCALING, Part, Row

SECONDS = 2.0
LONG_SECONDS = 30
MAX_WARM_UPS = 12


def disk_rate(scale: float) -> float:
    """Bytes per second of a sequential write and its fsync."""
    block, count = os.urandom(1 << 20), max(1, int(1024 * scale))
    os.sync()
    with tempfile.TemporaryFile(buffering=0) as file:
        start = time.monotonic()
        for _ in range(count):
            file.write(block)
        os.fsync(file.fileno())
        return count * len(block) / (time.monotonic() - start)


def warm_up(row: Row, peer: Broker, scale: float) -> None:
    """Repeats the load until two runs in a row fail to beat the best earlier one by 5%."""
    rates: list[float] = []
    for _ in range(int(MAX_WARM_UPS * scale)):
        rates.append(row.load(peer, SECONDS * scale).rate)
        if rates[:-2] and max(rates[-2:]) < 1.05 * max(rates[:-2]):
            break
    print("warm-up:", *map(page.rounded, rates))


def run_each(row: Row, both: dict[str, Broker], seconds: float, samples: page.Results) -> None:
    for name, broker in both.items():
        # Otherwise one broker's fsyncs would wait for the other's dirty pages.
        os.sync()
        samples[name].append(asdict(row.load(broker, seconds)))


def alternate(row: Row, both: dict[str, Broker], scale: float, runs: int | None) -> page.Results:
    samples: page.Results = {name: [] for name in both}
    end = time.monotonic() + (len(both) * LONG_SECONDS * scale if row.is_long and not runs else 0)
    while len(samples["peer"]) < (runs or row.runs * scale) or time.monotonic() < end:
        run_each(row, both, SECONDS * scale, samples)
    return samples


def compare(tools: Tools, part: Part, rows: list[Row], options: argparse.Namespace) -> Iterator[tuple[str, object]]:
    scale, baseline = options.scale, options.baseline
    with ExitStack() as stack:
        stack.enter_context(temporary_files_on(part.disk))
        # Only the published tables use the disk's rate.
        disk = disk_rate(scale) if options.results else 0
        ours = stack.enter_context(running(tools, part.ours, part.nodes))
        of_peer = replace(tools, mainstem=baseline, generator=tools.mainstem) if baseline else tools
        peer = stack.enter_context(running(of_peer, part.ours if baseline else part.peer, part.nodes))
        both = {"mainstem": ours, "peer": peer}
        for row in rows:
            if row.is_warmed and not baseline:
                warm_up(row, peer, scale)
            if row.is_single:
                once: page.Results = {name: [] for name in both}
                run_each(row, both, SECONDS * scale, once)
                yield row.title, once
                continue
            writers = {"written": ours} | ({"peer_written": peer} if baseline else {})
            before = {key: broker.log_bytes() for key, broker in writers.items()}
            samples = alternate(row, both, scale, options.runs)
            for name, of_broker in samples.items():
                print(f"{row.title}: {name}:", *(page.rounded(sample[row.figure]) for sample in of_broker))
            for key, then in before.items():
                now = writers[key].log_bytes()
                appended = now.appended - then.appended
                samples[key] = (now.written - then.written) / appended if appended else 0
            yield row.title, samples | {"disk": disk}


def measure(tools: Tools, name: str, options: argparse.Namespace) -> Iterator[tuple[str, object]]:
    def is_chosen(title: str) -> bool:
        return any(text in title for text in options.rows)

    if name == "scaling":
        for title in filter(is_chosen, SCALING):
            with running(tools, partial(mainstem, MAINSTEM_LIMITS_CORES="16"), 1) as broker:
                yield title, profiles.threads(broker, SCALING[title], 2 * SECONDS * options.scale)
        return
    part = PARTS[name]
    rows = [row for row in part.rows if is_chosen(row.title)]
    if not rows:
        return
    if part.peer is flashmq and not (tools.flashmq or options.baseline or options.profile):
        print(f"{name}: its rows are left out, because --flashmq is not given")
        return
    if not options.profile:
        shared = [row for row in rows if not row.is_single]
        for group in filter(None, [shared, *([row] for row in rows if row.is_single)]):
            yield from compare(tools, part, group, options)
        return
    with temporary_files_on(part.disk), running(tools, part.ours, part.nodes) as broker:
        for row in rows:
            print(f"\n{row.title}\n{profiles.functions(broker, row.load, SECONDS * options.scale)}")


def program(text: str) -> Path:
    if not os.access(text, os.X_OK):
        raise argparse.ArgumentTypeError(f"{text} is not a program")
    return Path(text).absolute()


def main() -> None:
    parser, names = argparse.ArgumentParser(description=__doc__), [*PARTS, "scaling"]
    parser.add_argument("mainstem", type=program, help="the broker to measure, which also generates all load")
    parser.add_argument("--baseline", type=program, help="another Mainstem, which takes the place of every peer")
    parser.add_argument("--flashmq", type=program, help="the peer of the part flashmq")
    parser.add_argument("--parts", nargs="*", choices=names, metavar="PART", help=", ".join(names))
    parser.add_argument("--rows", nargs="+", default=[""], help="only rows whose title contains one of these texts")
    parser.add_argument("--scale", type=float, default=1, help="multiplies durations, counts and runs")
    parser.add_argument("--runs", type=int, choices=range(1, 10), help="runs of each broker, in place of the row's own")
    parser.add_argument("--profile", action="store_true", help="print a profile of each row instead")
    parser.add_argument("--results", type=Path, help="JSON file that collects every run; unused with --baseline")
    parser.add_argument("--write", action="store_true", help="update the manual from the collected results")
    options = parser.parse_args()
    if options.parts is None:
        published = [name for name in names if name == "scaling" or PARTS[name].table]
        options.parts = published if options.write else names
    if options.baseline:
        options.results = None
        options.parts = [name for name in options.parts if name != "scaling"]
    if options.write and not options.results:
        parser.error("--write needs --results, and no --baseline")
    # The brokers run in sessions of their own, so only unwinding stops them and unmounts their disks.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Mosquitto does not raise its own limit.
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    tools = Tools(options.mainstem, flashmq=options.flashmq)
    earlier = json.loads(options.results.read_text()) if options.results and options.results.exists() else {}
    results: page.Results = {}
    failed = []
    for name in options.parts:
        try:
            for title, result in measure(tools, name, options):
                results[title] = result
                if options.results:
                    options.results.write_text(json.dumps(earlier | results, indent=1))
        except (RuntimeError, OSError, subprocess.SubprocessError) as error:
            print(f"{name} failed: {error}")
            failed.append(name)
    if results.keys() - SCALING.keys():
        print(f"\n{page.summary(results, 'baseline' if options.baseline else 'peer')}")
    if failed:
        raise SystemExit(f"failed: {' '.join(failed)}")
    if options.write:
        page.update(earlier | results)


if __name__ == "__main__":
    main()
