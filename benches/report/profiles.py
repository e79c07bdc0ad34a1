"""Where a broker spends its time: by thread, waiting for locks, and by function. Needs `perf` and root."""

import re
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from brokers import Broker
from loads import Load, output

# Rust's and glibc's mutexes sleep on a futex whose value is 2. Idle threads sleep on other values.
MUTEX_WAIT = "val == 2 && (op == 128 || op == 137)"


@contextmanager
def recording(broker: Broker, *options: str) -> Iterator[Path]:
    file = broker.directory / "perf.data"
    with subprocess.Popen(["perf", "record", "-qNB", "-o", str(file), *options]) as perf:
        try:
            yield file
        finally:
            perf.send_signal(signal.SIGINT)


def thread_times(pid: int) -> Counter[tuple[str, str]]:
    """CPU nanoseconds by thread name and ID."""
    times: Counter[tuple[str, str]] = Counter()
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):
            times[(task / "comm").read_text().strip(), task.name] = int((task / "schedstat").read_text().split()[0])
    return times


def mutex_waits(broker: Broker, load: Load, seconds: float) -> dict[str, float]:
    """Seconds that each thread slept on a mutex, by thread ID."""
    events = ["-e", "syscalls:sys_enter_futex", "--filter", MUTEX_WAIT, "-e", "syscalls:sys_exit_futex"]
    with recording(broker, *events, "-p", str(broker.pids[0])) as file:
        load(broker, seconds)
    since: dict[str, float] = {}
    waits: dict[str, float] = {}
    trace = output("perf", "script", "-i", file, "-F", "tid,time,event")
    for thread, at, event in re.findall(r"(\d+) +([\d.]+): +syscalls:sys_(enter|exit)", trace):
        if event == "enter":
            since[thread] = float(at)
        elif thread in since:
            waits[thread] = waits.get(thread, 0) + float(at) - since.pop(thread)
    return waits


def threads(broker: Broker, load: Load, seconds: float) -> dict[str, object]:
    """Tracing costs CPU, so shares and waits come from separate runs."""
    waits = mutex_waits(broker, load, seconds)
    before = thread_times(broker.pids[0])
    rate = load(broker, seconds).rate
    used = thread_times(broker.pids[0]) - before
    shares = [(name, ns / used.total(), waits.get(thread, 0) / seconds) for (name, thread), ns in used.most_common()]
    return {"rate": rate, "cores": used.total() / 1e9 / seconds, "threads": shares}


def functions(broker: Broker, load: Load, seconds: float) -> str:
    """Profiles the whole machine, which also shows the load generator and idle time."""
    with recording(broker, "-a", "-F", "999") as file:
        load(broker, seconds)
    reports = (output("perf", "report", "-q", "-i", file, "--sort", keys) for keys in ("comm,dso", "comm,symbol"))
    return "\n\n".join("\n".join(line[:150].rstrip() for line in report.splitlines()[:24]) for report in reports)
