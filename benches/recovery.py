"""recovery.py BINARY: measures catch-up over slow links, and the disk use of a replaced node."""

import asyncio
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import nats
from nats.js import JetStreamContext

HOST = "127.0.0.1"
MIB = 1 << 20
RATES_MBIT = (5, 20, 100)
BACKLOG_SECONDS = 20
REPLACED_BYTES = 600 * MIB
MAX_LAG_BYTES = 16 * MIB
MESSAGE_BYTES = 16 << 10
BATCH = 32
POLL_SECONDS = 0.05
SETTLE_SECONDS = 15
ROW_TIMEOUT_SECONDS = 180
# The link may save up this much idle time, which makes up for late timers.
BURST_SECONDS = 0.02
CHUNK_BYTES = 16 << 10


class Link:
    """A proxy for one node's cluster port. All connections to the node share its rate; responses are not limited."""

    def __init__(self, target: int) -> None:
        self.target = target
        self.bytes_per_second = float("inf")
        self.sent = 0
        self.free_at = 0.0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.CancelledError):
            node_reader, node_writer = await asyncio.open_connection(HOST, self.target)
            await asyncio.gather(
                self.copy(reader, node_writer, limited=True), self.copy(node_reader, writer, limited=False)
            )
        writer.close()

    async def copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, limited: bool) -> None:
        with suppress(OSError):
            while chunk := await reader.read(CHUNK_BYTES):
                if limited:
                    now = time.monotonic()
                    self.free_at = max(self.free_at, now - BURST_SECONDS) + len(chunk) / self.bytes_per_second
                    await asyncio.sleep(self.free_at - now)
                    self.sent += len(chunk)
                writer.write(chunk)
                await writer.drain()
        writer.close()


def reserve_port(stack: AsyncExitStack) -> int:
    """Keeps a port bound without listening, so that no connection takes it while its node is down."""
    reserved = stack.enter_context(socket.socket())
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind((HOST, 0))
    return int(reserved.getsockname()[1])


class Node:
    def __init__(self, binary: Path, directory: Path, address: str, peers: list[str], stack: AsyncExitStack) -> None:
        self.directory = directory
        self.log = directory.with_suffix(".log")
        self.nats_port = reserve_port(stack)
        self.admin_port = reserve_port(stack)
        self.link = Link(reserve_port(stack))
        settings = {
            "server_name": directory.name,
            "data_dir": directory,
            "nats.host": HOST,
            "nats.port": self.nats_port,
            "admin.port": self.admin_port,
            "cluster.listen": f"{HOST}:{self.link.target}",
            "cluster.advertise": address,
            "cluster.peers": ",".join(peers),
            "cluster.max_lag": f"{MAX_LAG_BYTES}B",
            **{f"{name}.enabled": "false" for name in "mqtt amqp stomp kafka http rest registry console".split()},
        }
        self.command = [str(binary), "serve", *(f"--set={key}={value}" for key, value in settings.items())]

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    async def get(self, path: str) -> Any:
        """A monitoring endpoint's JSON, or an empty object while it is unavailable."""
        if self.process.poll() is not None:
            raise RuntimeError(f"{self.directory.name} exited with status {self.process.returncode}")
        try:
            reader, writer = await asyncio.open_connection(HOST, self.admin_port)
            writer.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            head, _, body = (await reader.read()).partition(b"\r\n\r\n")
            writer.close()
        except OSError:
            return {}
        return json.loads(body) if head.split()[1:2] == [b"200"] else {}

    async def applied(self) -> int:
        """The applied index of the stream's Raft group."""
        groups = [group for account in (await self.get("/raftz?acc=$G")).values() for group in account.values()]
        return int(groups[0]["applied"]) if groups else -1

    async def catch_up_with(self, leader: Node) -> None:
        while (index := await leader.applied()) < 0:
            await asyncio.sleep(POLL_SECONDS)
        while await self.applied() < index:
            await asyncio.sleep(POLL_SECONDS)

    def disk_bytes(self) -> int:
        total = 0
        for directory, _, names in os.walk(self.directory):
            # The ballast has the same size on all nodes, and would flatter the ratio.
            for name in set(names) - {"ballast"}:
                with suppress(FileNotFoundError):
                    total += Path(directory, name).stat().st_blocks * 512
        return total


@dataclass
class Cluster:
    js: JetStreamContext
    leader: Node
    other: Node
    follower: Node

    async def publish(self, subject: str, size: float) -> int:
        """Stores about `size` incompressible bytes, and returns the exact number."""
        batches = round(size / (BATCH * MESSAGE_BYTES))
        for _ in range(batches):
            await asyncio.gather(*(self.js.publish(subject, os.urandom(MESSAGE_BYTES)) for _ in range(BATCH)))
        return batches * BATCH * MESSAGE_BYTES


@asynccontextmanager
async def start_cluster(binary: Path, directory: Path) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as stack:
        listeners = [socket.create_server((HOST, 0)) for _ in range(3)]
        peers = [f"{HOST}:{listener.getsockname()[1]}" for listener in listeners]
        nodes = [Node(binary, directory / f"n{n}", address, peers, stack) for n, address in enumerate(peers, 1)]
        for node, listener in zip(nodes, listeners, strict=True):
            # Loopback would otherwise buffer megabytes, which a real link does not.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            proxy = await asyncio.start_server(node.link.serve, sock=listener, limit=CHUNK_BYTES)
            stack.callback(proxy.close)
            node.start()
            stack.callback(node.kill)
        for node in nodes:
            while not await node.get("/healthz"):
                await asyncio.sleep(POLL_SECONDS)
        client = await nats.connect(f"nats://{HOST}:{nodes[0].nats_port}", allow_reconnect=False)
        stack.push_async_callback(client.close)
        js = client.jetstream(timeout=30)
        await js.add_stream(name="S", subjects=["live", "deleted"], num_replicas=3)
        await js.publish("live")
        placement = (await js.stream_info("S")).cluster
        # The sort is stable, so the client's node is never the follower, which gets killed.
        leader, other, follower = sorted(
            nodes, key=lambda node: not placement or node.directory.name != placement.leader
        )
        await follower.catch_up_with(leader)
        yield Cluster(js, leader, other, follower)


async def catch_up(mbit: int, source: str, cluster: Cluster) -> str:
    follower, rate = cluster.follower, mbit * 1e6 / 8
    follower.kill()
    backlog = await cluster.publish("live", rate * BACKLOG_SECONDS)
    if source == "snapshot":
        # Only deleted messages count toward `cluster.max_lag`.
        await cluster.publish("deleted", 4 * MAX_LAG_BYTES)
        await cluster.js.purge_stream("S", subject="deleted")
        await asyncio.sleep(SETTLE_SECONDS)
    follower.link.bytes_per_second, follower.link.sent = rate, 0
    logged = follower.log.stat().st_size
    began = time.monotonic()
    follower.start()
    await follower.catch_up_with(cluster.leader)
    seconds = time.monotonic() - began
    if (b"snapshot" in follower.log.read_bytes()[logged:]) != (source == "snapshot"):
        raise RuntimeError(f"the follower did not catch up by {source}")
    share, sent = backlog / seconds / rate, follower.link.sent / backlog
    return f"{backlog / MIB:.0f} MiB | {seconds:.1f} s | {share:.0%} | {sent:.2f}"


async def replace(cluster: Cluster) -> str:
    node = cluster.follower
    await cluster.publish("live", REPLACED_BYTES)
    await node.catch_up_with(cluster.leader)
    node.kill()
    shutil.rmtree(node.directory)
    node.start()

    async def recover() -> None:
        await node.catch_up_with(cluster.leader)
        await asyncio.sleep(SETTLE_SECONDS)

    peak = final = 0
    recovery = asyncio.create_task(recover())
    while not recovery.done():
        final = await asyncio.to_thread(node.disk_bytes)
        peak = max(peak, final)
        await asyncio.sleep(POLL_SECONDS)
    await recovery
    peers = (cluster.leader.disk_bytes() + cluster.other.disk_bytes()) / 2
    return f"{peers / MIB:.0f} MiB | " + " | ".join(f"{n / MIB:.0f} MiB | {n / peers:.2f}" for n in (peak, final))


async def row(binary: Path, title: str, measure: Callable[[Cluster], Awaitable[str]]) -> bool:
    """Prints one measurement of a new cluster. If it fails, the ends of the nodes' logs go to standard error."""
    with tempfile.TemporaryDirectory(prefix="mainstem-recovery-") as directory:
        try:
            async with asyncio.timeout(ROW_TIMEOUT_SECONDS), start_cluster(binary, Path(directory)) as cluster:
                print(f"| {title} | {await measure(cluster)} |", flush=True)
        except (OSError, RuntimeError, nats.errors.Error) as error:
            print(f"| {title} | failed: {str(error) or 'timed out'} |", flush=True)
            for log in sorted(Path(directory).glob("*.log")):
                print(log.name, *log.read_text().splitlines()[-20:], sep="\n    ", file=sys.stderr)
            return False
    return True


def main(binary: Path) -> int:
    print("| Catch-up | backlog | time | share of link rate | bytes sent per byte |\n|---|---:|---:|---:|---:|")
    completed = [
        asyncio.run(row(binary, f"{mbit} Mbit/s, {source}", partial(catch_up, mbit, source)))
        for mbit in RATES_MBIT
        for source in ("log", "snapshot")
    ]
    print("\n| Replaced node | peers' disk use | peak | ratio | final | ratio |\n|---|---:|---:|---:|---:|---:|")
    completed.append(asyncio.run(row(binary, f"{REPLACED_BYTES // MIB} MiB stream", replace)))
    return 0 if all(completed) else 1


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]).resolve()) if len(sys.argv) == 2 else __doc__)
