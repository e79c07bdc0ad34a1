"""One release is a hub with TLS, and another its leaf, with a password and the CA from Secrets."""

import base64
import json
import tempfile

from api import Object, until
from issuer import Issuer
from world import RELEASE, SHORT_DRAIN, World, expect

HUB, LEAF = "leaf-hub", "leaf-edge"
HUB_VALUES = """
replicas: 1
tls: {clients: {issuer: {name: ca}}}
networkPolicy: {leafnodesFrom: [{ipBlock: {cidr: 10.0.0.0/8}}]}
config:
  leafnodes: {port: 7422}
  auth: {users: [{name: edge, allowed_connection_types: [LEAFNODE]}, {name: sys, account: $SYS}]}
"""
LEAF_VALUES = f"""
replicas: 1
leafSecrets: [hub]
config:
  reload_interval: 1s
  cluster: {{name: edge}}
  leafnodes:
    remotes:
      - urls: ["tls://{RELEASE}.{HUB}.svc:7422"]
        user: edge
        password_file: /etc/mainstem/leaf/hub/password
        tls: {{ca_file: /etc/mainstem/leaf/hub/ca.crt}}
"""


def a_leaf_links_to_a_hub(world: World) -> None:
    with Issuer(world.api, world.spaces):
        world.namespace(HUB)
        _apply(world, "install", HUB, HUB_VALUES)
        world.await_rollout(HUB)
    rules = world.api.call("GET", f"/apis/networking.k8s.io/v1/namespaces/{HUB}/networkpolicies/{RELEASE}")
    sources = [rule.get("from") for rule in rules["spec"]["ingress"] if "leafnodes" in json.dumps(rule["ports"])]
    expect(sources == [[{"ipBlock": {"cidr": "10.0.0.0/8"}}]], f"sources of the leaf port: {sources}")

    world.namespace(LEAF)
    data = {
        "password": base64.b64encode(world.login(HUB, "edge").password.encode()).decode(),
        "ca.crt": world.api.get("Secret", HUB, f"{RELEASE}-clients-tls")["data"]["ca.crt"],
    }
    world.api.create("Secret", LEAF, {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "hub"}, "data": data})
    _apply(world, "install", LEAF, LEAF_VALUES)
    world.await_rollout(LEAF)
    until("the leaf has a link over TLS", lambda: any(link.get("tls") for link in _links(world)), 60)

    pods = world.pod_ids(LEAF)
    _apply(world, "upgrade", LEAF, LEAF_VALUES + "        disabled: true\n")
    until("the remote is disabled", lambda: [link.get("state") for link in _links(world)] == ["disabled"], 60)
    expect(world.pod_ids(LEAF) == pods, "a changed remote replaced the pod")
    for space in (LEAF, HUB):
        world.uninstall(space)


def _apply(world: World, verb: str, space: str, values: str) -> None:
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(values.encode())
        getattr(world, verb)(space, *SHORT_DRAIN, "--values", file.name)


def _links(world: World) -> list[Object]:
    return json.loads(world.mainstem(LEAF, "leaf", "ls", "--json"))
