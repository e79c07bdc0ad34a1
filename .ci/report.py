"""Results of tests, from nextest's JUnit report and from the lines that the chart test prints."""

import re
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from xml.etree import ElementTree

CHART_CASE = re.compile(r"^test (\S+) \.\.\. (?:ok \((\d+) s\)|FAILED)$")
# proptest prints this. Its retry has other inputs, so passing it proves nothing.
PROPERTY = "minimal failing input"
BACKTRACE = re.compile(r"^stack backtrace:\n(?:[ \t].*\n?)*", re.IGNORECASE | re.MULTILINE)


class Outcome(Enum):
    PASSED = "passed"
    FLAKY = "flaky"
    FAILED = "failed"


@dataclass
class Result:
    name: str
    outcome: Outcome
    seconds: float = 0
    # What the first failed attempt printed, without backtraces.
    output: str = ""


def read_junit(path: Path) -> list[Result]:
    """Returns no results if nextest did not write the report, or did not finish it."""
    try:
        return [_read_case(case) for case in ElementTree.parse(path).iter("testcase")]
    except (FileNotFoundError, ElementTree.ParseError):
        return []


def _read_case(case: ElementTree.Element) -> Result:
    result = Result(f"{case.get('classname')} {case.get('name')}", Outcome.PASSED, float(case.get("time", 0)))
    if failures := case.findall("failure") + case.findall("error"):
        result.outcome = Outcome.FAILED
        result.output = _output(case) + failures[0].get("type", "")
    elif attempts := case.findall("flakyFailure") + case.findall("flakyError"):
        result.output = _output(attempts[0]) + attempts[0].get("type", "")
        result.outcome = Outcome.FAILED if PROPERTY in result.output else Outcome.FLAKY
    return result


def _output(attempt: ElementTree.Element) -> str:
    return BACKTRACE.sub("", f"{attempt.findtext('system-out', '')}\n{attempt.findtext('system-err', '')}\n")


def read_chart(lines: list[str]) -> list[Result]:
    """A case prints its output in one piece, before the line with its outcome."""
    results = []
    start = 0
    for index, line in enumerate(lines):
        if found := CHART_CASE.match(line):
            name = f"tests/chart {found[1]}"
            if found[2]:
                results.append(Result(name, Outcome.PASSED, float(found[2])))
            else:
                results.append(Result(name, Outcome.FAILED, output="\n".join(lines[start:index])))
            start = index + 1
    return results
