"""Measures a user beside another of its account that offers 100 times its quota, and keeps reconnecting."""

import argparse
import base64
import json
import os
import socket
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

import paho.mqtt.client as paho
from confluent_kafka import Producer
from identity import PASSWORD, Cluster, configure, login
from idle_sessions import HOST
from pika import frame, spec

PROTOCOLS = ("nats", "mqtt", "amqp", "stomp", "kafka", "http")
USER_QUOTA = 100
ACCOUNT_QUOTA = 1_000
QUIET_RATE = 800
# What each of the noisy user's connections offers. It opens one a second.
BATCH = 100 * USER_QUOTA


@dataclass
class Run:
    quiet_rate: float
    quiet_p99_us: float
    noisy_messages: int


class Noisy:
    """Each protocol's method opens a connection and offers a batch. `stack` closes the connections."""

    def __init__(self, port: int, stack: ExitStack) -> None:
        self.port = port
        self.stack = stack
        self.kafka_results: list[bool] = []

    def nats(self) -> None:
        self.stack.enter_context(login(self.port, "noisy")).sendall(b"PUB load 1\r\nx\r\n" * BATCH)

    def mqtt(self) -> None:
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, "device")
        client.username_pw_set("noisy", PASSWORD)
        client.connect(HOST, self.port)
        # Encoding each PUBLISH in Python would take a core from the broker.
        self.stack.enter_context(client.socket().dup()).sendall(b"\x30\x07\x00\x04loadx" * BATCH)

    def amqp(self) -> None:
        client = self.stack.enter_context(socket.create_connection((HOST, self.port)))
        for request in (
            frame.ProtocolHeader(),
            frame.Method(0, spec.Connection.StartOk({}, response=f"\0noisy\0{PASSWORD}")),
            frame.Method(0, spec.Connection.TuneOk(1, spec.FRAME_MIN_SIZE * 2)),
            frame.Method(0, spec.Connection.Open("shop")),
            frame.Method(1, spec.Channel.Open()),
        ):
            client.sendall(request.marshal())
        method = frame.Method(1, spec.Basic.Publish(exchange="amq.topic", routing_key="load"))
        publish = (method, frame.Header(1, 1, spec.BasicProperties()), frame.Body(1, b"x"))
        client.sendall(b"".join(part.marshal() for part in publish) * BATCH)

    def stomp(self) -> None:
        client = self.stack.enter_context(socket.create_connection((HOST, self.port)))
        client.sendall(f"CONNECT\naccept-version:1.2\nlogin:noisy\npasscode:{PASSWORD}\n\n\0".encode())
        client.sendall(b"SEND\ndestination:/topic/load\n\nx\0" * BATCH)

    def kafka(self) -> None:
        sasl = {"sasl.mechanism": "PLAIN", "sasl.username": "noisy", "sasl.password": PASSWORD}
        server = {"bootstrap.servers": f"{HOST}:{self.port}", "security.protocol": "SASL_PLAINTEXT", "log_level": 0}
        producer = Producer(server | sasl)
        for _ in range(BATCH):
            producer.produce("load", b"x", on_delivery=lambda error, _: self.kafka_results.append(error is None))
        self.stack.callback(producer.flush, 0.1)

    def http(self) -> None:
        # http.client uses enough CPU time to double the quiet user's p99 on two cores.
        token = base64.b64encode(f"noisy:{PASSWORD}".encode())
        request = (
            b"POST /v1/nats/load HTTP/1.1\r\nhost: x\r\nauthorization: Basic %b\r\ncontent-length: 1\r\n\r\nx" % token
        )
        end = time.monotonic() + 1
        with socket.create_connection((HOST, self.port)) as client:
            while time.monotonic() < end:
                client.sendall(request)
                response = client.recv(4096)
                if not response.startswith((b"HTTP/1.1 200", b"HTTP/1.1 429")):
                    raise ConnectionError(response.decode())


def received(watcher: socket.socket) -> int:
    """Counts the messages that a NATS subscriber has received so far."""
    watcher.sendall(b"PING\r\n")
    with watcher.makefile("rb") as reader:
        return sum(b"MSG load " in line for line in iter(reader.readline, b"PONG\r\n"))


def measure(cluster: Cluster, protocol: str | None, options: argparse.Namespace) -> Run:
    url = f"nats://quiet:{PASSWORD}@{HOST}:{cluster.ports['nats'][0]}"
    command = [options.binary, "bench", "latency", "--json", f"--url={url}", f"--rate={QUIET_RATE}"]
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        watcher = stack.enter_context(login(cluster.ports["nats"][0], "quiet"))
        watcher.sendall(b"SUB load 1\r\n")
        noisy = Noisy(cluster.ports[protocol or "nats"][0], stack)
        quiet = pool.submit(subprocess.check_output, [*command, f"--duration={options.seconds}s"])
        for _ in range(options.seconds):
            due = time.monotonic() + 1
            if protocol:
                getattr(noisy, protocol)()
            time.sleep(max(due - time.monotonic(), 0))
        messages = received(watcher)
        report = json.loads(quiet.result())
    return Run(report["per_second"], report["latency"]["p99_ns"] / 1000, messages + sum(noisy.kafka_results))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=5, help="duration of a run")
    options = parser.parse_args()
    member = {"password": PASSWORD, "account": "shop"}
    auth: dict[str, object] = {
        "users": [
            {"name": "quiet", **member},
            {"name": "noisy", "quota": {"messages_per_second": USER_QUOTA}, **member},
        ],
        "accounts": [{"name": "shop", "quota": {"messages_per_second": ACCOUNT_QUOTA}}],
    }
    print(
        f"\n| Noisy user's protocol | Its messages in {options.seconds} s | Quiet user's messages/s | p99, µs | ratio |"
    )
    print("|---|---:|---:|---:|---:|")
    alone = None
    for protocol in (None, *PROTOCOLS):
        runs = []
        for _ in range(options.runs):
            with configure(options.binary, 1, auth, PROTOCOLS) as cluster, cluster.serve():
                runs.append(measure(cluster, protocol, options))
        messages = statistics.median(run.noisy_messages for run in runs)
        rate = statistics.median(run.quiet_rate for run in runs)
        p99 = statistics.median(run.quiet_p99_us for run in runs)
        alone = alone or p99
        print(f"| {protocol or 'none'} | {messages:,.0f} | {rate:,.0f} | {p99:,.0f} | {p99 / alone:.2f} |", flush=True)


if __name__ == "__main__":
    main()
