"""What `run` says, with a `make` that reports what it is told to."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from checks import JUNIT, OPTIMIZED_MARKER

CHECKS = Path(__file__).resolve().with_name("checks.py")
PASSED = '<testcase classname="p" name="good"/>'
FLAKY = '<testcase classname="p" name="unsteady"><flakyFailure/></testcase>'
FAILED = '<testcase classname="p" name="bad"><failure/><system-err>Error: 7 is lost</system-err></testcase>'


def run(
    cases: str, test: str = "cp junit.xml $junit", heavy: str = "", chart: str = "", lint: str = ""
) -> tuple[int, list[str], bool]:
    """Takes each target's shell commands. Returns the exit status, the lines, and whether the commit has passed."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "junit.xml").write_text(f"<testsuites>{cases}</testsuites>")
        # The report of an earlier run.
        (folder / JUNIT).parent.mkdir(parents=True)
        (folder / JUNIT).write_text(f"<testsuites>{PASSED}</testsuites>")
        (folder / OPTIMIZED_MARKER).touch()
        os.mkfifo(folder / "linted")
        make = folder / "make"
        make.write_text(
            f"""#!/bin/sh
            junit={JUNIT}
            case $2 in
                build) touch {OPTIMIZED_MARKER} ;;
                test) {test} ;;
                test-heavy) {heavy} ;;
                test-chart) {chart} ;;
                lint) {lint} ;;
            esac"""
        )
        git = folder / "git"
        git.write_text('#!/bin/sh\n[ "$1" = status ] || echo 0123\n')
        for program in (make, git):
            program.chmod(0o755)
        environment = {**os.environ, "PATH": f"{folder}:{os.environ['PATH']}", "XDG_CACHE_HOME": name}
        done = subprocess.run(
            [sys.executable, CHECKS], cwd=folder, env=environment, capture_output=True, text=True, check=False
        )
        return done.returncode, done.stdout.splitlines(), (folder / "mainstem/ci-passed").exists()


class ChecksTest(unittest.TestCase):
    def test_all_pass(self) -> None:
        status, lines, has_passed = run(PASSED * 5)
        self.assertEqual((status, lines[-1], has_passed), (0, "5 passed, 0 failed", True))

    def test_a_flaky_test_is_not_counted_as_passed(self) -> None:
        status, lines, has_passed = run(PASSED + FLAKY)
        self.assertEqual(
            (status, lines[-2:], has_passed), (0, ["flaky: p unsteady", "1 passed, 0 failed, 1 flaky"], True)
        )

    def test_many_flaky_tests_have_failed(self) -> None:
        status, lines, _ = run(PASSED + FLAKY * 11)
        self.assertEqual((status, lines[-1]), (1, "1 passed, 11 failed"))

    def test_a_failure_counts_once_and_the_end_says_why(self) -> None:
        status, lines, has_passed = run(PASSED + FAILED, test="cp junit.xml $junit; exit 2")
        self.assertEqual((status, lines[-2:], has_passed), (1, ["failed: p bad", "1 passed, 1 failed"], False))
        at = lines.index("p bad printed:")
        self.assertEqual(lines[at + 1 : at + 4], ["    Error: 7 is lost", "", "slowest tests:"])

    def test_tests_that_do_not_compile_have_failed(self) -> None:
        status, lines, _ = run("", test="exit 2")
        self.assertEqual((status, lines[-2:]), (1, ["failed: make test", "0 passed, 1 failed"]))

    def test_the_chart_tests_count(self) -> None:
        status, lines, _ = run(PASSED, chart="echo 'test a ... ok (3 s)'; echo 'test b ... FAILED'; exit 2")
        self.assertEqual((status, lines[-2:]), (1, ["failed: tests/chart b", "2 passed, 1 failed"]))

    def test_lints_count(self) -> None:
        status, lines, _ = run(PASSED, lint="exit 2")
        self.assertEqual((status, lines[-2:]), (1, ["failed: make lint", "1 passed, 1 failed"]))

    def test_light_tests_use_the_quick_build_and_heavy_tests_the_optimized_one(self) -> None:
        status, lines, _ = run(
            PASSED,
            test=f"[ ! -e {OPTIMIZED_MARKER} ] && cp junit.xml $junit",
            heavy=f"[ -e {OPTIMIZED_MARKER} ] && cp junit.xml $junit",
        )
        self.assertEqual((status, lines[-1]), (0, "2 passed, 0 failed"))

    def test_lints_run_during_the_heavy_tests(self) -> None:
        status, lines, _ = run(PASSED, heavy="timeout 60 cat linted", lint="timeout 60 sh -c ': >linted'")
        self.assertEqual((status, lines[-1]), (0, "1 passed, 0 failed"))

    def test_nothing_is_no_success(self) -> None:
        status, lines, _ = run("")
        self.assertEqual((status, lines[-1]), (1, "0 passed, 0 failed"))


if __name__ == "__main__":
    unittest.main()
