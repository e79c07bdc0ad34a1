"""Runs the `sh` blocks of a page in order, and validates the manual's configuration examples.

<!-- test: skip -->          the next block is not run
<!-- test: background -->    the next block keeps running; a broker or cluster is awaited until it is healthy
<!-- test: expect TEXT -->   waits for TEXT in what any block has printed since the last block started
<!-- test: stop -->          stops all background blocks
"""

import re
import textwrap
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import yaml
from shell import ROOT, TIMEOUT, Job

STEP = re.compile(r"^ *(?:```(\w*)\n(.*?)^ *```|<!-- test: (\w+) (.*?) ?-->)", re.MULTILINE | re.DOTALL)


def run(page: str, then: Callable[[], None] = lambda: None) -> None:
    """Calls `then` after the last block, while the background blocks still run."""
    jobs: list[Job] = []
    background: list[Job] = []
    mode = None
    for location, kind, text in _steps(ROOT / page):
        print(f"{location}: {kind}")
        if kind in ("test:skip", "test:background"):
            mode = kind
        elif kind == "sh":
            if mode != "test:skip":
                for job in jobs:
                    job.output = ""
                jobs.append(job := Job(text))
                if mode:
                    background.append(job)
                    _await_broker(job, text)
                else:
                    assert job.wait() == 0, f"{location}: a command failed"
            mode = None
        elif kind == "test:expect":
            jobs[-1].until(f"{text!r} ({location})", lambda text=text: any(text in job.output for job in jobs))
        elif kind == "test:stop":
            _stop(background)
        else:
            assert not kind.startswith("test:"), f"{location}: unknown directive"
    then()
    _stop(background)
    assert jobs, f"{page} has no commands"


def check_configurations() -> None:
    checked, failures = 0, []
    for page in [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]:
        for location, kind, text in _steps(page):
            if kind != "yaml":
                continue
            print(location)
            list(yaml.safe_load_all(text))
            name = re.match(r"# (\S+\.ya?ml)\b", text)
            if not name:
                failures.append(f"{location}: the first line must name the file, as in `# mainstem.yaml`")
            elif name[1] == "mainstem.yaml":
                checked += 1
                Path(name[1]).write_text(text)
                job = Job("bin/mainstem serve --config mainstem.yaml --check-config")
                if job.wait():
                    failures.append(f"{location}: {job.output.strip()}")
    assert not failures, "\n".join(failures)
    assert checked, "no configuration examples found"


def blocks(page: str, language: str) -> list[str]:
    return [text for _, kind, text in _steps(ROOT / page) if kind == language]


def _steps(page: Path) -> Iterator[tuple[str, str, str]]:
    """Yields the location, kind and text of each code block and directive."""
    source = page.read_text()
    for match in STEP.finditer(source):
        language, code, directive, argument = match.groups()
        line = source.count("\n", 0, match.start()) + 1
        kind, text = (f"test:{directive}", argument) if directive else (language, textwrap.dedent(code))
        yield f"{page.relative_to(ROOT)}:{line}", kind, text


def _stop(jobs: list[Job]) -> None:
    while jobs:
        job = jobs.pop()
        assert not job.process.poll(), f"background block failed: {job.process.args[-1]}"
        job.stop()


def _await_broker(job: Job, script: str) -> None:
    if "make cluster" in script:
        job.until("the cluster", lambda: "The cluster is ready." in job.output)
    elif "make run" in script or "mainstem serve" in script:
        job.until("the broker", _is_healthy)


def _is_healthy() -> bool:
    try:
        with urllib.request.urlopen("http://127.0.0.1:8222/healthz", timeout=TIMEOUT):
            return True
    except OSError:
        return False
