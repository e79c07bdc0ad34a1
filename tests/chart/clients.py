"""With default values, clients in the pod network can use every protocol and the console on every pod."""

import json
from contextlib import closing
from dataclasses import asdict
from http.client import HTTPConnection
from pathlib import Path

from api import until
from world import RELEASE, World, expect

SPACE = "clients"
PROTOCOLS = Path(__file__).parents[1] / "manual/protocols.py"


def every_node_serves_five_protocols(world: World) -> None:
    world.namespace(SPACE)
    world.install(SPACE)
    world.await_rollout(SPACE)
    ports = {port["name"]: port["port"] for port in world.api.get("Service", SPACE, RELEASE)["spec"]["ports"]}
    native = {"nats": 4222, "mqtt": 1883, "amqp": 5672, "stomp": 61613, "kafka": 9092}
    expect(ports == native | {"http": 8090, "rest": 8082, "registry": 8081, "console": 9080}, f"Service: {ports}")
    login = world.login(SPACE, "app")
    pods = [f"{pod}.{RELEASE}-nodes.{SPACE}.svc" for pod in world.pods(SPACE)]
    world.kubelet.network.run_inside(PROTOCOLS, login.user, login.password, *pods)
    _check_console(world)
    world.helm("uninstall", RELEASE, "--namespace", SPACE, "--wait")


def _check_console(world: World) -> None:
    """Sends the requests as an Ingress that terminates TLS would: with the public host name, to any pod."""
    headers = {"Host": "mq.example.com", "Origin": "https://mq.example.com", "X-Mainstem-Console": "1"}

    def request(server: str, method: str, path: str, body: str | None = None) -> tuple[int, bytes]:
        with closing(HTTPConnection(server, 9080, timeout=60)) as connection:
            connection.request(method, path, body, headers | {"Content-Type": "application/json"})
            response = connection.getresponse()
            if response.status == 204:
                headers["Cookie"] = response.headers["Set-Cookie"].split(";")[0]
            return response.status, response.read()

    servers, queues = world.servers(SPACE), "/api/v1/queues?account=$G"
    expect(request(servers[0], "GET", "/")[0] == 200, "the console's page is not public")
    expect(request(servers[0], "GET", queues)[0] == 401, "the API does not ask for a login")
    status, body = request(servers[0], "POST", "/api/v1/login", json.dumps(asdict(world.login(SPACE, "sys"))))
    expect(status == 204, f"login: {status} {body!r}")
    until("all pods list the queues", lambda: all(b"amqp0" in request(pod, "GET", queues)[1] for pod in servers), 60)
