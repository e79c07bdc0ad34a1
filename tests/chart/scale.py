"""One node grows to three or five, the first one dies, all but it go, and some come back: everything is there."""

import asyncio

from api import until
from load import connect, stored
from world import SHORT_DRAIN, World, expect

MESSAGES = 500


def nodes_come_and_go(world: World, *, up_to: int) -> None:
    space = f"scale-{up_to}"
    world.namespace(space)
    world.install(space, *SHORT_DRAIN, "--set", "replicas=1")
    world.await_rollout(space)
    first = world.pods(space)["mainstem-0"]["metadata"]["uid"]
    asyncio.run(_store(world, space, "KEPT"))

    _to(world, space, 3)
    asyncio.run(_have_replicas(world, space, 3))
    if up_to == 5:
        _to(world, space, 5)
        world.mainstem(space, "cluster", "rebalance")
        for node in ("mainstem-4", "mainstem-3"):
            world.mainstem(space, "cluster", "drain", node)
        _to(world, space, 3)
    expect(world.pods(space)["mainstem-0"]["metadata"]["uid"] == first, "the first node was restarted to add others")
    _check(world, space)

    world.kubelet.pod(space, "mainstem-0").cut()
    until("the first node is out of service", lambda: len(world.servers(space)) == 2)
    _check(world, space)
    world.kubelet.pod(space, "mainstem-0").mend()
    world.await_rollout(space)

    # Back to one: what has three replicas gets one, and the others hand over what they have.
    asyncio.run(_have_replicas(world, space, 1))
    for node in ("mainstem-2", "mainstem-1"):
        world.mainstem(space, "cluster", "drain", node)
    _to(world, space, 1)
    _check(world, space)
    # What there is of the cluster decides by itself.
    asyncio.run(_store(world, space, "LATER"))

    # The others come back with the disks that they had, and take their part again when they are told to.
    _to(world, space, 3)
    for node in ("mainstem-1", "mainstem-2"):
        world.mainstem(space, "cluster", "add", node)
    asyncio.run(_have_replicas(world, space, 3))
    _check(world, space)
    world.uninstall(space)


def _to(world: World, space: str, replicas: int) -> None:
    world.upgrade(space, *SHORT_DRAIN, "--set", f"replicas={replicas}")
    world.await_rollout(space)


def _check(world: World, space: str) -> None:
    found = asyncio.run(_read(world, space))
    expect(found == [str(number) for number in range(MESSAGES)], f"{len(found)} of {MESSAGES} messages are there")


async def _store(world: World, space: str, name: str) -> None:
    client = await connect(world.servers(space), world.login(space, "app"))
    stream = client.jetstream(timeout=30)
    await stream.add_stream(name=name, subjects=[name])
    for number in range(MESSAGES):
        await stream.publish(name, str(number).encode())
    await client.close()


async def _have_replicas(world: World, space: str, replicas: int) -> None:
    client = await connect(world.servers(space), world.login(space, "app"))
    context = client.jetstream(timeout=30)
    await context.update_stream(name="KEPT", subjects=["KEPT"], num_replicas=replicas)
    async with asyncio.timeout(300):
        while True:
            cluster = (await context.stream_info("KEPT")).cluster
            others = (cluster and cluster.replicas) or []
            if len(others) == replicas - 1 and all(other.current for other in others):
                break
            await asyncio.sleep(0.1)
    await client.close()


async def _read(world: World, space: str) -> list[str]:
    client = await connect(world.servers(space), world.login(space, "app"))
    found = await stored(client, "KEPT")
    await client.close()
    return found
