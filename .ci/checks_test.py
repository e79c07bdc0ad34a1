"""What `run` says, with a `make` that prints what it is told to."""

import os
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Sequence
from pathlib import Path

CHECKS = Path(__file__).with_name("checks.py")
PROGRAM = "     Running tests/{0}.rs (/a/release/deps/{0}-0123456789abcdef)"
SUMMARY = "test result: ok. {} passed; {} failed; 0 ignored; 0 measured; 0 filtered out; finished in 2.00s"
AGAIN = "error: test failed, to rerun pass `-p tests --test {}`"


def failing(program: str, test: str) -> list[str]:
    return [PROGRAM.format(program), f"test {test} ... FAILED", SUMMARY.format(4, 1), AGAIN.format(program)]


def run(
    tests: list[str], again: list[str], lint_status: int = 0, chart: Sequence[str] = ()
) -> tuple[int, list[str], bool]:
    """The exit status, the last lines, and whether the commit counts as one that has passed."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "tests").write_text("\n".join(tests) + "\n")
        (folder / "chart").write_text("\n".join(chart) + "\n")
        (folder / "again").write_text("\n".join(again) + "\n")
        make = folder / "make"
        make.write_text(
            f"""#!/bin/sh
            case "$*" in
                *lint*) exit {lint_status} ;;
                *--exact*) cat {folder}/again ;;
                *test-chart*) cat {folder}/chart ;;
                *" test "*) cat {folder}/tests; ! grep -q FAILED {folder}/tests ;;
            esac"""
        )
        git = folder / "git"
        git.write_text('#!/bin/sh\n[ "$1" = status ] || echo 0123\n')
        for program in (make, git):
            program.chmod(0o755)
        environment = {**os.environ, "PATH": f"{folder}:{os.environ['PATH']}", "XDG_CACHE_HOME": name}
        done = subprocess.run([sys.executable, CHECKS], env=environment, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout.splitlines(), (folder / "mainstem/ci-passed").exists()


class ChecksTest(unittest.TestCase):
    def test_all_pass(self) -> None:
        status, lines, has_passed = run([PROGRAM.format("tls"), SUMMARY.format(5, 0)], [])
        self.assertEqual((status, lines[-1], has_passed), (0, "5 passed, 0 failed", True))

    def test_what_passes_alone_is_flaky(self) -> None:
        status, lines, has_passed = run(failing("tls", "a::b"), [PROGRAM.format("tls"), SUMMARY.format(1, 0)])
        self.assertEqual((status, lines[-2:], has_passed), (0, ["flaky: tls a::b", "4 passed, 0 failed, 1 flaky"], True))

    def test_what_fails_again_has_failed(self) -> None:
        status, lines, has_passed = run(failing("tls", "a::b"), failing("tls", "a::b"))
        self.assertEqual((status, lines[-1], has_passed), (1, "4 passed, 1 failed", False))

    def test_a_namesake_does_not_pass_for_it(self) -> None:
        namesake = PROGRAM.format("tls").replace("0123", "3210")
        again = [PROGRAM.format("tls"), SUMMARY.format(0, 0), namesake, SUMMARY.format(1, 0)]
        status, lines, _ = run(failing("tls", "a::b"), again)
        self.assertEqual((status, lines[-2:]), (1, ["failed: tls a::b", "4 passed, 1 failed"]))

    def test_torture_gets_no_second_chance(self) -> None:
        status, lines, _ = run(failing("torture", "a"), [PROGRAM.format("torture"), SUMMARY.format(1, 0)])
        self.assertEqual((status, lines[-2:]), (1, ["failed: torture a", "4 passed, 1 failed"]))

    def test_the_end_says_why(self) -> None:
        program, failed, *rest = failing("torture", "a")
        output = ["---- a stdout ----", "Error: 7 is lost", "", "Stack backtrace:", "   0: main"]
        _, lines, _ = run([program, failed, *output, *rest], [])
        at = lines.index("torture a printed:")
        self.assertEqual(lines[at + 1 : at + 4], ["    Error: 7 is lost", "", "slowest test programs:"])

    def test_the_chart_tests_count(self) -> None:
        status, lines, _ = run([PROGRAM.format("tls"), SUMMARY.format(5, 0)], [], chart=failing("layers", "a"))
        self.assertEqual((status, lines[-2:]), (1, ["failed: layers a", "9 passed, 1 failed"]))

    def test_lints_count(self) -> None:
        status, lines, _ = run([PROGRAM.format("tls"), SUMMARY.format(5, 0)], [], lint_status=2)
        self.assertEqual((status, lines[-2:]), (1, ["failed: make lint", "5 passed, 1 failed"]))

    def test_nothing_is_no_success(self) -> None:
        status, lines, _ = run([], [])
        self.assertEqual((status, lines[-1]), (1, "0 passed, 0 failed"))


if __name__ == "__main__":
    unittest.main()
