"""What the comparisons with RabbitMQ share: the peer, and waiting for asynchronous deliveries."""

import os
import threading
import time
from contextlib import contextmanager

from runner import CACHE, HOST, free_port, is_listening, server

PREFIX = CACHE / "rabbitmq" / "4.2.5"
ATTEMPTS = 150
_meetings = {}


@contextmanager
def start(directory, plugins="rabbitmq_stomp", settings=""):
    """Yields the AMQP port, the STOMP port, and the environment for rabbitmqctl."""
    amqp, stomp, epmd = free_port(), free_port(), free_port()
    (directory / "plugins").write_text(f"[{plugins}].")
    (directory / "rabbitmq.conf").write_text(
        f"listeners.tcp.1 = {HOST}:{amqp}\nstomp.listeners.tcp.1 = {HOST}:{stomp}\n{settings}"
    )
    env = {
        "PATH": f"{PREFIX}/bin:{os.environ['PATH']}",
        "HOME": str(directory),
        "ERL_EPMD_ADDRESS": HOST,
        "ERL_EPMD_PORT": str(epmd),
        "RABBITMQ_CONFIG_FILE": f"{directory}/rabbitmq.conf",
        "RABBITMQ_ENABLED_PLUGINS_FILE": f"{directory}/plugins",
        "RABBITMQ_MNESIA_BASE": f"{directory}/data",
        "RABBITMQ_LOG_BASE": f"{directory}/log",
        "RABBITMQ_NODENAME": "peer@localhost",
        "RABBITMQ_DIST_PORT": str(free_port()),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 1 +sbwt none -kernel inet_dist_use_interface {127,0,0,1}",
    }
    command = [PREFIX / "lib/rabbitmq/sbin/rabbitmq-server"]
    with (
        server([PREFIX / "bin/epmd"], directory, lambda: is_listening(epmd), env),
        server(command, directory, lambda: is_listening(amqp) and is_listening(stomp), env),
    ):
        yield amqp, stomp, env


def lockstep(name, port, operations, perform, observe):
    """Performs each operation on both brokers, then observes until they agree three times in a row, or never do."""
    barrier, seen = _meetings.setdefault(name, (threading.Barrier(2, timeout=60), {}))
    try:
        for operation in operations:
            result, agreed = perform(*operation), 0
            for _ in range(ATTEMPTS):
                seen[port] = observation = (result, observe())
                barrier.wait()
                agreed = agreed + 1 if all(other == observation for other in seen.values()) else 0
                barrier.wait()
                if agreed == 3:
                    break
                time.sleep(0.005 if agreed else 0.02)
            yield observation
            if not agreed:
                return
    except Exception:
        barrier.abort()
        raise
