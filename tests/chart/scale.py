"""One node grows to three and five, the first one dies, all but it go, and some come back: everything is there."""

import asyncio

from api import until
from load import connect, stored
from world import SHORT_DRAIN, World, expect

SPACE = "scale"
MESSAGES = 500


def nodes_come_and_go(world: World) -> None:
    world.namespace(SPACE)
    world.install(SPACE, *SHORT_DRAIN, "--set", "replicas=1")
    world.await_rollout(SPACE)
    first = world.pods(SPACE)["mainstem-0"]["metadata"]["uid"]
    asyncio.run(_store(world, "KEPT"))

    _to(world, 3)
    asyncio.run(_have_replicas(world, 3))
    _to(world, 5)
    world.mainstem(SPACE, "cluster", "rebalance")
    expect(world.pods(SPACE)["mainstem-0"]["metadata"]["uid"] == first, "the first node was restarted to add others")

    for node in ("mainstem-4", "mainstem-3"):
        world.mainstem(SPACE, "cluster", "drain", node)
    _to(world, 3)
    _check(world)

    world.kubelet.pod(SPACE, "mainstem-0").cut()
    until("the first node is out of service", lambda: len(world.servers(SPACE)) == 2)
    _check(world)
    world.kubelet.pod(SPACE, "mainstem-0").mend()
    world.await_rollout(SPACE)

    # Back to one: what has three replicas gets one, and the others hand over what they have.
    asyncio.run(_have_replicas(world, 1))
    for node in ("mainstem-2", "mainstem-1"):
        world.mainstem(SPACE, "cluster", "drain", node)
    _to(world, 1)
    _check(world)
    # What there is of the cluster decides by itself.
    asyncio.run(_store(world, "LATER"))

    # The others come back with the disks that they had, and take their part again when they are told to.
    _to(world, 3)
    for node in ("mainstem-1", "mainstem-2"):
        world.mainstem(SPACE, "cluster", "add", node)
    asyncio.run(_have_replicas(world, 3))
    _check(world)
    world.uninstall(SPACE)


def _to(world: World, replicas: int) -> None:
    world.upgrade(SPACE, *SHORT_DRAIN, "--set", f"replicas={replicas}")
    world.await_rollout(SPACE)


def _check(world: World) -> None:
    found = asyncio.run(_read(world))
    expect(found == [str(number) for number in range(MESSAGES)], f"{len(found)} of {MESSAGES} messages are there")


async def _store(world: World, name: str) -> None:
    client = await connect(world.servers(SPACE), world.login(SPACE, "app"))
    stream = client.jetstream(timeout=30)
    await stream.add_stream(name=name, subjects=[name])
    for number in range(MESSAGES):
        await stream.publish(name, str(number).encode())
    await client.close()


async def _have_replicas(world: World, replicas: int) -> None:
    client = await connect(world.servers(SPACE), world.login(SPACE, "app"))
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


async def _read(world: World) -> list[str]:
    client = await connect(world.servers(SPACE), world.login(SPACE, "app"))
    found = await stored(client, "KEPT")
    await client.close()
    return found
