"""Follows docs/develop/kafka/connect.md with Debezium and PostgreSQL, then changes rows while nodes are killed."""

import os
import subprocess
from pathlib import Path

import jvm
import outages
import pages
import shell
from shell import Job


def copy_table() -> None:
    shell.TIMEOUT = 300
    _start_postgres()
    assert Job('mkdir plugins; for archive in "$DEBEZIUM"/*.tar.gz; do tar -xf "$archive" -C plugins; done').wait() == 0
    # Maven Central has Kafka's libraries, but not its scripts.
    worker = jvm.command("org.apache.kafka.connect.cli.ConnectDistributed", "KAFKA_LIBRARIES")
    script = Path("tools/connect-distributed.sh")
    script.write_text(f'#!/bin/sh\nexec {worker} "$@"\n')
    script.chmod(0o755)
    cluster = Job("make cluster")
    cluster.until("the cluster", lambda: "The cluster is ready." in cluster.output)
    pages.run("docs/develop/kafka/connect.md", then=_change_rows)


def _start_postgres() -> None:
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    os.environ |= {"PGHOST": "127.0.0.1", "PGUSER": "postgres", "PATH": f"{programs}:{os.environ['PATH']}"}
    # PostgreSQL does not run as root. With mmap, it leaves no shared memory behind when it is killed.
    job = Job("""exec unshare --map-user=nobody --ipc sh -ec '
        initdb --no-sync --auth=trust --username=postgres database
        exec postgres -D database -k "" -c wal_level=logical -c fsync=off -c dynamic_shared_memory_type=mmap'""")
    job.until("PostgreSQL", lambda: "ready to accept connections" in job.output)
    assert Job("createdb shop; createdb reports").wait() == 0


def _change_rows() -> None:
    for node in outages.each_node():
        changes = f"""
            INSERT INTO orders SELECT id, 'lamp' FROM generate_series({node}00, {node}99) id;
            UPDATE orders SET item = 'desk {node}' WHERE id % 3 = 0;
            DELETE FROM orders WHERE id % 10 = {node}
        """
        subprocess.run(["psql", "shop", "-c", changes], check=True)
        rows = "-c 'SELECT id, item FROM orders ORDER BY id'"
        copied = Job(f"psql shop {rows} > rows; until psql reports {rows} | cmp -s rows; do sleep 0.5; done")
        assert copied.wait() == 0
