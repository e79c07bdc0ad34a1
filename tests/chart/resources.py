"""The hook that applies the resources of the values."""

import asyncio
import json
import os
import tempfile
from collections.abc import Callable
from functools import partial

from api import Object
from issuer import Issuer
from load import Login, connect
from world import RELEASE, SHORT_DRAIN, World, expect, expect_refusal

JOB = f"{RELEASE}-apply"
SHOP = Login("shop", "correct horse")
FIRST = """
apply:
  secrets: [shop-login]
  resources:
    users: [{name: shop, password_file: /etc/mainstem/secrets/shop-login/password, full_access: true}]
    streams: [{name: ORDERS, subjects: [orders.>], replicas: 3, max_messages: 10000000}]
    topics: [{name: payments, partitions: 2, config: {retention.ms: 604800000}}]
    queues: [{name: invoices}]
"""
SECOND = f"""{FIRST.replace("[orders.>]", "[orders.>, returns.>]")}
  files:
    audit: |
      streams: [{{name: AUDIT, subjects: [audit]}}]
"""
SMALLER = FIRST.replace("10000000", "1")
WITH_TLS = """
replicas: 1
tls: {clients: {secret: server}}
service: {excludePorts: [console]}
config: {console: {tls: {verify: true}}}
apply: {certificateSecret: client}
"""


def follow_the_values(world: World) -> None:
    space = "resources"
    _prepare(world, space)
    _deploy(world.install, space, FIRST)
    world.await_rollout(space)
    pods = world.pod_ids(space)
    asyncio.run(_publish(world, space))

    _deploy(world.upgrade, space, SECOND)
    _expect_streams(world, space, {"ORDERS": (["orders.>", "returns.>"], 2), "AUDIT": (["audit"], 0)})
    world.helm("rollback", RELEASE, "--namespace", space)
    _expect_failure(world, space, SMALLER, "apply.allowDataLoss=true")
    _expect_streams(world, space, {"ORDERS": (["orders.>"], 2), "AUDIT": (["audit"], 0)})
    _deploy(world.upgrade, space, SMALLER, "--set=apply.prune=true,apply.allowDataLoss=true")
    _expect_streams(world, space, {"ORDERS": (["orders.>"], 1)})

    expect(world.pod_ids(space) == pods, "changed resources replaced a pod")
    printed = _log(world, space) + world.helm("get", "all", RELEASE, "--namespace", space)
    expect(SHOP.password not in printed, "the password left its Secret")
    world.uninstall(space)


def tls_and_failures(world: World) -> None:
    space, world = "resources-tls", world.with_helm_3()
    _prepare(world, space)
    with Issuer(world.api, world.spaces) as issuer:
        issuer.give(space, "server")
        issuer.give(space, "client")
    role = "--set=apply.resources.roles[0].name=reader"
    _deploy(world.install, space, WITH_TLS, role)
    _expect_failure(world, space, WITH_TLS, "roles[0].nmae", "--set=apply.resources.roles[0].nmae=reader")
    wrong = "--set=apply.password.name=shop-login,apply.password.key=password,apply.timeoutSeconds=5"
    _expect_failure(world, space, WITH_TLS, "(401)", role, wrong)
    _deploy(world.upgrade, space, WITH_TLS, "--set=apply.prune=true")
    expect("1 to delete" in _log(world, space), "the last resource was not pruned")
    world.uninstall(space)


def wait_for_a_rolling_upgrade(world: World) -> None:
    """The pods start with the binary that OLD_BIN names, or else with the current one."""
    space = "resources-old"
    _prepare(world, space)
    world.install(space, *SHORT_DRAIN, f"--set=image.tag={'previous' if os.environ.get('OLD_BIN') else 'other'}")
    world.await_rollout(space)
    _deploy(world.upgrade, space, FIRST)
    world.await_rollout(space)
    _expect_streams(world, space, {"ORDERS": (["orders.>"], 0)})
    world.uninstall(space)


def _prepare(world: World, space: str) -> None:
    world.namespace(space)
    secret = {"metadata": {"name": "shop-login"}, "stringData": {"password": SHOP.password}}
    world.api.create("Secret", space, {"apiVersion": "v1", "kind": "Secret", **secret})


def _deploy(command: Callable[..., None], space: str, values: str, *arguments: str) -> None:
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(values.encode())
        command(space, *SHORT_DRAIN, "--values", file.name, *arguments)


def _expect_failure(world: World, space: str, values: str, logged: str, *arguments: str) -> None:
    expect_refusal(partial(_deploy, world.upgrade, space, values, *arguments), JOB)
    expect(logged in _log(world, space), f"the Job did not log {logged!r}")


def _log(world: World, space: str) -> str:
    return "".join(log.read_text() for log in world.kubelet.logs(space, JOB))


async def _publish(world: World, space: str) -> None:
    client = await connect(world.servers(space), SHOP)
    for number in range(2):
        await client.jetstream(timeout=30).publish(f"orders.{number}", b"order")
    await client.close()


def _expect_streams(world: World, space: str, expected: Object) -> None:
    """Compares the subjects and message counts of ORDERS and AUDIT, as the declared user sees them."""

    async def read() -> Object:
        client = await connect(world.servers(space), SHOP)
        streams = await client.jetstream(timeout=30).streams_info()
        await client.close()
        declared = [info for info in streams if info.config.name in ("ORDERS", "AUDIT")]
        return {info.config.name: (info.config.subjects, info.state.messages) for info in declared}

    found = asyncio.run(read())
    expect(found == expected, f"unexpected streams: {json.dumps(found)}")
