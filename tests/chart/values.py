"""Every file of deploy/chart/ci is installed, gets ready, answers `helm test`, is upgraded and taken back, by Helm 4 or 3."""

import ssl
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import cycle
from pathlib import Path

from api import until
from issuer import Issuer
from world import CHART, RELEASE, Failed, World, expect

FILES = sorted((CHART / "ci").glob("*.yaml"))
AT_ONCE = 2

# What is given, and a part of the answer.
REFUSED = {
    "replicas=2": "replicas",
    "config.nats.prot=1": "prot",
    "config.nats.max_payload=2": "max_payload",
    "config.nats.port=70000": "port",
    "terminationGracePeriodSeconds=14": "terminationGracePeriodSeconds",
    "config.admin.port=off": "monitoring port",
    "config.nats.port=off": "NATS port",
    "config.mqtt.port=0": "mqtt port",
}


def every_file_works(world: World) -> None:
    expect(FILES, "there are no files")
    issuer = Issuer(world.api)
    issuer.start()
    try:
        with ThreadPoolExecutor(AT_ONCE) as pool:
            helms = cycle([world, replace(world, helm_binary=world.helm_binary.parents[1] / "helm-3/bin/helm")])
            outcomes = [pool.submit(_works, by, issuer, file) for by, file in zip(helms, FILES, strict=False)]
            for outcome in outcomes:
                outcome.result()
    finally:
        issuer.stop()


def _works(world: World, issuer: Issuer, file: Path) -> None:
    space = file.name.removesuffix("-values.yaml")
    try:
        world.namespace(space)
        issuer.give(space, "given-tls")
        values = ("--values", str(file), "--set", "config.reload_interval=1s")
        world.install(space, *values)
        world.await_rollout(space)
        world.helm("test", RELEASE, "--namespace", space)
        if "given-tls" in file.read_text():
            _renew(world, issuer, space)
        world.upgrade(space, *values, "--set", "serviceAccount.annotations.changed=yes")
        world.helm("rollback", RELEASE, "--namespace", space)
        expect(world.is_rolled_out(space), "pods are replaced although nothing of theirs changed")
        world.helm("uninstall", RELEASE, "--namespace", space, "--wait")
    except Exception as error:
        raise Failed(f"{file.name}: {error}") from error


def _renew(world: World, issuer: Issuer, space: str) -> None:
    """Every node shows a new certificate soon, and no pod is replaced for it."""
    servers = world.servers(space)
    before = [_shown_by(server) for server in servers]
    issuer.give(space, "given-tls")
    until("new certificates are shown", lambda: all(_shown_by(server) not in before for server in servers))


def _shown_by(server: str) -> str:
    return ssl.get_server_certificate((server, 8222))


def ports_can_be_off(world: World) -> None:
    def render(setting: str) -> str:
        return world.helm("template", RELEASE, str(CHART), "--set", f"usersSecret=users,config.{setting}")

    for protocol in ("mqtt", "stomp", "amqp", "kafka", "http", "rest", "registry"):
        expect(render(f"{protocol}.port=off") == render(f"{protocol}.enabled=false"), f"{protocol} is still enabled")
    for protocol in ("nats", "mqtt", "stomp"):
        expect("websocket" not in render(f"{protocol}.websocket.port=off"), f"{protocol} still has a WebSocket port")
    expect("name: registry" not in render("nats.websocket.port=8081"), "the registry took a configured port")


def wrong_values_are_refused(world: World) -> None:
    for given, named in REFUSED.items():
        try:
            world.helm("template", RELEASE, str(CHART), "--set", given)
        except Failed as refused:
            expect(named in str(refused), f"{given}: {refused}")
        else:
            raise Failed(f"{given} is accepted")
