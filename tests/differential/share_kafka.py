"""Runs the share group checks of tests/clients on Apache Kafka, to show that they expect its behavior."""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import runner
from diff_kafka import LIBRARIES, start_peer

CLIENTS = runner.ROOT / "tests/clients"
PROGRAMS = [
    [sys.executable, "-B", CLIENTS / "python/kafka_share.py"],
    [runner.CACHE / "clients/go/client", "share"],
    ["java", "-cp", f"{LIBRARIES}/*", CLIENTS / "java/Share.java"],
]
SETTINGS = [
    "share.coordinator.state.topic.num.partitions=1",
    "share.coordinator.state.topic.replication.factor=1",
    "share.coordinator.state.topic.min.isr=1",
    # Mainstem's lower bounds.
    "group.share.min.record.lock.duration.ms=1000",
    "group.share.min.heartbeat.interval.ms=100",
    "group.share.min.session.timeout.ms=1000",
]

with TemporaryDirectory() as directory, start_peer(Path(directory), *SETTINGS) as port:
    codes = [subprocess.run([*program, f"{runner.HOST}:{port}"], timeout=600).returncode for program in PROGRAMS]
sys.exit(any(codes))
