"""Follows the trace of one order of the event-bus example through all five protocols, on three nodes."""

import difflib
import json
import os
import shlex
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import Queue
from urllib.error import HTTPError, URLError
from urllib.request import urlopen

import stomp
import yaml
from clusters import start_cluster
from shell import ROOT, TIMEOUT, Job, until

EXAMPLE = ROOT / "deploy/examples/event-bus"
# The variable that each service takes its port from, in starting order. The page is on n1.
SERVICES = {
    "notifier": "AMQP_PORT=14302",
    "scale": "MQTT_PORT=14201",
    "inventory": "KAFKA_PORT=14500",
    "payments": "KAFKA_PORT=14501",
    "pricing": "NATS_PORT=14002",
}
CUSTOMER = {"name": "Ada Lovelace", "email": "ada@example.com", "country": "US"}
ORDER = {"order": "WEB-1", "customer": CUSTOMER, "product": "kettle", "quantity": 1, "card": "valid"}
PASSWORD = "correct horse"
TREE = """\
receive stomp checkout.WEB-1 on n1
  commit UNPRICED
    deliver nats UNPRICED (pricing) on n3
      ack UNPRICED
  commit orders
  deliver stomp shop.orders.WEB-1 on n1
  pricing: process shop.orders.*
    deliver stomp shop.prices.WEB-1 on n1
    payments: process prices
      deliver stomp shop.payments.WEB-1 on n1
      inventory: process payments
        commit MQTT sessions
          deliver mqtt MQTT sessions (scale) on n2
            ack mqtt MQTT sessions (scale) on n2
        deliver stomp shop.inventory.WEB-1 on n1
        receive kafka inventory (inventory)
          commit inventory
        scale: process shop/inventory/+
          deliver stomp shop.parcels.WEB-1 on n1
          notifier: process notifications
            deliver stomp shop.notifications.WEB-1 on n1
            receive amqp shop.notifications.WEB-1 (notifier) on n3
          receive mqtt shop.parcels.WEB-1 (scale) on n2
            commit notifications
              deliver amqp notifications (notifier) on n3
                ack notifications
      receive kafka payments (payments)
        commit payments
          deliver kafka payments (inventory)
            ack kafka payments (inventory)
    receive nats shop.prices.WEB-1 (pricing) on n3
      commit prices
        deliver kafka prices (payments)
          ack kafka prices (payments)
    receive nats tax.US (pricing) on n3
      deliver nats tax.US on n3
"""


def start_receiver() -> tuple[str, list[dict]]:
    """Returns the endpoint, and a list that grows as spans arrive."""
    command = [sys.executable, ROOT / "tests/clients/python/otlp_receiver.py"]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    port = json.loads(process.stdout.readline())["http"]
    spans = []

    def read() -> None:
        for line in map(json.loads, process.stdout):
            if line["is"] == "span":
                spans.append(line)

    threading.Thread(target=read, daemon=True).start()
    return f"http://127.0.0.1:{port}", spans


def in_receiver() -> None:
    endpoint, spans = start_receiver()
    trace_id = place_order(endpoint)
    check(lambda: [span for span in spans if span["trace_id"] == trace_id])


def in_jaeger() -> None:
    jaeger = Job(f"exec {shlex.quote(os.environ['JAEGER'])} --log-level=warn")
    jaeger.until("Jaeger", lambda: query_jaeger("services") is not None)
    trace_id = place_order("http://localhost:4318")

    def spans() -> list[dict]:
        traces = query_jaeger(f"traces/{trace_id}") or []
        return [from_jaeger(span, trace["processes"]) for trace in traces for span in trace["spans"]]

    check(spans)
    (trace,) = query_jaeger(f"traces/{trace_id}")
    warnings = [warning for part in (trace, *trace["spans"]) for warning in part["warnings"] or []]
    # Jaeger suspects clock skew wherever a span ends after its parent, as a delivery does.
    assert all(warning.startswith("clock skew adjustment disabled") for warning in warnings), warnings
    assert set(query_jaeger("services")) >= {"mainstem", *SERVICES}
    assert trace_id in [found["traceID"] for found in query_jaeger("traces?service=mainstem&operation=commit+orders")]


def query_jaeger(path: str) -> list | None:
    try:
        with urlopen(f"http://127.0.0.1:16686/api/{path}", timeout=TIMEOUT) as response:
            return json.load(response)["data"] or []
    except HTTPError, URLError:
        return None


def from_jaeger(span: dict, processes: dict) -> dict:
    """Converts a span to the receiver's format."""
    process = processes[span["processID"]]
    attributes, resource = ({tag["key"]: tag["value"] for tag in part["tags"]} for part in (span, process))
    return {
        "span_id": span["spanID"],
        "parent_id": "".join(parent["spanID"] for parent in span["references"] if parent["refType"] == "CHILD_OF"),
        "name": span["operationName"],
        "start": span["startTime"] * 1000,
        "end": (span["startTime"] + span["duration"]) * 1000,
        "error": attributes.get("error"),
        "attributes": attributes,
        "resource": {"service.name": process["serviceName"], **resource},
    }


def place_order(endpoint: str) -> str:
    """Starts the example on a cluster, and does what its page does. Returns the order's trace ID."""
    os.environ.update(OTEL_EXPORTER_OTLP_ENDPOINT=endpoint, OTEL_BSP_SCHEDULE_DELAY="100")
    os.mkdir("traffic")
    os.environ.update(MAINSTEM_FIXTURES_DIR=os.path.abspath("traffic"))
    guest = {"name": "guest", "password": "guest", "admin_role": "administrator"}
    users = [guest, {"name": "page", "password": PASSWORD}]
    auth = {"no_auth_user": "guest", "users": users}
    start_cluster(yaml.dump({"auth": auth}) + (EXAMPLE / "mainstem.yaml").read_text())
    assert Job(f"bin/mainstem apply -f '{EXAMPLE}/resources.yaml' --url http://127.0.0.1:14900").wait() == 0
    shutil.copytree(EXAMPLE / "fixtures", "traffic", dirs_exist_ok=True)
    assert Job("bin/mainstem sub 'shop.orders.*' -n 1 --server 127.0.0.1:14000").wait() == 0
    services = [Job(f"{port} python3 -B '{EXAMPLE}/services/{name}.py'") for name, port in SERVICES.items()]
    for service in services:
        service.until("a service", lambda service=service: "ready" in service.output)

    frames = Queue()
    listener = stomp.ConnectionListener()
    listener.on_message = listener.on_error = frames.put
    page = stomp.Connection12([("127.0.0.1", 14400)])
    page.set_listener("", listener)
    page.connect("page", PASSWORD, wait=True)
    page.subscribe(f"/topic/shop.*.{ORDER['order']}", id="0")
    page.send(f"/topic/checkout.{ORDER['order']}", json.dumps(ORDER))
    steps = {}
    while len(steps) < 6:
        frame = frames.get(timeout=TIMEOUT)
        assert frame.cmd == "MESSAGE", frame
        steps[frame.headers["destination"]] = frame.headers.get("traceparent")
    assert all(steps.values()), steps
    (trace_id,) = {context.split("-")[1] for context in steps.values()}
    return trace_id


def describe(span: dict) -> str:
    attributes = span["attributes"]
    if span["resource"]["service.name"] != "mainstem":
        return f"{span['resource']['service.name']}: {span['name']}"
    protocol = attributes.get("network.protocol.name")
    words = [attributes["messaging.operation.name"], protocol, attributes.get("messaging.destination.name")]
    if recipient := attributes.get("messaging.client.id"):
        words.append(f"({recipient})")
    # Leaders, which also serve Kafka's clients, can be on any node.
    if protocol not in (None, "kafka"):
        words.append(f"on {span['resource']['service.instance.id']}")
    return " ".join(filter(None, words))


def parent_in_outline(span: dict, spans: list[dict]) -> str:
    """Removes what depends on where Kafka's leaders are."""
    for parent in (other for other in spans if other["span_id"] == span["parent_id"]):
        # A live copy by `mainstem.to` is under the record's `receive` span only on the same node.
        if describe(parent).startswith("receive kafka") and describe(span).startswith("deliver stomp"):
            return parent["parent_id"]
    return span["parent_id"]


def outline(spans: list[dict], parent_id: str = "") -> list[str]:
    """One line for each span below the parent. Siblings are sorted, because their order in time varies."""
    children = [span for span in spans if parent_in_outline(span, spans) == parent_id]
    subtrees = [[describe(span), *(f"  {line}" for line in outline(spans, span["span_id"]))] for span in children]
    return [line for subtree in sorted(subtrees) for line in subtree]


def check(fetch: Callable[[], list[dict]]) -> None:
    expected = TREE.splitlines()
    with suppress(AssertionError):
        until("the trace", lambda: outline(fetch()) == expected)
    spans = fetch()
    ids = {span["span_id"] for span in spans}
    orphans = [describe(span) for span in spans if span["parent_id"] and span["parent_id"] not in ids]
    differences = "\n".join(difflib.ndiff(expected, outline(spans)))
    assert outline(spans) == expected and not orphans, f"{differences}\nWithout a parent: {orphans}"
    assert len(ids) == len(spans), "a span was exported twice"

    starts = {span["span_id"]: span["start"] for span in spans}
    for span in spans:
        assert not span["error"] and starts.get(span["parent_id"], 0) <= span["end"] >= span["start"], span
        for private in (CUSTOMER["name"], CUSTOMER["email"], ORDER["product"], PASSWORD):
            assert private not in json.dumps(span), span
