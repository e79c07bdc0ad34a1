"""Runs the lints and all tests, and prints the totals; see `run`."""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from report import Outcome, Result, read_chart, read_junit

# A step that hangs must not withhold the results of the others.
DEADLINE = time.monotonic() + 87 * 60
JUNIT = Path("bin/test-results/ci/junit.xml")
# More flaky tests than this are no coincidence.
MAX_FLAKY = 10
SLOWEST = 10
# How much of a failed test's output is repeated.
LINES = 60
WIDTH = 400
# Steps that run in parallel must not wait for cargo's lock only to learn that there is nothing to build.
BUILT = tuple(f"--assume-old={target}" for target in ("quick", "build", "clients", "clients-python"))
# While this file exists, `make quick` may keep an optimized binary.
OPTIMIZED_MARKER = Path("bin/.optimized")


def show(line: str) -> None:
    print(line, flush=True)


def make(
    target: str,
    *arguments: str,
    on_line: Callable[[str], None] = show,
    read: Callable[[list[str]], list[Result]] = lambda _: [],
    niceness: int = 0,
) -> list[Result]:
    """Returns what `read` finds, given the output. A target that fails without a failed test is a failure itself."""
    begun = time.monotonic()
    limit = ["timeout", "--kill-after=60", f"{max(1, DEADLINE - begun):.0f}", "nice", f"-n{niceness}"]
    command = [*limit, "make", "--no-print-directory", target, *arguments]
    environment = {**os.environ, "CARGO_TERM_COLOR": "never"}
    lines = []
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace"
    ) as process:
        assert process.stdout
        for line in process.stdout:
            lines.append(line.rstrip("\n"))
            on_line(lines[-1])
    on_line(f"make {target} took {time.monotonic() - begun:.0f} s")
    results = read(lines)
    if process.returncode != 0 and not having(Outcome.FAILED, results):
        results.append(Result(f"make {target}", Outcome.FAILED, output="\n".join(lines)))
    return results


def beside(foreground: Callable[[], list[Result]], *arguments: str, niceness: int) -> list[Result]:
    """Runs `make` with the arguments during `foreground`, and shows its output afterwards."""
    lines: list[str] = []
    with ThreadPoolExecutor() as pool:
        background = pool.submit(make, *arguments, on_line=lines.append, niceness=niceness)
        results = foreground() + background.result()
    show("\n".join(lines))
    return results


def run_tests(target: str) -> list[Result]:
    """Runs a nextest target, and keeps its report under the target's name."""
    report = JUNIT.with_stem(target)
    for outdated in (JUNIT, report):
        outdated.unlink(missing_ok=True)
    results = make(target, "NEXTEST_PROFILE=ci", *BUILT, read=lambda _: read_junit(JUNIT))
    if JUNIT.exists():
        JUNIT.rename(report)
    return results


def run_all() -> list[Result]:
    """Pairs each step that leaves CPU time with one that needs it. Cargo locks each profile separately."""

    def test_quick_build() -> list[Result]:
        OPTIMIZED_MARKER.unlink(missing_ok=True)
        return beside(lambda: make("quick"), "clients-python", "nextest", "kubernetes", niceness=0) + run_tests("test")

    def test_chart() -> list[Result]:
        return make("test-chart", "CASES=--quick", *BUILT, read=read_chart) + make("test-monitoring", *BUILT)

    def test_optimized_build() -> list[Result]:
        return beside(test_chart, "clients", "--assume-old=clients-python", niceness=10) + run_tests("test-heavy")

    return [
        *make("configure"),
        *beside(test_quick_build, "compile-release", niceness=19),
        *make("build"),
        *beside(test_optimized_build, "lint", niceness=19),
    ]


def having(outcome: Outcome, results: list[Result]) -> list[Result]:
    return [result for result in results if result.outcome is outcome]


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
    begun = time.monotonic()
    results = run_all()
    passed = having(Outcome.PASSED, results)
    flaky = having(Outcome.FLAKY, results)
    failed = having(Outcome.FAILED, results)
    if len(flaky) > MAX_FLAKY:
        failed += flaky
        flaky = []

    # The end of the output is enough to learn why.
    for result in [*flaky, *failed]:
        lines = [line[:WIDTH] for line in result.output.splitlines() if line]
        print(f"\n{result.name} printed:", *lines[-LINES:], sep="\n    ")
    print("\nslowest tests:")
    for result in sorted(results, key=lambda result: result.seconds, reverse=True)[:SLOWEST]:
        print(f"{result.seconds:6.0f} s  {result.name}")
    print(f"{time.monotonic() - begun:6.0f} s  in all")
    for result in flaky:
        print(f"flaky: {result.name}")
    for result in failed:
        print(f"failed: {result.name}")
    is_green = bool(passed) and not failed
    if is_green:
        note_passed()
    print(f"{len(passed)} passed, {len(failed)} failed" + (f", {len(flaky)} flaky" if flaky else ""))
    return 0 if is_green else 1


if __name__ == "__main__":
    sys.exit(main())
