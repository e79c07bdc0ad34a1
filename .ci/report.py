"""Results of tests, from the lines that cargo and its test programs print."""

import re
from collections import Counter, deque
from dataclasses import dataclass, field

# `     Running tests/golden.rs (/folder/release/deps/golden-0123456789abcdef)`, `   Doc-tests wire_nats`, `     Running tests/chart`
PROGRAM = re.compile(r"^\s+(?:Running .*\(.*?([^/]+)-[0-9a-f]{16}\)|Doc-tests (\S+)|Running (\S+))$")
FAILED = re.compile(r"^test (\S+)(?: - should panic)? \.\.\. FAILED$")
OUTPUT_OF = re.compile(r"^---- (\S+) stdout ----$")
SUMMARY = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed; .*finished in ([\d.]+)s$")
# Follows each program that failed, also one that crashed.
AGAIN = re.compile(r"to rerun pass `(.+)`$")

# What these find is real, also if it does not come again at once.
ALWAYS_REAL = re.compile(r"crash|torture|simulat|chaos|model")
PROPERTY = "minimal failing input"
# Lines that are kept of what a test that failed has printed: the last ones before its backtrace.
WORDS = 60
BACKTRACE = re.compile(r"^(stack backtrace:|failures:)$", re.IGNORECASE)


@dataclass
class Failure:
    program: str
    # Empty: the program ended without saying how its tests went.
    test: str = ""
    # What tells cargo which program it is.
    target: str = ""
    # The line that began its program: other packages have programs of the same name.
    running: str = field(default="", compare=False)
    is_property: bool = False
    words: deque[str] = field(default_factory=lambda: deque(maxlen=WORDS), compare=False)

    @property
    def name(self) -> str:
        return f"{self.program} {self.test}".strip()

    @property
    def may_be_flaky(self) -> bool:
        is_real = self.is_property or ALWAYS_REAL.search(self.name)
        return bool(self.test and self.target and not is_real)


@dataclass
class Report:
    # Tests that passed, by the line that began their program.
    passed_in: Counter[str] = field(default_factory=Counter)
    failures: list[Failure] = field(default_factory=list)
    # Seconds that each program took.
    times: list[tuple[float, str]] = field(default_factory=list)
    # The program whose lines come, and those of its tests that have failed.
    _program: str = ""
    _running: str = ""
    _failed: dict[str, Failure] = field(default_factory=dict)
    _has_ended: bool = True
    _output_of: str = ""
    _is_quoted: bool = False

    @property
    def passed(self) -> int:
        return sum(self.passed_in.values())

    def read(self, line: str) -> None:
        """Takes the next line, without its end."""
        if found := PROGRAM.match(line):
            self.end()
            self._program = found[1] or found[3] or f"{found[2]} (documentation)"
            self._running, self._failed, self._has_ended = line, {}, False
        elif found := FAILED.match(line):
            self._fail(found[1])
        elif found := OUTPUT_OF.match(line):
            self._output_of, self._is_quoted = found[1], True
        elif PROPERTY in line and self._output_of in self._failed:
            self._failed[self._output_of].is_property = True
        elif found := SUMMARY.match(line):
            self._has_ended = True
            self.passed_in[self._running] += int(found[1])
            self.times.append((float(found[3]), self._program))
            if int(found[2]) > len(self._failed):
                # A line was not whole, as when something else was printed in it.
                self._fail("")
        elif found := AGAIN.search(line):
            self.end()
            for failure in self._failed.values():
                failure.target = found[1]
        elif BACKTRACE.match(line):
            self._is_quoted = False
        elif line and self._is_quoted and self._output_of in self._failed:
            self._failed[self._output_of].words.append(line)

    def add(self, other: "Report") -> None:
        """Takes the results of what ran beside."""
        self.passed_in += other.passed_in
        self.failures += other.failures
        self.times += other.times

    def end(self) -> None:
        """No more lines of this program come. One that has not summed up has failed."""
        if not self._has_ended:
            self._has_ended = True
            self._fail("")

    def _fail(self, test: str) -> None:
        failure = Failure(self._program, test, running=self._running)
        self._failed[test] = failure
        self.failures.append(failure)
