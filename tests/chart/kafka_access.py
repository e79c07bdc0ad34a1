"""A Kafka consumer group works over TLS, with host name verification, from inside and outside the pod network."""

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path

from api import Object
from balancer import ADDRESSES, HOSTNAME, Balancers
from issuer import Issuer
from network import OUTSIDE, node_address, run_client
from world import RELEASE, World, expect

CLIENT = Path(__file__).with_name("kafka_client.py")
PODS = [f"{RELEASE}-{index}" for index in range(3)]


def named_load_balancers(world: World) -> None:
    host = "kafka-{index}.example.com"
    values = {
        "externalKafka": {"enabled": True, "host": host, "annotations": {HOSTNAME: host}},
        "tls": {"clients": {"issuer": {"name": "authority"}}},
        "zone": {"nodeLabel": "example.com/rack"},
    }
    _check(world, "kafka", values, lambda pod, _: f"kafka-{pod['metadata']['name'][-1]}.example.com:9094")


def discovered_load_balancers(world: World) -> None:
    def address(_: Object, service: Object) -> str:
        return f"{service['status']['loadBalancer']['ingress'][0]['ip']}:9094"

    _check(world, "kafka-balancers", {"externalKafka": {"enabled": True}}, address)


def node_ports(world: World) -> None:
    def address(pod: Object, _: Object) -> str:
        return f"{node_address(pod['spec']['nodeName'])}:3001{pod['metadata']['name'][-1]}"

    values = {"externalKafka": {"enabled": True, "type": "NodePort", "firstNodePort": 30010}}
    _check(world, "kafka-node-ports", values, address)


def _check(world: World, space: str, values: Object, external_address: Callable[[Object, Object], str]) -> None:
    values = {"tls": {"clients": {"secret": "given"}}, "config": {"kafka": {"tls": {"plaintext_port": 9091}}}} | values
    label = values.get("zone", {}).get("nodeLabel", "topology.kubernetes.io/zone")
    zones = {node["metadata"]["name"]: node["metadata"]["labels"][label] for node in world.api.list("Node")}
    world.namespace(space)
    with Issuer(world.api, world.spaces) as issuer:
        issuer.give(space, "given", *ADDRESSES, *map(node_address, zones))
        world.install(space, "--set-json", json.dumps(values), "--set", "spread.zones=required")
        with Balancers(world.api, space) as balancers:
            world.await_rollout(space)
            login, pods = world.login(space, "app"), world.pods(space)
            racks = [zones[pods[pod]["spec"]["nodeName"]] for pod in PODS]
            expect(len(set(racks)) == 3, f"pods share a zone: {racks}")

            def consume(run: Callable[..., str], topic: str, protocol: str, bootstrap: str, brokers: list[str]) -> None:
                settings = {
                    "bootstrap.servers": bootstrap,
                    "security.protocol": protocol,
                    "ssl.ca.location": str(issuer.authority),
                    "ssl.endpoint.identification.algorithm": "https",
                    "sasl.mechanism": "PLAIN",
                    "sasl.username": login.user,
                    "sasl.password": login.password,
                }
                found = json.loads(run(CLIENT, topic, json.dumps(settings)))
                expect(found == dict(zip(brokers, racks, strict=True)), f"{topic}: brokers and racks are {found}")

            for topic, protocol, port in (("inside", "SASL_SSL", 9092), ("plaintext", "SASL_PLAINTEXT", 9091)):
                brokers = [f"{pod}.{RELEASE}-nodes.{space}.svc:{port}" for pod in PODS]
                consume(world.kubelet.network.run_inside, topic, protocol, f"{RELEASE}.{space}.svc:{port}", brokers)
            brokers = [external_address(pods[pod], world.api.get("Service", space, f"{pod}-kafka")) for pod in PODS]
            consume(partial(run_client, OUTSIDE, balancers.hosts), "outside", "SASL_SSL", brokers[0], brokers)
    world.uninstall(space)
