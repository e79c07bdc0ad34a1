"""Runs lints and all tests, and what failed once more; see `run`."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from io import StringIO
from pathlib import Path
from typing import TextIO

from report import Failure, Report

# A test that hangs must not keep the others' results to itself.
DEADLINE = time.monotonic() + 80 * 60
# More failures than that are no chance.
MAX_AGAIN = 10
SLOWEST = 10
WIDTH = 400
# For who must not wait until cargo is free, only to hear that there is nothing to build.
BUILT = ("--assume-old=build", "--assume-old=clients")


def make(report: Report, target: str, *variables: str, out: TextIO = sys.stdout, niceness: int = 0) -> None:
    """Shows what `make` prints, and has the report read it. A target that fails without a test is a failure itself."""
    begun = time.monotonic()
    limit = ["timeout", "--kill-after=60", f"{max(1, DEADLINE - begun):.0f}", "nice", f"-n{niceness}"]
    command = [*limit, "make", "--no-print-directory", target, *variables]
    environment = {**os.environ, "CARGO_TERM_COLOR": "never"}
    known = len(report.failures)
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace"
    ) as process:
        assert process.stdout
        for line in process.stdout:
            print(line, end="", file=out, flush=True)
            report.read(line.rstrip("\n"))
    report.end()
    if process.returncode != 0 and len(report.failures) == known:
        report.failures.append(Failure(f"make {target}"))
    print(f"make {target} took {time.monotonic() - begun:.0f} s", file=out, flush=True)


@contextmanager
def meanwhile(report: Report, *targets: str) -> Iterator[None]:
    """Tests wait much. These targets get the time that they leave, and are shown behind them."""
    beside, out = Report(), StringIO()

    def make_all() -> None:
        for target in targets:
            make(beside, target, *BUILT, out=out, niceness=19)

    with ThreadPoolExecutor() as pool:
        made = pool.submit(make_all)
        yield
        made.result()
    print(out.getvalue(), end="", flush=True)
    report.add(beside)


def picked(*programs: str) -> str:
    """`TESTS` for some programs. They are picked by name: by package they would be built anew, with other features."""
    return " ".join(["TESTS=$(WORKSPACE)", *programs])


def passes_alone(failure: Failure) -> bool:
    report = Report()
    program = re.sub(r"^-p \S+ ", "", failure.target)
    make(report, "tests", *BUILT, picked(program, "--", "--exact", failure.test))
    return report.passed_in[failure.running] == 1 and not report.failures


def note_passed() -> None:
    """Notes the commit, unless something else was tested."""

    def git(*arguments: str) -> str:
        return subprocess.run(["git", *arguments], check=True, capture_output=True, text=True).stdout

    if git("status", "--porcelain"):
        print("there are changes that are not committed: no commit has passed")
        return
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "mainstem"
    cache.mkdir(parents=True, exist_ok=True)
    (cache / "ci-passed").write_text(git("rev-parse", "HEAD"))


def main() -> int:
    report = Report()
    begun = time.monotonic()
    make(report, "build", "clients")
    with meanwhile(report, "test-programs", "lint"):
        make(report, "test-chart", "CASES=--quick", "test-monitoring", *BUILT)
    make(report, "test", *BUILT)

    suspects = [failure for failure in report.failures if failure.may_be_flaky]
    flaky = [failure for failure in suspects if passes_alone(failure)] if len(suspects) <= MAX_AGAIN else []
    failures = [failure for failure in report.failures if failure not in flaky]

    # Whoever has only the end of the output learns why.
    for failure in [*flaky, *failures]:
        print(f"\n{failure.name} printed:", *(line[:WIDTH] for line in failure.words), sep="\n    ")
    print("\nslowest test programs:")
    for seconds, program in sorted(report.times, reverse=True)[:SLOWEST]:
        print(f"{seconds:6.0f} s  {program}")
    print(f"{time.monotonic() - begun:6.0f} s  in all")
    for failure in flaky:
        print(f"flaky: {failure.name}")
    for failure in failures:
        print(f"failed: {failure.name}")
    passed = report.passed
    is_green = passed > 0 and not failures
    if is_green:
        note_passed()
    print(f"{passed} passed, {len(failures)} failed" + (f", {len(flaky)} flaky" if flaky else ""))
    return 0 if is_green else 1


if __name__ == "__main__":
    sys.exit(main())
