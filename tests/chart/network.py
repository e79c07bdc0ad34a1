"""The pod network: a bridge, a network namespace for each pod, and the DNS records."""

import itertools
import subprocess
import sys
import tempfile
from pathlib import Path

from api import Api, Object
from control_plane import API_HOST
from watch import Watch

NODE = "10.244.0.1"
# The addresses of Kubernetes nodes and load balancers.
PUBLIC = "192.0.2"
# A network namespace that has a route to those addresses, but none to the pods.
OUTSIDE = "outside"


class Network:
    def __init__(self, folder: Path, api: Api) -> None:
        # What pods read their names from.
        self.names = folder / "names"
        self.names.mkdir()
        self._slices = Watch(api, "EndpointSlice")
        self._hosts = ""
        self._numbers = itertools.count(2)
        Path("/run/netns").mkdir(exist_ok=True)
        _run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
        _ip("link add pods type bridge")
        _ip(f"addr add {NODE}/16 dev pods")
        _ip("link set pods up")
        _ip(f"addr add {API_HOST}/32 dev lo")
        _ip(f"route add local {PUBLIC}.0/24 dev lo")
        _ip(f"netns add {OUTSIDE}")
        _ip(f"link add {OUTSIDE} type veth peer name eth0 netns {OUTSIDE}")
        _ip(f"addr add 198.51.100.1/24 dev {OUTSIDE}")
        _ip(f"link set {OUTSIDE} up")
        _ip(f"-n {OUTSIDE} addr add 198.51.100.2/24 dev eth0")
        _ip(f"-n {OUTSIDE} link set eth0 up")
        _ip(f"-n {OUTSIDE} route add {PUBLIC}.0/24 via 198.51.100.1")
        self.publish()

    def attach(self) -> tuple[str, str]:
        """A new namespace, and its address: no two pods have the same."""
        number = next(self._numbers)
        name, address = f"pod{number}", f"10.244.{number // 250}.{number % 250 + 2}"
        _ip(f"netns add {name}")
        _ip(f"link add {name} type veth peer name eth0 netns {name}")
        _ip(f"link set {name} master pods up")
        _ip(f"-n {name} addr add {address}/16 dev eth0")
        _ip(f"-n {name} link set eth0 up")
        _ip(f"-n {name} link set lo up")
        _ip(f"-n {name} route add {API_HOST} via {NODE}")
        return name, address

    def detach(self, name: str) -> None:
        _ip(f"netns delete {name}")

    def resolve(self, name: str) -> list[str]:
        return [address for address, *names in map(str.split, self._hosts.splitlines()) if name in names]

    def run_inside(self, script: Path, *arguments: str) -> str:
        """Runs a client in the pod network."""
        namespace, _ = self.attach()
        try:
            return run_client(namespace, self._hosts, script, *arguments)
        finally:
            self.detach(namespace)

    def publish(self) -> None:
        """Names as the cluster's DNS has them: of Services, and of pods that a headless Service lists."""
        lines = ["127.0.0.1 localhost"]
        for piece in self._slices.items:
            namespace, service = (
                piece["metadata"]["namespace"],
                piece["metadata"]["labels"]["kubernetes.io/service-name"],
            )
            for endpoint in piece["endpoints"] or []:
                if not endpoint["conditions"].get("ready"):
                    continue
                host = endpoint.get("hostname")
                names = [f"{service}.{namespace}.svc"] + ([f"{host}.{service}.{namespace}.svc"] if host else [])
                lines += [f"{address} {' '.join(names)}" for address in endpoint["addresses"]]
        hosts = "\n".join(lines) + "\n"
        if hosts != self._hosts:
            new = self.names / "new"
            new.write_text(hosts)
            new.rename(self.names / "hosts")
            self._hosts = hosts


def node_address(node: str) -> str:
    return f"{PUBLIC}.{10 + int(node.removeprefix('host-'))}"


def run_client(namespace: str, hosts: str, script: Path, *arguments: str) -> str:
    """Runs a Python script in a network namespace, with its own /etc/hosts."""
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(hosts.encode())
        with_dns = ["sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', file.name]
        command = ["ip", "netns", "exec", namespace, *with_dns, sys.executable, str(script), *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def ready_addresses(api: Api, namespace: str, service: str) -> list[str]:
    """Where a Service sends clients now."""
    pieces = [
        piece
        for piece in api.list("EndpointSlice", namespace)
        if piece["metadata"]["labels"]["kubernetes.io/service-name"] == service
    ]
    endpoints: list[Object] = [endpoint for piece in pieces for endpoint in piece["endpoints"] or []]
    return [address for one in endpoints if one["conditions"].get("ready") for address in one["addresses"]]


def _ip(command: str) -> None:
    _run("ip", *command.split())


def _run(*command: str) -> None:
    subprocess.run(command, check=True, timeout=60)
