"""What parent charts, Argo CD, Istio and OpenShift need. These checks only read rendered manifests."""

import shutil
import tempfile
from pathlib import Path

import yaml
from api import Object
from world import CHART, World

PARENT = """
apiVersion: v2
name: shop
version: 1.0.0
dependencies: [{name: mainstem, version: "*", alias: broker, condition: broker.enabled}]
"""
EVERYTHING = """
global: {imageRegistry: mirror.example.com, imagePullSecrets: [{name: mirror}]}
broker:
  enabled: true
  fullnameOverride: bus
  usersSecret: users
  clusterSecret: nodes
  commonLabels: {team: 12345678}
  image: {repository: ghcr.io/shop/mainstem, tag: 20240101, pullSecrets: [own]}
  externalKafka: {enabled: true}
  zone: {nodeLabel: rack}
  apply: {resources: {queues: [{name: jobs}]}}
  upgradeGuard: {admissionPolicy: true}
  ingress: {enabled: true, hosts: {console: mq.example.com}}
"""
AS_TYPED = """
resources: {limits: {memory: 2147483648}}
persistence: {size: 10737418240}
spread: {hosts: off, zones: off}
podDisruptionBudget: {maxUnavailable: 0}
config: {stomp: {port: off}, auth: {users: [{name: "007"}, {name: 12345678}]}}
service: {type: NodePort, nodePorts: {nats: 30422}}
merge:
  service: {ports: [{name: mqtt, nodePort: 31883}]}
  container: {env: [{name: MAINSTEM_CLUSTER_ZONE, value: a}]}
  podSpec: {securityContext: {fsGroup: null}}
"""
TLS = """
tls: {clients: {secret: given}}
externalKafka: {enabled: true}
ingress: {enabled: true, hosts: {console: a.example.com, rest: b.example.com}}
config:
  auth: {users: []}
  nats: {tls: {verify: true}}
  kafka: {tls: {verify: true, min_version: 1.3}}
  rest: {tls: {verify: false, plaintext_port: 8083}}
"""
ISSUERS = """
tls: {clients: {issuer: {name: ca}}}
issuerSecrets:
  Corp_1: {clientSecret: {name: sso, key: secret}, ca: {name: 2024, key: ca.crt}}
config:
  auth:
    users: []
    roles: [{name: app, quota: {messages_per_second: 1000000, bytes_per_second: 1MiB}}]
    issuers:
      - {name: Corp_1, url: "https://id.example.com", audiences: [mainstem], client_id: console}
      - {name: other, url: "https://other.example.com", audiences: [mainstem]}
"""
TELEMETRY = """
usersSecret: users
clusterSecret: nodes
telemetrySecrets:
  headers: {name: login, key: headers}
  ca: {name: 2024, key: ca.crt}
  cert: {name: client, key: tls.crt}
  key: {name: client, key: tls.key}
config:
  telemetry:
    endpoint: https://otel.example.com:4317
    traces: {sample: [{subject: "devices.>", ratio: 0.01}]}
"""
TIERED_STORAGE = """
usersSecret: users
clusterSecret: nodes
tieredStorageSecrets:
  accessKeyId: {name: 2024, key: id}
  secretAccessKey: {name: 2024, key: secret}
  ca: {name: store, key: ca.crt}
config: {tiered_storage: {bucket: records, endpoint: "https://s3.example.com"}}
"""
WEB_IDENTITY = """
serviceAccount: {annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::1:role/mainstem"}}
config:
  tiered_storage:
    bucket: records
    role_arn: ${AWS_ROLE_ARN}
    web_identity_token_file: ${AWS_WEB_IDENTITY_TOKEN_FILE}
"""


def conventions_hold(world: World) -> None:
    for helm in (world, world.with_helm_3()):
        _as_a_dependency(helm)
        _values_as_typed(helm)
        _tls_listeners(helm)
        _issuers(helm)
        _leaf_port(helm)
        _telemetry(helm)
        _tiered_storage(helm)


def _render(world: World, values: str, *arguments: str, chart: Path = CHART, name: str = "mainstem") -> Object:
    """The objects by KIND/NAME."""
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(values.encode())
        text = world.helm("template", name, str(chart), "--kube-version=1.30.0", "--values", file.name, *arguments)
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in yaml.safe_load_all(text) if item}


def _as_a_dependency(world: World) -> None:
    with tempfile.TemporaryDirectory() as folder:
        parent = Path(folder)
        shutil.copytree(CHART, parent / "charts/mainstem")
        (parent / "Chart.yaml").write_text(PARENT)
        openshift = "--api-versions=security.openshift.io/v1"
        objects, again = (_render(world, EVERYTHING, openshift, chart=parent) for _ in range(2))
    assert objects == again, "Argo CD would never be in sync"
    pods = [objects[name]["spec"]["template"] for name in ("StatefulSet/bus", "Job/bus-upgrade-guard", "Job/bus-apply")]
    rules = objects["NetworkPolicy/bus"]["spec"]["ingress"]
    (source,) = next(rule["from"] for rule in rules if rule["ports"] == [{"port": "console"}])
    assert source["podSelector"]["matchLabels"].items() <= pods[-1]["metadata"]["labels"].items(), source
    for item in [*objects.values(), *pods]:
        assert item["metadata"]["labels"]["team"] == "12345678", item
        assert item["metadata"].get("name", "bus").startswith("bus"), item
    for spec in (pod["spec"] for pod in [*pods, objects["Pod/bus-test"]]):
        assert spec["imagePullSecrets"] == [{"name": "mirror"}, {"name": "own"}]
        assert not {"runAsUser", "runAsGroup", "fsGroup"} & set(spec["securityContext"])
        for container in spec["containers"] + spec.get("initContainers", []):
            assert container["image"] == "mirror.example.com/shop/mainstem:20240101"
    for service in ("Service/bus", "Service/bus-nodes"):
        protocols = {port["name"]: port["appProtocol"] for port in objects[service]["spec"]["ports"]}
        assert protocols.items() >= {"nats": "tcp", "kafka": "tcp", "console": "http"}.items(), protocols


def _values_as_typed(world: World) -> None:
    objects = _render(world, AS_TYPED, "--namespace=2024", name="7")
    assert {item["metadata"]["namespace"] for item in objects.values()} == {"2024"}
    assert set(objects["Secret/mainstem-7-users"]["data"]) == {"007", "12345678"}
    config = yaml.safe_load(objects["Secret/mainstem-7-config"]["stringData"]["mainstem.yaml"])
    assert "streams" not in config
    assert config["auth"]["users"][1] == {"name": 12345678, "password_file": "/etc/mainstem/users/12345678"}
    assert config["stomp"]["enabled"] is False
    assert objects["PodDisruptionBudget/mainstem-7"]["spec"]["maxUnavailable"] == 0
    ports = objects["Service/mainstem-7"]["spec"]["ports"]
    assert [(port["port"], port["nodePort"]) for port in ports if "nodePort" in port] == [(1883, 31883), (4222, 30422)]
    spec = objects["StatefulSet/mainstem-7"]["spec"]
    assert spec["volumeClaimTemplates"][0]["spec"]["resources"]["requests"] == {"storage": "10737418240"}
    pod = spec["template"]["spec"]
    assert not {"affinity", "topologySpreadConstraints"} & set(pod)
    assert "fsGroup" not in pod["securityContext"]
    zones = [variable for variable in pod["containers"][0]["env"] if variable["name"] == "MAINSTEM_CLUSTER_ZONE"]
    assert zones == [{"name": "MAINSTEM_CLUSTER_ZONE", "value": "a"}]


def _tls_listeners(world: World) -> None:
    objects = _render(world, TLS)
    config = yaml.safe_load(objects["Secret/mainstem-config"]["stringData"]["mainstem.yaml"])
    assert config["kafka"]["external"]["tls"] == config["kafka"]["tls"]
    assert config["http"]["tls"]["verify"], "the HTTP gateway bypasses client certificates"
    assert not config["rest"]["tls"]["verify"]
    assert config["nats"]["host"] == "0.0.0.0", "without users, NATS would listen on loopback only"
    assert "b.example.com" in config["rest"]["allowed_hosts"]
    for listener, port, protocol in (("console", "console", "HTTPS"), ("rest", "rest-plain", None)):
        ingress = objects[f"Ingress/mainstem-{listener}"]
        assert ingress["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["port"] == {"name": port}
        assert ingress["metadata"]["annotations"].get("nginx.ingress.kubernetes.io/backend-protocol") == protocol


def _mounted_keys(objects: Object) -> dict[str, tuple[str, str]]:
    """The Secret and key behind each file that is mounted on its own."""
    pod = objects["StatefulSet/mainstem"]["spec"]["template"]["spec"]
    mounts = {mount["name"]: mount["mountPath"] for mount in pod["containers"][0]["volumeMounts"]}
    return {
        f"{mounts[volume['name']]}/{item['path']}": (volume["secret"]["secretName"], item["key"])
        for volume in pod["volumes"]
        for item in volume.get("secret", {}).get("items", [])
    }


def _telemetry(world: World) -> None:
    objects = _render(world, TELEMETRY)
    telemetry = yaml.safe_load(objects["Secret/mainstem-config"]["stringData"]["mainstem.yaml"])["telemetry"]
    assert telemetry["traces"]["sample"] == [{"subject": "devices.>", "ratio": 0.01}]
    assert _mounted_keys(objects) == {
        telemetry["headers_file"]: ("login", "headers"),
        telemetry["tls"]["ca_file"]: ("2024", "ca.crt"),
        telemetry["tls"]["cert_file"]: ("client", "tls.crt"),
        telemetry["tls"]["key_file"]: ("client", "tls.key"),
    }
    changed = _render(world, TELEMETRY, "--set=config.telemetry.protocol=grpc")
    assert changed["StatefulSet/mainstem"] == objects["StatefulSet/mainstem"], "a reload would have been enough"


def _tiered_storage(world: World) -> None:
    def section(objects: Object) -> Object:
        return yaml.safe_load(objects["Secret/mainstem-config"]["stringData"]["mainstem.yaml"])["tiered_storage"]

    objects = _render(world, TIERED_STORAGE)
    settings = section(objects)
    assert _mounted_keys(objects) == {
        settings["secret_access_key_file"]: ("2024", "secret"),
        settings["ca_file"]: ("store", "ca.crt"),
    }
    variables = objects["StatefulSet/mainstem"]["spec"]["template"]["spec"]["containers"][0]["env"]
    (key_id,) = (variable for variable in variables if settings["access_key_id"] == "${" + variable["name"] + "}")
    assert key_id["valueFrom"] == {"secretKeyRef": {"name": "2024", "key": "id"}}
    changed = _render(world, TIERED_STORAGE, "--set=config.tiered_storage.memory=1GiB")
    assert changed["StatefulSet/mainstem"] != objects["StatefulSet/mainstem"], "a reload does not apply this section"

    objects = _render(world, WEB_IDENTITY)
    assert section(objects) == yaml.safe_load(WEB_IDENTITY)["config"]["tiered_storage"]
    assert "eks.amazonaws.com/role-arn" in objects["ServiceAccount/mainstem"]["metadata"]["annotations"]


def _leaf_port(world: World) -> None:
    def render(leafnodes: str) -> tuple[Object, list[str], list[str]]:
        given = f"config: {{cluster: {{name: edge}}, leafnodes: {leafnodes}}}"
        objects = _render(world, "tls: {clients: {issuer: {name: ca}}}\n" + given)
        config = yaml.safe_load(objects["Secret/mainstem-config"]["stringData"]["mainstem.yaml"])
        ports = [port["name"] for port in objects["Service/mainstem"]["spec"]["ports"]]
        return config["leafnodes"], ports, objects["Certificate/mainstem-clients"]["spec"]["dnsNames"]

    config, ports, _ = render("{port: 7422}")
    assert "leafnodes" in ports and config["no_advertise"] and config["tls"]["cert_file"], config
    assert config["host"] == "0.0.0.0", config
    config, _, names = render("{port: 7422, advertise: 'hub.example.com:443'}")
    assert "no_advertise" not in config and "hub.example.com" in names, names
    for closed in ("{port: off}", "{remotes: [{urls: [hub]}]}"):
        config, ports, _ = render(closed)
        assert "leafnodes" not in ports and "tls" not in config, config


def _issuers(world: World) -> None:
    objects = _render(world, ISSUERS)
    auth = yaml.safe_load(objects["Secret/mainstem-config"]["stringData"]["mainstem.yaml"])["auth"]
    assert auth["roles"][0]["quota"] == {"messages_per_second": 1000000, "bytes_per_second": "1MiB"}
    files = _mounted_keys(objects)
    corp, other = auth["issuers"]
    assert files == {corp["client_secret_file"]: ("sso", "secret"), corp["ca_file"]: ("2024", "ca.crt")}
    assert set(other) == {"name", "url", "audiences"}
    command = objects["Pod/mainstem-test"]["spec"]["containers"][0]["command"]
    assert command == ["mainstem", "version"], "`helm test` would connect without credentials"
