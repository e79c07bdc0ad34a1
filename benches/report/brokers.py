"""Starts Mainstem and its peers on free loopback ports, each with a plaintext and a TLS listener."""

import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from http.client import HTTPConnection
from pathlib import Path

BENCHES = Path(__file__).resolve().parent.parent
HOST = "127.0.0.1"
START_SECONDS = 300


@dataclass
class Tools:
    mainstem: Path
    # The program whose `bench` command generates the load, if it is another than the broker's.
    generator: Path | None = None
    flashmq: Path | None = None


@dataclass
class LogBytes:
    """What Mainstem's nodes have written to disk, and the size of the entries that they have appended."""

    written: float
    appended: float


@cache
def installed(name: str) -> Path:
    """Returns the path of a program of benches/peers.mk, which installs it on first use."""
    command = ["make", "--silent", "--no-print-directory", f"peer-{name}"]
    done = subprocess.run(command, cwd=BENCHES.parent, check=True, stdout=subprocess.PIPE, text=True)
    return Path(done.stdout.splitlines()[-1])


class Broker:
    """The processes, ports and files of one node or one cluster."""

    def __init__(self, tools: Tools, nodes: int, stack: ExitStack) -> None:
        self.tools, self.nodes, self.stack = tools, nodes, stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.ports: list[dict[str, int]] = [defaultdict(self.reserve_port) for _ in range(nodes)]
        self.pids: list[int] = []
        self.cert, self.key = self.directory / "cert.pem", self.directory / "key.pem"
        request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={HOST} -addext subjectAltName=IP:{HOST}"
        subprocess.run([*request.split(), "-keyout", self.key, "-out", self.cert], check=True, capture_output=True)

    def reserve_port(self) -> int:
        """A bound socket keeps the kernel from reusing the port, and still lets a server listen on it."""
        holder = self.stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((HOST, 0))
        return int(holder.getsockname()[1])

    def addresses(self, name: str, prefix: str = "") -> str:
        return ",".join(f"{prefix}{HOST}:{ports[name]}" for ports in self.ports)

    def write(self, name: str, *lines: str) -> Path:
        path = self.directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text("\n".join(lines) + "\n")
        return path

    def spawn(self, *command: object, **variables: str) -> int:
        with (self.directory / "log").open("a") as log:
            process = subprocess.Popen(
                list(map(str, command)),
                cwd=self.directory,
                env=os.environ | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.stack.callback(process.wait)
        self.stack.callback(os.killpg, process.pid, signal.SIGKILL)
        return process.pid

    def await_port(self, port: int, health: bool = False) -> None:
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            with suppress(OSError), socket.create_connection((HOST, port), timeout=5) as connection:
                if not health:
                    return
                connection.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
                if b" 200 " in connection.recv(32):
                    return
            if any(os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) for pid in self.pids):
                break
            time.sleep(0.1)
        raise RuntimeError(f"the broker did not start:\n{(self.directory / 'log').read_text()[-2000:]}")

    def tunnel(self, protocol: str) -> str:
        """Returns the name of a plaintext port that leads to the TLS one, because `mainstem bench` has no TLS."""
        name = f"{protocol}-tunnel"
        for ports in self.ports:
            if name not in ports:
                near = f"TCP-LISTEN:{ports[name]},bind={HOST},reuseaddr,fork,nodelay"
                self.spawn(
                    "socat", "-b65536", near, f"SSL:{HOST}:{ports[protocol + '-tls']},cafile={self.cert},nodelay"
                )
                self.await_port(ports[name])
        return name

    def cpu_seconds(self) -> float:
        fields = [Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in self.pids]
        return sum(int(of[11]) + int(of[12]) for of in fields) / os.sysconf("SC_CLK_TCK")

    def resident_kib(self) -> float:
        pages = sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in self.pids)
        return pages * os.sysconf("SC_PAGE_SIZE") / 1024

    def log_bytes(self) -> LogBytes:
        metrics = ""
        for ports in self.ports:
            with closing(HTTPConnection(HOST, ports["admin"], timeout=START_SECONDS)) as connection:
                connection.request("GET", "/metrics")
                metrics += connection.getresponse().read().decode()
        written, appended = (
            sum(map(float, re.findall(rf"^mainstem_log_{kind}_bytes_total\S* (\S+)", metrics, re.MULTILINE)))
            for kind in ("written", "appended")
        )
        return LogBytes(written, appended)


Start = Callable[[Broker], None]


@contextmanager
def running(tools: Tools, start: Start, nodes: int) -> Iterator[Broker]:
    with ExitStack() as stack:
        broker = Broker(tools, nodes, stack)
        start(broker)
        yield broker


def mainstem(broker: Broker, **variables: str) -> None:
    for node, ports in enumerate(broker.ports):
        plain = ("nats", "admin", "stomp", "http", "rest", "registry", "console")
        config: dict[str, object] = {name: {"host": HOST, "port": ports[name]} for name in plain}
        for name in ("mqtt", "amqp", "kafka"):
            tls = {"cert_file": str(broker.cert), "key_file": str(broker.key), "plaintext_port": ports[name]}
            config[name] = {"host": HOST, "port": ports[f"{name}-tls"], "tls": tls}
        if broker.nodes > 1:
            peers = broker.addresses("cluster").split(",")
            config["cluster"] = {"name": "bench", "listen": peers[node], "peers": peers}
        file = broker.write(f"{node}.yaml", json.dumps(config))
        options = [f"--config={file}", f"--server-name=n{node}", f"--data-dir=n{node}"]
        broker.pids.append(broker.spawn(broker.tools.mainstem, "serve", *options, **variables))
    for ports in broker.ports:
        broker.await_port(ports["admin"], health=True)


def accounts(_broker: Broker, _node: int) -> str:
    return (BENCHES / "report/accounts.conf").read_text()


def hub_and_leaf(broker: Broker, node: int) -> str:
    """Node 0 is the hub. Without compression, nats-server is fastest on loopback."""
    hub = f"{HOST}:{broker.ports[0]['leaf']}"
    if node == 0:
        return f'leafnodes {{ listen: "{hub}", compression: off }}'
    return f'leafnodes {{ remotes: [{{url: "nats-leaf://{hub}", compression: off}}] }}'


def nats_server(
    broker: Broker, sync: str = "2m", config: Callable[[Broker, int], str] | None = None, is_mainstem: bool = False
) -> None:
    """`config` gives a node's whole configuration, in place of JetStream and a cluster."""
    program = broker.directory / "nats-server"
    program.symlink_to(broker.tools.mainstem if is_mainstem else installed("nats-server"))
    routes = broker.addresses("cluster", "nats://")
    for node, ports in enumerate(broker.ports):
        text = config(broker, node) if config else f'jetstream {{ store_dir: n{node}, sync_interval: "{sync}" }}'
        file = broker.write(f"{node}.conf", text)
        options = ["-c", file, "-n", f"n{node}", "-a", HOST, "-p", ports["nats"], "-m", ports["admin"]]
        if broker.nodes > 1 and not config:
            options += ["--cluster_name", "bench", "--cluster", routes.split(",")[node], "--routes", routes]
        broker.pids.append(broker.spawn(program, *options))
    for ports in broker.ports:
        broker.await_port(ports["admin"], health=True)


def mosquitto(broker: Broker) -> None:
    """Mosquitto has no clustering, so this is always one node."""
    ports = broker.ports[0]
    broker.ports = [ports]
    file = broker.write(
        "mosquitto.conf",
        "user root\nallow_anonymous true\nset_tcp_nodelay true\nmax_inflight_messages 100\nmax_queued_messages 0",
        f"listener {ports['mqtt']} {HOST}",
        f"listener {ports['mqtt-tls']} {HOST}\ncertfile {broker.cert}\nkeyfile {broker.key}",
    )
    broker.pids.append(broker.spawn(installed("mosquitto"), "-c", file))
    broker.await_port(ports["mqtt-tls"])


def flashmq(broker: Broker) -> None:
    """One node, whose limits are high enough to drop no message."""
    file = broker.write(
        "flashmq.conf",
        "allow_anonymous true\nmax_qos_msg_pending_per_client 65535\nmax_qos_bytes_pending_per_client 67108864",
        f"listen {{\nprotocol mqtt\ninet_protocol ip4\ninet4_bind_address {HOST}\nport {broker.ports[0]['mqtt']}",
        "tcp_nodelay true\n}",
    )
    broker.pids.append(broker.spawn(broker.tools.flashmq, "--config-file", file))
    broker.await_port(broker.ports[0]["mqtt"])


def rabbitmq(broker: Broker) -> None:
    prefix, epmd = installed("rabbitmq"), broker.reserve_port()
    broker.spawn(prefix / "bin/epmd", "-address", HOST, "-port", epmd)
    peers = [
        f"cluster_formation.classic_config.nodes.{n} = bench{of['amqp']}@localhost" for n, of in enumerate(broker.ports)
    ]
    cookie = os.urandom(16).hex()
    for node, ports in enumerate(broker.ports):
        file = broker.write(f"{node}/.erlang.cookie", cookie)
        file.chmod(0o400)
        tls = [
            f"listeners.ssl.1 = {HOST}:{ports['amqp-tls']}",
            f"ssl_options.certfile = {broker.cert}",
            f"ssl_options.keyfile = {broker.key}",
        ]
        command = [BENCHES / "rabbitmq", prefix, ports["amqp"], file.parent, *tls, *peers]
        broker.pids.append(broker.spawn(*command, ERL_EPMD_PORT=str(epmd), RABBITMQ_DIST_PORT=str(ports["cluster"])))
    for ports in broker.ports:
        broker.await_port(ports["amqp-tls"])


def kafka(broker: Broker, is_synced: bool = False) -> None:
    voters = ",".join(f"{node}@{HOST}:{ports['cluster']}" for node, ports in enumerate(broker.ports))
    for node, ports in enumerate(broker.ports):
        keystore = broker.write(f"{node}/keystore.pem", broker.key.read_text(), broker.cert.read_text())
        listeners = {"PLAINTEXT": "kafka", "SSL": "kafka-tls", "CONTROLLER": "cluster"}
        settings = [
            f"node.id={node}",
            f"controller.quorum.voters={voters}",
            "listeners=" + ",".join(f"{kind}://{HOST}:{ports[name]}" for kind, name in listeners.items()),
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
            "ssl.keystore.type=PEM",
            f"ssl.keystore.location={keystore}",
            f"default.replication.factor={broker.nodes}",
            "log.segment.delete.delay.ms=1000",
            *(["log.flush.interval.messages=1"] if is_synced else []),
        ]
        broker.pids.append(
            broker.spawn(BENCHES / "kafka/start", installed("kafka"), ports["kafka"], keystore.parent, *settings)
        )
    for ports in broker.ports:
        broker.await_port(ports["kafka"])
