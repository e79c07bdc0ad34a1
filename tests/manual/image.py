"""Runs the container image under buildah, with the user, command, health check and stop signal that the image declares.

IMAGE_ARCHIVE names a saved image. Without it, `make image` builds one on the root file system in IMAGE_BASE.
"""

import json
import os
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pika
import protocols
from shell import ROOT, TIMEOUT, Job

DOCKERFILE = ROOT / "deploy/compose/Dockerfile"
# An address in the test's network namespace. As with a published port, its clients are not on loopback.
ADDRESS = "10.89.0.2"
MAKE_CERTIFICATES = """
openssl req -x509 -newkey ed25519 -nodes -subj /CN=broker -keyout key.pem -out cert.pem
openssl req -x509 -key key.pem -subj /CN=client -CA cert.pem -CAkey key.pem \
    -addext basicConstraints=CA:FALSE -out client.pem
chmod 644 *
"""
CUSTOM_CONFIG = f"""
nats:
  tls: {{cert_file: /data/cert.pem, key_file: /data/key.pem, ca_file: /data/cert.pem}}
admin: {{host: {ADDRESS}, port: 9000, tls: true, base_path: /broker}}
"""


def environment() -> list[str]:
    """Returns the image's environment, as NAME=VALUE."""
    lines = DOCKERFILE.read_text().splitlines()
    return [word for line in lines if line.startswith("ENV ") for word in shlex.split(line)[1:]]


def default_arguments() -> list[str]:
    """Returns the image's default arguments."""
    return json.loads(DOCKERFILE.read_text().partition("\nCMD ")[2])


def _output(*command: str) -> str:
    return subprocess.check_output(command, text=True).strip()


class Container:
    def __init__(self, image: str) -> None:
        self.name = _output("buildah", "from", "--quiet", image)
        self.config = json.loads(_output("buildah", "inspect", self.name))["Docker"]["config"]
        self.root = Path(_output("buildah", "mount", self.name))
        self.options = ""
        self.pid = 0

    def new_volume(self) -> None:
        """As in Docker, a new volume gets the owner and mode of the image's directory."""
        assert list(self.config["Volumes"]) == ["/data"]
        shutil.rmtree("volume", ignore_errors=True)
        _output("cp", "--archive", f"{self.root}/data", "volume")

    def run(self, command: list[str]) -> Job:
        mounts = '--volume "$PWD/volume:/data" --volume /dev/shm:/dev/shm'
        options = f"--isolation chroot --cap-drop all {mounts} {self.options}"
        return Job(f"buildah run {options} {self.name} -- {shlex.join(command)}")

    def health(self, *variables: str) -> tuple[int, str]:
        job = self.run(["env", *variables, *self.config["Healthcheck"]["Test"][1:]])
        return job.wait(), job.output

    @contextmanager
    def started(self, arguments: str = "", options: str = "", health: tuple[int, str] = (0, '"ok"')) -> Iterator[None]:
        """Waits for the health check's exit code and output, and afterwards requires a clean stop."""

        def has_expected_health() -> bool:
            status, output = self.health()
            return status == health[0] and health[1] in output

        self.options = options
        job = self.run(self.config["Entrypoint"] + (arguments.split() or self.config["Cmd"]))
        job.until(f"the health check to report {health}", has_expected_health)
        self.pid = int(_output("pgrep", "--exact", "mainstem"))
        yield
        os.kill(self.pid, signal.Signals[self.config["StopSignal"]])
        assert job.wait() == 0


def runs() -> None:
    assert Job(f"ip address add {ADDRESS}/32 dev lo; mount -t tmpfs tmpfs /dev/shm").wait() == 0
    # A private store, with the driver that works on every file system.
    store = Path("store").resolve()
    Path("storage.conf").write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{store}"\nrunroot = "{store}/run"\n')
    os.environ["CONTAINERS_STORAGE_CONF"] = os.path.abspath("storage.conf")
    archive = os.environ["IMAGE_ARCHIVE"]
    container = Container(f"docker-archive:{archive}" if archive else _build())
    for check in (_default_command, _own_configuration, _without_health_port, _without_quorum):
        container.new_volume()
        check(container)
    assert container.health()[0] == 1


def _build() -> str:
    base = _output("buildah", "from", "scratch")
    _output("buildah", "add", base, os.environ["IMAGE_BASE"], "/")
    _output("buildah", "config", "--env", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", base)
    _output("buildah", "commit", "--quiet", "--rm", base, "docker.io/library/debian:bookworm-slim")
    subprocess.check_call(["make", "image", "BINARY=bin/mainstem", "ENGINE=buildah", "ARGS=--pull-never"])
    return "localhost/mainstem"


def _status(port: int, path: str) -> int:
    # A browser on the container's host sends this Host header.
    headers = {"Host": f"localhost:{port}"}
    try:
        with urlopen(Request(f"http://{ADDRESS}:{port}{path}", headers=headers), timeout=TIMEOUT) as reply:
            return reply.status
    except HTTPError as error:
        print(path, error.code, error.read())
        return error.code


def _default_command(container: Container) -> None:
    with container.started(options=f"--env MAINSTEM_KAFKA_ADVERTISE={ADDRESS}"):
        assert _output("ps", "-o", "uid=,gid=", str(container.pid)).split() == ["999", "999"]
        protocols.check([protocols.Node(ADDRESS, replicas=1)])
        assert [_status(8222, path) for path in ("/healthz", "/readyz", "/metrics", "/varz")] == [200] * 4
        assert [_status(8082, "/topics"), _status(8081, "/subjects")] == [200, 200]
        assert _status(9080, "/api/v1/queues") == 403
        client = pika.BlockingConnection(pika.ConnectionParameters(ADDRESS))
    try:
        client.sleep(TIMEOUT)
        raise AssertionError("the connection outlived the broker")
    except pika.exceptions.ConnectionClosedByBroker as closed:
        assert closed.reply_code == pika.spec.CONNECTION_FORCED
    assert Path("volume").stat().st_mode & 0o007 == 0
    assert any(Path("volume").iterdir()) and not any((container.root / "data").iterdir())

    with container.started(options="--env MAINSTEM_AUTH_TOKEN=secret"):
        assert [_status(9080, path) for path in ("/", "/console.min.js", "/api/v1/queues")] == [200, 200, 401]
        assert [_status(8222, path) for path in ("/healthz", "/metrics", "/connz")] == [200, 200, 403]
        request = Request(f"http://{ADDRESS}:9080/api/v1/streams", headers={"Authorization": "Bearer secret"})
        with urlopen(request, timeout=TIMEOUT) as reply:
            streams = json.load(reply)["items"]
        assert [int(stream["stats"]["messages"]) for stream in streams if stream["name"] == "nats0"] == [1], streams


def _own_configuration(container: Container) -> None:
    """The health check follows the file and the variables, under an arbitrary user as in OpenShift."""
    config = Path("volume/broker.yaml")
    config.write_text(CUSTOM_CONFIG)
    assert Job(f"cd volume; {MAKE_CERTIFICATES}").wait() == 0
    arguments = "serve --config /data/broker.yaml"
    with container.started(f"{arguments} --set nats.tls.verify=true", "--user 12345:0", (0, "no health port")):
        Path("volume/.curlrc").write_text("cert = /data/client.pem\nkey = /data/key.pem\n")
        assert container.health(f"HEALTHCHECK_URL=https://{ADDRESS}:9000/broker/healthz", "CURL_HOME=/data")[0] == 0
        Path("volume/.curlrc").unlink()
    with container.started(arguments, "--user 12345:0 --env MAINSTEM_ADMIN_PORT=9001"):
        config.write_text("an unfinished edit")
        assert container.health()[0] == 0


def _without_health_port(container: Container) -> None:
    with container.started("serve --admin-port off", health=(0, "no health port")):
        assert container.health("HEALTHCHECK_URL=http://localhost:8222/healthz")[0] == 1
    with container.started("nats-server -m 8333", "--env HEALTHCHECK_URL=http://localhost:8333/healthz"):
        assert container.health("HEALTHCHECK_URL=")[0] == 0


def _without_quorum(container: Container) -> None:
    peers = ",".join(f"127.0.0.1:{port}" for port in (6222, 6223, 6224))
    with container.started(f"serve --cluster-listen 127.0.0.1:6222 --cluster-peers {peers}", health=(1, "503")):
        pass
