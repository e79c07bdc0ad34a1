"""Clients that go on while nodes come and go: what was acknowledged to them, and who found no server."""

import asyncio
import random
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field

import nats
import nats.errors
from nats.aio.client import Client
from nats.js.api import ConsumerConfig, DeliverPolicy

STREAM = "LOAD"
PUBLISHERS = 4
# What sends clients to the pods of a Service hears of changes a moment later.
NEWS_S = 0.5
PATIENCE_S = 30
CONNECT_S = 10


@dataclass(frozen=True)
class Login:
    user: str
    password: str


async def connect(addresses: list[str], login: Login, *, stays: bool = True) -> Client:
    """One that stays goes to another server by itself when it is cut."""
    servers = [f"nats://{address}:4222" for address in addresses]
    # The library tries a server that refuses it for ever.
    connecting = nats.connect(
        servers,
        user=login.user,
        password=login.password,
        allow_reconnect=stays,
        max_reconnect_attempts=-1,
        reconnect_time_wait=0.1,
        connect_timeout=5,
        error_cb=_ignore,
    )
    return await asyncio.wait_for(connecting, CONNECT_S)


async def _ignore(_: Exception) -> None:
    """The publishers notice what concerns them."""


@dataclass
class Load:
    """Publishes to a stream, and visits the Service, until it is told to stop."""

    addresses: Callable[[], list[str]]
    login: Login
    acknowledged: set[str] = field(default_factory=set)
    visits: int = 0
    turned_away: list[str] = field(default_factory=list)
    _is_over: threading.Event = field(default_factory=threading.Event)
    _pool: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(1))
    _running: Future[None] | None = None

    def start(self) -> None:
        self._running = self._pool.submit(lambda: asyncio.run(self._run()))

    def stop(self) -> None:
        """Raises what its clients ended with, if they did."""
        self._is_over.set()
        if self._running:
            self._running.result()

    async def _run(self) -> None:
        await asyncio.gather(self._visit(), *(self._publish(number) for number in range(PUBLISHERS)))

    async def _publish(self, publisher: int) -> None:
        client = await connect(await asyncio.to_thread(self.addresses), self.login)
        stream = client.jetstream(timeout=2)
        number = 0
        while not self._is_over.is_set():
            name = f"{publisher}-{number}"
            try:
                await stream.publish(f"load.{publisher}", name.encode(), headers={"Nats-Msg-Id": name})
            except TimeoutError, nats.errors.Error, OSError:
                # Unknown: once more, with the same id.
                await asyncio.sleep(0.05)
                continue
            self.acknowledged.add(name)
            number += 1
            await asyncio.sleep(0.005)
        with suppress(OSError):
            # It may be between two servers.
            await asyncio.wait_for(client.close(), PATIENCE_S)

    async def _visit(self) -> None:
        """New clients come all the time, each to one of the servers that the Service has."""
        while not self._is_over.is_set():
            known = await asyncio.to_thread(self.addresses)
            end = asyncio.get_running_loop().time() + NEWS_S
            while asyncio.get_running_loop().time() < end:
                address = random.choice(known) if known else "nobody"
                try:
                    client = await connect([address], self.login, stays=False)
                    await client.flush(PATIENCE_S)
                    await client.close()
                except (TimeoutError, nats.errors.Error, OSError) as error:
                    self.turned_away.append(f"{address}: {error!r}")
                self.visits += 1
                await asyncio.sleep(0.05)


async def stored(client: Client, stream: str = STREAM) -> list[str]:
    """The messages of a stream, in their order."""
    context = client.jetstream(timeout=PATIENCE_S)
    count = (await context.stream_info(stream)).state.messages
    config = ConsumerConfig(deliver_policy=DeliverPolicy.ALL)
    subscription = await context.subscribe("", stream=stream, ordered_consumer=True, config=config)
    found = [(await subscription.next_msg(timeout=PATIENCE_S)).data.decode() for _ in range(count)]
    await subscription.unsubscribe()
    return found
