"""Measures Mainstem beside its peers for docs/reference/benchmarks.md."""

import argparse
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import asdict, fields
from functools import partial
from pathlib import Path

import page
import profiles
from brokers import Broker, Tools, mainstem, running
from disks import temporary_files_on
from rows import PARTS, RUNS, SCALING, SUSTAINED, Part, Row

SECONDS = 2.0
LONG_SECONDS = 30
MAX_WARM_UPS = 12
# A sustained row is repeated until the peer's last runs differ by no more than this factor.
STEADY_SPREAD = 1.1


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


def alternate(row: Row, both: dict[str, Broker], scale: float) -> page.Results:
    samples: page.Results = {name: [] for name in both}
    end = time.monotonic() + (len(both) * LONG_SECONDS * scale if row.is_long else 0)
    while len(samples["peer"]) < row.runs * scale or time.monotonic() < end:
        run_each(row, both, SECONDS * scale, samples)
    return samples


def sustain(row: Row, both: dict[str, Broker], scale: float, runs: int) -> page.Results:
    """Alternates long runs until the peer's last `runs` are steady, or twice as many are done. Returns the last."""
    samples: page.Results = {name: [] for name in both}
    for _ in range(2 * runs):
        run_each(row, both, LONG_SECONDS * scale, samples)
        last = [sample[row.figure] for sample in samples["peer"][-runs:]]
        if len(last) == runs and max(last) <= STEADY_SPREAD * min(last):
            break
    else:
        print(f"{row.title}: the peer did not become steady")
    return {name: of_broker[-runs:] for name, of_broker in samples.items()}


def compare(tools: Tools, part: Part, rows: list[Row], scale: float, runs: int) -> Iterator[tuple[str, object]]:
    with ExitStack() as stack:
        stack.enter_context(temporary_files_on(part.disk))
        disk = disk_rate(scale)
        ours, peer = (stack.enter_context(running(tools, start, part.nodes)) for start in (part.ours, part.peer))
        for row in rows:
            if row.is_warmed:
                warm_up(row, peer, scale)
            before = ours.log_bytes()
            both = {"mainstem": ours, "peer": peer}
            samples = sustain(row, both, scale, runs) if part.table == SUSTAINED else alternate(row, both, scale)
            for name, of_broker in samples.items():
                print(f"{row.title}: {name}:", *(page.rounded(sample[row.figure]) for sample in of_broker))
            if theirs := page.median(samples["peer"], row.figure):
                print(f"{row.title}: ratio: {page.median(samples['mainstem'], row.figure) / theirs:.2f}")
            written, appended = (now - then for now, then in zip(ours.log_bytes(), before, strict=True))
            yield row.title, samples | {"disk": disk, "written": written / max(appended, 1)}


def measure(tools: Tools, name: str, options: argparse.Namespace) -> Iterator[tuple[str, object]]:
    if name == "scaling":
        for title in (title for title in SCALING if options.rows in title):
            with running(tools, partial(mainstem, MAINSTEM_LIMITS_CORES="16"), 1) as broker:
                yield title, profiles.threads(broker, SCALING[title], 2 * SECONDS * options.scale)
        return
    part = PARTS[name]
    rows = [row for row in part.rows if options.rows in row.title]
    if not rows:
        return
    if not options.profile:
        yield from compare(tools, part, rows, options.scale, options.runs)
        return
    with running(tools, mainstem, part.nodes) as broker:
        for row in rows:
            print(f"\n{row.title}\n{profiles.functions(broker, row.load, SECONDS * options.scale)}")


def main() -> None:
    parser, names = argparse.ArgumentParser(description=__doc__), [*PARTS, "scaling"]
    for field in fields(Tools):
        parser.add_argument(field.name, type=Path)
    parser.add_argument("--results", type=Path, required=True, help="JSON file that collects every run")
    parser.add_argument("--parts", nargs="*", choices=names, default=names)
    parser.add_argument("--rows", default="", help="only rows whose title contains this text")
    parser.add_argument("--scale", type=float, default=1, help="multiplies durations, counts and runs")
    parser.add_argument("--runs", type=int, choices=range(1, 10), default=RUNS, help="steady runs of a sustained row")
    parser.add_argument("--profile", action="store_true", help="print a profile of each row instead")
    parser.add_argument("--write", action="store_true", help="update the page from the collected results")
    options = parser.parse_args()
    tools = Tools(*(getattr(options, field.name).resolve() for field in fields(Tools)))
    results = json.loads(options.results.read_text()) if options.results.exists() else {}
    failed = []
    for name in options.parts:
        try:
            for title, result in measure(tools, name, options):
                results[title] = result
                options.results.write_text(json.dumps(results, indent=1))
        except (RuntimeError, OSError, subprocess.SubprocessError) as error:
            print(f"{name} failed: {error}")
            failed.append(name)
    if failed:
        raise SystemExit(f"failed: {' '.join(failed)}")
    if options.write:
        page.update(results)


if __name__ == "__main__":
    main()
