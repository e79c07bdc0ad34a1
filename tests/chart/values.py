"""Installs, tests, upgrades and rolls back each file of deploy/chart/ci; checks unusual and invalid values."""

import ssl
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import cycle
from pathlib import Path

from api import until
from issuer import Issuer
from world import CHART, RELEASE, Failed, World, expect, expect_refusal

FILES = sorted((CHART / "ci").glob("*.yaml"))
AT_ONCE = 2

# What is given, and a part of the answer.
REFUSED = {
    "replicas=2": "replicas",
    "config.nats.prot=1": "prot",
    "config.nats.max_payload=2": "max_payload",
    "config.telemetry.traces.sample[0].ratio=2": "ratio",
    "telemetrySecrets.cert.name=a,telemetrySecrets.cert.key=b": "key",
    "telemetrySecrets.ca.name=a,telemetrySecrets.ca.key=b,config.telemetry.tls.ca_file=c": "telemetrySecrets replaces",
    "config.tiered_storage.memory=256": "memory",
    "tieredStorageSecrets.ca.name=a": "key",
    "tieredStorageSecrets.ca.name=a,tieredStorageSecrets.ca.key=b": "requires config.tiered_storage.bucket",
    "tieredStorageSecrets.secretAccessKey.name=a,tieredStorageSecrets.secretAccessKey.key=b,"
    "config.tiered_storage.bucket=c,config.tiered_storage.secret_access_key=d": "replaces secret_access_key",
    "config.nats.port=70000": "port",
    "apply.resources.bindings[0].key=null": "has no value",
    "apply.resources.roles[0].permissions.publish.allow=null": "has no value",
    "terminationGracePeriodSeconds=14": "terminationGracePeriodSeconds",
    "config.admin.port=off": "monitoring port",
    "config.nats.port=off": "NATS port",
    "config.mqtt.port=0": "mqtt port",
    "config.mqtt.port=5672": "both use port 5672",
    "resources.limits.memory=2048": "counts bytes",
    "service.type=NodePort,service.nodePorts.mqt=31883": "not an open port",
    "ingress.enabled=true,ingress.hosts.websocket=ws.example.com": "no such port",
    "externalKafka.enabled=true,externalKafka.host=kafka.example.com": "must contain {index}",
    "externalKafka.enabled=true,tls.clients.issuer.name=ca": "host is required",
    "config.auth.users[0].name=a,config.auth.users[0].quota.messages_per_second=0": "messages_per_second",
    "apply.prune=true,config.console.port=off": "requires the console port",
    "apply.prune=true,config.auth.users=null": "has no password for",
    "apply.prune=true,tls.clients.secret=a,config.console.tls.verify=true": "certificateSecret is required",
    "apply.prune=true,tls.clients.secret=a,tls.clients.serverName=b": "apply.url is required",
    "apply.password.name=a": "key",
    "issuerSecrets.a.ca.name=b": "key",
    "issuerSecrets.a.ca.name=b,issuerSecrets.a.ca.key=c": "not a name from config.auth.issuers",
    "issuerSecrets.a.ca.name=b,issuerSecrets.a.ca.key=c,config.auth.issuers[0].name=a,"
    "config.auth.issuers[0].ca_file=d": "replaces ca_file",
}

# Healthy releases by namespace. `helm test` cannot log in to most of them.
UNUSUAL = {
    "2024": "config.auth.users[0].name=1001",
    "token": "config.auth.users=null,config.auth.token=tulip,config.admin.base_path=/mq",
    "restricted": "config.auth.users[0].name=app,config.auth.users[0].permissions.publish.allow[0]=orders",
    "public-ca": "tls.clients.secret=public,tls.clients.serverName=mq.example.com,config.admin.tls=true",
    "mutual-tls": "tls.clients.secret=private,config.nats.tls.verify=true,config.auth.users=null",
    "no-streams": "config.streams.others_enabled=false",
}


def every_file_works(world: World) -> None:
    expect(FILES, "there are no files")
    with Issuer(world.api, world.spaces) as issuer, ThreadPoolExecutor(AT_ONCE) as pool:
        helms = cycle([world, world.with_helm_3()])
        outcomes = [pool.submit(_works, by, issuer, file) for by, file in zip(helms, FILES, strict=False)]
        for outcome in outcomes:
            outcome.result()


def _works(world: World, issuer: Issuer, file: Path) -> None:
    space = file.name.removesuffix("-values.yaml")
    try:
        world.namespace(space)
        issuer.give(space, "given-tls")
        values = ("--values", str(file), "--set", "config.reload_interval=1s")
        world.install(space, *values)
        world.await_rollout(space)
        world.test(space)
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
        values = f"usersSecret=users,clusterSecret=nodes,config.{setting}"
        return world.helm("template", RELEASE, str(CHART), "--set", values)

    for protocol in ("mqtt", "stomp", "amqp", "kafka", "http", "rest", "registry", "console"):
        expect(render(f"{protocol}.port=off") == render(f"{protocol}.enabled=false"), f"{protocol} is still enabled")
    for protocol in ("nats", "mqtt", "stomp"):
        expect("websocket" not in render(f"{protocol}.websocket.port=off"), f"{protocol} still has a WebSocket port")
    expect("name: registry" not in render("nats.websocket.port=8081"), "the registry took a configured port")


def wrong_values_are_refused(world: World) -> None:
    for given, named in REFUSED.items():
        expect_refusal(partial(world.helm, "template", RELEASE, str(CHART), "--set", given), named)


def helm_test_follows_health(world: World) -> None:
    with Issuer(world.api, world.spaces) as issuer:
        for space, given in UNUSUAL.items():
            world.namespace(space)
            issuer.give(space, "public")
            world.api.patch("Secret", space, "public", {"data": {"ca.crt": None}})
            issuer.give(space, "private")
            world.install(space, "--set", f"replicas=1,{given}")
            world.await_rollout(space)
            world.test(space)
            if space == "no-streams":
                world.kubelet.pod(space, "mainstem-0").cut()
                expect_refusal(partial(world.test, space), "mainstem-test")
            world.uninstall(space)
