"""Three nodes are installed, upgraded one after the other under load, and taken back to what they were."""

import asyncio
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import nats.errors
from api import until
from load import PUBLISHERS, STREAM, Load, connect, stored
from world import RELEASE, World, expect

SPACE = "upgrade"
QUICK = ("--set", "terminationGracePeriodSeconds=15,preStopSeconds=2,config.reload_interval=1s")
FIRST_MESSAGES = {f"{publisher}-0" for publisher in range(PUBLISHERS)}
USERS = [{"name": "app"}, {"name": "late"}, {"name": "sys", "account": "$SYS"}]
WITH_LATE = (*QUICK, "--set-json", f"config.auth.users={json.dumps(USERS)}")


def nothing_is_lost(world: World) -> None:
    world.namespace(SPACE)
    world.install(SPACE, *QUICK)
    world.await_rollout(SPACE)
    hosts = {pod["spec"]["nodeName"] for pod in world.pods(SPACE).values()}
    expect(len(hosts) == 3, f"nodes share machines: {hosts}")
    world.test(SPACE)
    secret = world.api.get("Secret", SPACE, f"{RELEASE}-cluster")["data"]

    with under_load(world, SPACE):
        _add_user(world)
        replace_pods(world, SPACE, lambda: world.upgrade(SPACE, *WITH_LATE, "--set", "config.nats.max_payload=2MiB"))
        expect(asyncio.run(_max_payload(world)) == 2 << 20, "the new configuration is not in effect")
        replace_pods(world, SPACE, lambda: world.helm("rollback", RELEASE, "--namespace", SPACE))
        expect(asyncio.run(_max_payload(world)) == 1 << 20, "the old configuration is not in effect")
    world.uninstall(SPACE)
    expect(world.api.get("Secret", SPACE, f"{RELEASE}-cluster")["data"] == secret, "the nodes' secret was not kept")


@contextmanager
def under_load(world: World, space: str, *, with_outage: bool = False) -> Iterator[Load]:
    """Every acknowledged message must be stored once. Only an outage may turn clients away."""
    asyncio.run(_make_stream(world, space))
    load = Load(lambda: world.servers(space), world.login(space, "app"))
    load.start()
    try:
        until("every publisher has an acknowledgement", lambda: load.acknowledged >= FIRST_MESSAGES)
        yield load
    finally:
        load.stop()
    away = load.turned_away
    expect(with_outage or not away, f"{len(away)} of {load.visits} clients found no server: {away[:3]}")
    found = asyncio.run(_stored(world, space))
    lost = load.acknowledged.difference(found)
    expect(not lost, f"{len(lost)} of {len(load.acknowledged)} messages are lost")
    expect(len(found) == len(set(found)), "messages are there twice")
    print(f"{space}: {len(load.acknowledged)} messages were acknowledged, {load.visits} clients came", flush=True)


def _add_user(world: World) -> None:
    """Somebody new can log in soon. No pod is replaced for it, and nobody gets another password."""
    pods, app = world.pod_ids(SPACE), world.login(SPACE, "app")
    world.upgrade(SPACE, *WITH_LATE)
    until("the new user can log in", lambda: asyncio.run(_can_log_in(world, "late")))
    expect(world.pod_ids(SPACE) == pods, "pods were replaced for a new user")
    expect(world.login(SPACE, "app") == app, "an upgrade made other passwords")


def replace_pods(world: World, space: str, change: Callable[[], object]) -> None:
    """All pods are replaced, and at most one is away at any moment."""
    old = world.pod_ids(space)

    def is_done() -> bool:
        expect(len(world.servers(space)) >= 2, "two nodes are away at once")
        return world.is_rolled_out(space) and not world.pod_ids(space) & old

    change()
    until("all pods are replaced", is_done)


async def _can_log_in(world: World, user: str) -> bool:
    try:
        for server in world.servers(SPACE):
            client = await connect([server], world.login(SPACE, user), stays=False)
            await client.close()
        return True
    except nats.errors.Error:
        return False


async def _make_stream(world: World, space: str) -> None:
    client = await connect(world.servers(space), world.login(space, "app"))
    await client.jetstream(timeout=30).add_stream(name=STREAM, subjects=["load.>"], num_replicas=3)
    await client.close()


async def _max_payload(world: World) -> int:
    client = await connect(world.servers(SPACE), world.login(SPACE, "app"))
    size = client.max_payload
    await client.close()
    return size


async def _stored(world: World, space: str) -> list[str]:
    client = await connect(world.servers(space), world.login(space, "app"))
    found = await stored(client)
    await client.close()
    return found
