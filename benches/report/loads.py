"""Load generators: `mainstem bench`, and each peer's own tool."""

import json
import os
import re
import socket
import statistics
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from brokers import HOST, Broker, installed
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, OffsetSpec

TIMEOUT = 180
SHARED_TOPIC = "shared"


@dataclass
class Sample:
    rate: float
    p99_ms: float | None = None
    cpu_us: float | None = None
    # The growth of resident memory, over all nodes, for each idle connection, stream, queue or partition.
    kib_each: float | None = None
    # The longest time between two acknowledgements during a failover.
    gap_ms: float | None = None


# The number is a duration in seconds; tools that need a message count scale it.
Load = Callable[[Broker, float], Sample]


def output(*command: object) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=TIMEOUT, check=False)
    if done.returncode:
        raise RuntimeError(f"{command} failed: {(done.stdout + done.stderr)[-1000:]}")
    return done.stdout


def numbers(pattern: str, text: str) -> list[float]:
    if found := re.findall(pattern, text):
        return [float(number.replace(",", "")) for number in found]
    raise RuntimeError(f"unexpected output: {text[-1000:]}")


@dataclass
class Sides:
    """Where the senders and the receivers of a NATS load connect: a node's index, and a login that ends with `@`."""

    sender_node: int = 0
    receiver_node: int = 0
    sender_login: str = ""
    receiver_login: str = ""


def bench(arguments: str, tls: bool = False, sides: Sides | None = None) -> Load:
    words = arguments.split()
    protocol = words[0] if words[0] in ("mqtt", "amqp", "kafka") else "nats"

    def run(broker: Broker, seconds: float) -> Sample:
        urls = broker.addresses(broker.tunnel(protocol) if tls else protocol, f"{protocol}://")
        options = [f"--server-pid={pid}" for pid in broker.pids]
        if "--duration" not in words and ("--stored" not in words or protocol == "kafka"):
            options.append(f"--duration={int(seconds * 1000)}ms")
        url = urls.split(",")[0] if protocol == "kafka" else urls
        if sides:
            nodes = broker.addresses("nats").split(",")
            url = f"nats://{sides.receiver_login}{nodes[sides.receiver_node]}"
            options.append(f"--sender-url=nats://{sides.sender_login}{nodes[sides.sender_node]}")
        before = broker.resident_kib()
        report = json.loads(
            output(broker.tools.generator or broker.tools.mainstem, "bench", *words, "--json", "--url", url, *options)
        )
        if report["lost"] or report.get("refused"):
            raise RuntimeError(f"messages were lost or refused: {report}")
        if gap := report.get("gap"):
            return Sample(report["per_second"], gap_ms=gap["longest_ns"] / 1e6)
        sample = Sample(report["per_second"], cpu_us=report["broker"]["cpu_ns_each"] / 1e3)
        if latency := report.get("latency"):
            sample.p99_ms = latency["p99_ns"] / 1e6
        if idle := report.get("idle"):
            sample.kib_each = idle["resident_bytes_each"] / 1024
        elif report["unit"] == "stream":
            sample.kib_each = (report["broker"]["resident_bytes"] / 1024 - before) / report["count"]
        return sample

    return run


def nats_bench(broker: Broker, seconds: float) -> Sample:
    nats = [installed("nats"), "--no-context", "--server", broker.addresses("nats")]
    count, before = int(seconds * 150_000), broker.cpu_seconds()
    work = "bench js pub async own --create --stream own --clients 4 --size 128 --no-progress"
    text = output(*nats, *work.split(), "--msgs", count)
    cpu = broker.cpu_seconds() - before
    output(*nats, "stream", "rm", "--force", "own")
    return Sample(max(numbers(r"stats: ([\d,]+) msgs/sec", text)), cpu_us=cpu * 1e6 / count)


def mosquitto_clients(broker: Broker, seconds: float) -> Sample:
    # With -l, mosquitto_pub stops early once its 16-bit message IDs wrap.
    count = min(int(seconds * 20_000), 60_000)
    common = ["-h", HOST, "-p", str(broker.ports[0]["mqtt"]), "--nodelay", "-q", "1", "-t", "own"]
    output("mosquitto_pub", *common, "-r", "-m", "ready")
    subscribe = ["mosquitto_sub", *common, "-C", str(count + 1), "-W", str(TIMEOUT), "-F", "%U"]
    with subprocess.Popen(subscribe, stdout=subprocess.PIPE) as subscriber:
        assert subscriber.stdout
        subscriber.stdout.readline()
        lines, before = broker.write("lines", *["x" * 64] * count), broker.cpu_seconds()
        with lines.open() as file, subprocess.Popen(["mosquitto_pub", *common, "-l"], stdin=file):
            times = subscriber.stdout.read().split()
    if len(times) != count:
        raise RuntimeError(f"{len(times)} of {count} messages arrived")
    return Sample(count / (float(times[-1]) - float(times[0])), cpu_us=(broker.cpu_seconds() - before) * 1e6 / count)


def perf_test(broker: Broker, seconds: float) -> Sample:
    """The first half of the run warms the client's JVM."""
    work = "com.rabbitmq.perf.PerfTest --quorum-queue -u own -s 1024 --confirm 500 --qos 500 --multi-ack-every 100"
    options = ["--uris", broker.addresses("amqp", "amqp://guest:guest@"), "--time", max(3, int(seconds * 5))]
    rates = numbers(
        r"received: (\d+) msg/s", output("java", "-cp", installed("perf-test") / "*", *work.split(), *options)
    )
    return Sample(statistics.mean(rates[len(rates) // 2 :]))


def kafka_admin(broker: Broker) -> AdminClient:
    return AdminClient({"bootstrap.servers": broker.addresses("kafka"), "log_level": 3})


@contextmanager
def topic(broker: Broker, count: int = 12) -> Iterator[str]:
    """A topic of `count` partitions."""
    name, admin = f"t{time.time_ns()}", kafka_admin(broker)
    admin.create_topics([NewTopic(name, count, broker.nodes)])[name].result()
    # If a partition rejects the first batch because it is still opening, Java's producer stalls for two minutes.
    partitions = {TopicPartition(name, partition): OffsetSpec.latest() for partition in range(count)}
    for _ in range(TIMEOUT):
        if not any(future.exception() for future in admin.list_offsets(partitions).values()):
            break
        time.sleep(0.2)
    yield name
    admin.delete_topics([name])[name].result()


def idle_partitions(broker: Broker, seconds: float) -> Sample:
    # Kafka refuses to create 10,000 partitions at once.
    count, before = 9_999, broker.resident_kib()
    with topic(broker, count):
        time.sleep(seconds)
        return Sample(0, kib_each=(broker.resident_kib() - before) / count)


def producer_performance(broker: Broker, seconds: float, tls: bool = False) -> Sample:
    count, properties = int(seconds * 300_000), ["acks=all"]
    if tls:
        properties += ["security.protocol=SSL", "ssl.truststore.type=PEM", f"ssl.truststore.location={broker.cert}"]
    # Without a payload file, the tool spends most of its time on random numbers.
    payloads = broker.write("payloads", *(os.urandom(512).hex() for _ in range(1000)))
    with topic(broker) as name:
        before = broker.cpu_seconds()
        text = output(
            *("java", "-Xmx512M", "-cp", installed("kafka") / "*", "org.apache.kafka.tools.ProducerPerformance"),
            *("--bootstrap-server", broker.addresses("kafka-tls" if tls else "kafka"), "--topic", name),
            *(
                "--num-records",
                count,
                "--throughput",
                -1,
                "--payload-file",
                payloads,
                "--command-property",
                *properties,
            ),
        )
        cpu = broker.cpu_seconds() - before
    rate = numbers(rf"\b{count} records sent, ([\d.]+) records/sec", text)[-1]
    return Sample(rate, numbers(r"(\d+) ms 99th", text)[-1], cpu * 1e6 / count)


def fill_shared_topic(broker: Broker, count: int) -> None:
    """Stores 1 KiB records in batches of 16, about as Java's producer does by default."""
    producer = Producer({"bootstrap.servers": broker.addresses("kafka"), "batch.num.messages": 16, "log_level": 3})
    payload = os.urandom(1024)
    for number in range(1, count + 1):
        producer.produce(SHARED_TOPIC, payload)
        if (number % 50_000 == 0 or number == count) and producer.flush(TIMEOUT):
            raise RuntimeError("the topic could not be filled")


def share_consumer_performance(broker: Broker, seconds: float, members: int) -> Sample:
    """A new group reads one partition. The first call fills it, and warms the broker with an extra run.

    The tool's own figure includes the wait for assignments, which takes Kafka 5 s, and its JVM's warm-up. This rate is
    from its progress lines instead, once every member has records and half of all are consumed.
    """
    count, group = int(seconds * 500_000), f"g{time.time_ns()}"
    admin = kafka_admin(broker)
    if SHARED_TOPIC not in admin.list_topics(timeout=TIMEOUT).topics:
        admin.create_topics([NewTopic(SHARED_TOPIC, 1, broker.nodes)])[SHARED_TOPIC].result()
        fill_shared_topic(broker, count)
        share_consumer_performance(broker, seconds, members)
    earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    settings = ConfigResource("group", group, incremental_configs=[earliest])
    admin.incremental_alter_configs([settings])[settings].result()
    command = [
        *("java", "-Xmx512M", "-cp", installed("kafka") / "*", "org.apache.kafka.tools.ShareConsumerPerformance"),
        *("--bootstrap-server", broker.addresses("kafka"), "--topic", SHARED_TOPIC, "--group", group),
        *("--threads", members, "--num-records", count, "--timeout", TIMEOUT * 1000),
        # Members share a line at times. Without a date, the next one's text does not begin with a digit.
        *("--show-detailed-stats", "--reporting-interval", 100, "--date-format", "'at'"),
    ]
    consumed: dict[str, int] = {}
    progress, text = [], ""
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as tool:
        for line in tool.stdout or []:
            text = text[-1000:] + line
            for records, member in re.findall(r"(\d+), \d+ for share consumer (\d+)", line):
                consumed[member] = int(records)
                if len(consumed) == members and (total := sum(consumed.values())) >= count / 2:
                    progress.append((total, time.monotonic(), broker.cpu_seconds()))
            # This is the summary. Closing would take up to half a second for each member.
            if re.fullmatch(r"at, at[\d., ]+\n", line) and "WARNING" not in text:
                tool.kill()
                break
        else:
            raise RuntimeError(f"{command} failed: {text}")
    if not progress or progress[-1][0] - progress[0][0] < count / 10:
        raise RuntimeError(f"too few records were left when all members had joined: {consumed}")
    records, elapsed, cpu = (last - first for first, last in zip(progress[0], progress[-1], strict=True))
    return Sample(records / elapsed, cpu_us=cpu * 1e6 / records)


def offset_commits(broker: Broker, seconds: float) -> Sample:
    """On one node, 256 groups each keep one OffsetCommit (version 2) in flight."""

    def string(text: str) -> bytes:
        return struct.pack(">h", len(text)) + text.encode()

    with topic(broker) as name, ExitStack() as stack:
        address = HOST, broker.ports[0]["kafka"]
        connections = [stack.enter_context(socket.create_connection(address, TIMEOUT)) for _ in range(256)]
        header = struct.pack(">hhih", 8, 2, 0, 0)
        partition = struct.pack(">ihqi", -1, 0, -1, 1) + string(name) + struct.pack(">ii", 1, 0)
        bodies = [header + string(f"g{group}") + partition for group in range(len(connections))]
        requests = [struct.pack(">i", len(body) + 10) + body for body in bodies]
        # FindCoordinator creates the offsets topic.
        find = struct.pack(">hhih", 10, 0, 0, 0) + string("g0")
        connections[0].sendall(struct.pack(">i", len(find)) + find)
        connections[0].recv(1024)
        count, start, before = 0, time.monotonic(), broker.cpu_seconds()
        while (elapsed := time.monotonic() - start) < seconds:
            offset = struct.pack(">qh", count, 0)
            for connection, request in zip(connections, requests, strict=True):
                connection.sendall(request + offset)
            count += sum(connection.recv(1024).endswith(b"\0\0") for connection in connections)
        return Sample(count / elapsed, cpu_us=(broker.cpu_seconds() - before) * 1e6 / max(count, 1))
