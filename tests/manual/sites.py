"""Follows the rehearsals of docs/operate/site-loss.md and site-loss-kafka.md.

KAFKA_LIBRARIES is the directory where `make test-site-loss-kafka` installs Kafka's jars.
"""

import os
import sys
from pathlib import Path

import jvm
import pages
import shell

PAGE = "docs/operate/site-loss.md"
KAFKA_SCRIPTS = {
    "connect-mirror-maker.sh": "org.apache.kafka.connect.mirror.MirrorMaker",
    "kafka-console-consumer.sh": "org.apache.kafka.tools.consumer.ConsoleConsumer",
}


def mirrors_and_backups() -> None:
    _prepare_shell()
    pages.run(PAGE)


def mirror_maker() -> None:
    _prepare_shell()
    for name, main_class in KAFKA_SCRIPTS.items():
        command = jvm.command(main_class, "KAFKA_LIBRARIES")
        script = Path("bin", name)
        script.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        script.chmod(0o755)
    shell.TIMEOUT = 400
    set_up = pages.STEP.search((shell.ROOT / PAGE).read_text())[2]
    assert shell.Job(set_up).wait() == 0
    pages.run("docs/operate/site-loss-kafka.md")


def _prepare_shell() -> None:
    _reap_orphans()
    # The reader sources sites.sh once, but each block runs in a new shell here.
    os.environ["BASH_ENV"] = str(Path("sites.sh").resolve())
    os.environ["PATH"] = f"{Path.cwd()}/bin:{os.environ['PATH']}"


def _reap_orphans() -> None:
    """Continues in a child process. This one is PID 1, and must reap the killed nodes that the page waits for."""
    case = os.fork()
    while case:
        pid, status = os.wait()
        if pid == case:
            sys.exit(os.waitstatus_to_exitcode(status))
