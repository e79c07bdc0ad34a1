"""The CRDs that the chart uses, with only the fields that it sets: any other field is refused."""

from api import Api, Object

TEXT: Object = {"type": "string"}


def _map(required: str = "", **fields: Object) -> Object:
    return {"type": "object", "properties": fields, "required": required.split()}


def _list(items: Object) -> Object:
    return {"type": "array", "items": items}


CERTIFICATE = _map(
    "secretName issuerRef",
    secretName=TEXT,
    issuerRef=_map("name", name=TEXT, kind=TEXT, group=TEXT),
    dnsNames=_list(TEXT),
    ipAddresses=_list(TEXT),
    usages=_list({"type": "string", "enum": ["server auth", "client auth"]}),
    privateKey=_map(
        algorithm={"type": "string", "enum": ["RSA", "ECDSA", "Ed25519"]},
        size={"type": "integer"},
        rotationPolicy={"type": "string", "enum": ["Never", "Always"]},
    ),
)

SERVICE_MONITOR = _map(
    "selector endpoints",
    jobLabel=TEXT,
    selector=_map(matchLabels={"type": "object", "additionalProperties": TEXT}),
    endpoints=_list(
        _map(
            port=TEXT,
            path=TEXT,
            interval=TEXT,
            scheme=TEXT,
            tlsConfig=_map(serverName=TEXT, ca=_map(secret=_map("key", name=TEXT, key=TEXT))),
        )
    ),
)

TEXTS: Object = {"type": "object", "additionalProperties": TEXT}
ALERT = _map("alert expr", alert=TEXT, expr=TEXT, labels=TEXTS, annotations=TEXTS, **{"for": TEXT})
PROMETHEUS_RULE = _map("groups", groups=_list(_map("name rules", name=TEXT, rules=_list(ALERT))))


def define(api: Api) -> None:
    _define(api, "cert-manager.io", "Certificate", CERTIFICATE)
    _define(api, "monitoring.coreos.com", "ServiceMonitor", SERVICE_MONITOR)
    _define(api, "monitoring.coreos.com", "PrometheusRule", PROMETHEUS_RULE)


def _define(api: Api, group: str, kind: str, specification: Object) -> None:
    plural = f"{kind.lower()}s"
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "schema": {"openAPIV3Schema": _map("spec", spec=specification)},
    }
    item: Object = {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "versions": [version],
            "names": {"kind": kind, "plural": plural, "singular": kind.lower()},
        },
    }
    api.create("CustomResourceDefinition", "", item)
