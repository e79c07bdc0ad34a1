"""With default values, clients in the pod network can use every protocol on every pod."""

from pathlib import Path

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
    world.helm("uninstall", RELEASE, "--namespace", SPACE, "--wait")
