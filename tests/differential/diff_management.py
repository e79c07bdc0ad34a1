"""RabbitMQ's management API: statuses and bodies of direct requests, and the output of RabbitMQ's own rabbitmqadmin."""

import http.client
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import closing, contextmanager
from pathlib import Path

import rabbitmq
from runner import HOST, START_TIMEOUT, free_port, is_listening

os.environ["MAINSTEM_CONFIG"] = str(Path(__file__).resolve().with_name("management.yaml"))
RABBITMQADMIN = rabbitmq.PREFIX / "lib/rabbitmq/plugins/rabbitmq_management-4.2.5/priv/www/cli/rabbitmqadmin"
HEADERS = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q=", "Content-Type": "application/json"}
# `@` stands for the sequence's name, which its virtual host and its user have.
QUEUES = ["a", "b%2Fc%20d"]  # ASCII: RabbitMQ answers 500 where an error quotes another name.
EXCHANGES = ["x", "y"]
KEYS = {"": "~", "k.1": "k.1", "k/ #~": "k%252F%2B%2523%257E"}
QUEUE = "columns=name,vhost,type,durable,auto_delete,exclusive,arguments"
EXCHANGE = "columns=name,vhost,type,durable,auto_delete,internal,arguments"
PROPERTIES = {"delivery_mode": 2, "priority": 1, "timestamp": 7, "type": "t", "headers": {"n": 1, "t": {"a": [True]}}}
COMMANDS = [
    "declare queue name=cli",
    "declare exchange name=cli type=topic",
    "declare binding source=cli destination=cli routing_key=k.*",
    'declare policy name=cli pattern=^cli$ definition={"max-length":9}',
    "publish exchange=cli routing_key=k.1 payload=hello",
    "get queue=cli",
    "purge queue name=cli",
    "export FILE",
    "delete queue name=cli",
    "import FILE",
    "list queues name durable",
    "list policies",
    "delete binding source=cli destination_type=queue destination=cli properties_key=k.%2A",
    "delete exchange name=cli",
    "list connections",
    "show overview rabbitmq_version",
    "declare vhost name=@-cli",
    "declare user name=@-cli password=secret tags=management",
    "declare permission vhost=@-cli user=@-cli configure=^a write=.* read=",
    "declare vhost_limit vhost=@-cli name=max-connections value=3",
    "delete vhost_limit vhost=@-cli name=max-connections",
    "-u @-cli -p secret -V @-cli list queues",
    "delete permission vhost=@-cli user=@-cli",
    "delete user name=@-cli",
    "-u @-cli -p secret list queues",
    "delete vhost name=@-cli",
]
HASH = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR"


@contextmanager
def start_peer(directory):
    port = free_port()
    settings = f"management.tcp.ip = {HOST}\nmanagement.tcp.port = {port}\n"
    with rabbitmq.start(directory, "rabbitmq_stomp,rabbitmq_management", settings):
        deadline = time.monotonic() + START_TIMEOUT
        while not is_listening(port) and time.monotonic() < deadline:
            time.sleep(0.1)
        yield port


def identity_operation(rng):
    """Works on a second virtual host, which it may delete."""
    tags = {"tags": rng.choice(["", "management, custom", ["monitoring", "policymaker"]])}
    user = rng.choice([{"password": "p"}, {"password_hash": HASH}, {"password_hash": ""}]) | tags
    keys = {"write": rng.choice(["", ".*", r"^(?!amq\.)"]), "read": rng.choice(["^a", "^a", "("])}
    vhost = {"description": rng.choice(["", "text"]), "tags": rng.choice(["", "a,b"])}
    limit = "vhost-limits/@-2/max-connections"
    return rng.choice(
        [
            *[("PUT", "users/@", rng.choice([user, user, user, {"password": "p"}]))] * 3,
            *[("PUT", "vhosts/@-2", vhost)] * 3,
            *[("PUT", "permissions/@-2/@", keys | {"configure": ""})] * 2,
            *[("PUT", "topic-permissions/@-2/@", keys | {"exchange": "amq.topic"})] * 2,
            ("PUT", limit, {"value": rng.randrange(3)}),
            ("GET", rng.choice(["users/@?columns=name,tags", "vhosts/@-2?columns=name,description,tags"])),
            ("GET", rng.choice(["users/@/permissions", "users/@/topic-permissions", "vhosts/@-2/topic-permissions"])),
            ("GET", rng.choice(["vhost-limits/@-2", "user-limits/@"])),
            *[(rng.choice(["GET", "DELETE"]), rng.choice(["permissions/@-2/@", "topic-permissions/@-2/@"]))] * 2,
            ("DELETE", rng.choice(["users/@", "vhosts/@-2", limit, "topic-permissions/@-2/@/amq.topic"])),
        ]
    )


def generate(rng):
    operations = [("PUT", "vhosts/@", {})]
    for number in range(80):
        queue, exchange, key = rng.choice(QUEUES), rng.choice(EXCHANGES), rng.choice(list(KEYS))
        binding = f"bindings/@/e/{exchange}/" + rng.choice([f"q/{queue}", f"q/{queue}", "e/y"])
        payload = rng.choice([(f"message {number}", "string"), ("/wD+", "base64")])
        message = {"payload": payload[0], "payload_encoding": payload[1], "properties": rng.choice([{}, PROPERTIES])}
        mode = f"{rng.choice(['ack', 'reject'])}_requeue_{rng.choice(['true', 'false'])}"
        get = {"count": rng.randint(1, 3), "ackmode": mode, "encoding": rng.choice(["auto", "base64"])}
        policy = {"pattern": rng.choice(["^z", "^z", "("]), "definition": {"max-length": 99}, "apply-to": "queues"}
        declare = 30 if number < 6 else 2
        choices = [
            (declare, ("PUT", f"queues/@/{queue}", rng.choice([{}, {"arguments": {"x-max-length": 50}}]))),
            (declare, ("PUT", f"exchanges/@/{exchange}", {"type": rng.choice(["direct", "fanout", "fanout", "no"])})),
            (6, ("POST", binding, {"routing_key": key})),
            (4, (rng.choice(["GET", "DELETE"]), f"{binding}/{KEYS[key]}")),
            (2, ("GET", rng.choice([binding, "bindings/@", f"queues/@/{queue}/bindings"]))),
            (1, ("GET", f"exchanges/@/{exchange}/bindings/{rng.choice(['source', 'destination'])}")),
            (5, ("POST", f"exchanges/@/{exchange}/publish", message | {"routing_key": key})),
            (3, ("POST", "exchanges/@/amq.default/publish", message | {"routing_key": "a"})),
            (5, ("POST", f"queues/@/{queue}/get", get | rng.choice([{}, {"truncate": 2}]))),
            (2, ("DELETE", f"queues/@/{queue}" + rng.choice(["", "/contents", "?if-empty=true"]))),
            (1, ("DELETE", f"exchanges/@/{exchange}" + rng.choice(["", "?if-unused=true"]))),
            (2, ("GET", f"queues/@/{rng.choice([queue, ''])}?{QUEUE}&sort=name&sort_reverse=true")),
            (2, ("GET", f"queues/@?{QUEUE}&page={rng.randrange(4)}&page_size=1&name={rng.choice(['', 'A', 'z'])}")),
            (1, ("GET", f"queues/@?{QUEUE}&page=1&use_regex=true&pagination=false&name=%5E(?!a)&page_size=100")),
            (1, ("GET", f"exchanges/@/{rng.choice([exchange, 'amq.default', 'amq.topic'])}?{EXCHANGE}")),
            (2, ("PUT", "policies/@/p", policy)),
            (2, (rng.choice(["GET", "DELETE"]), "policies/@/p")),
            (1, ("GET", rng.choice(["health/checks/alarms", "aliveness-test/@", "queues/missing", "policies/@"]))),
        ]
        weights, candidates = zip(*choices, strict=True)
        operations += rng.choices(candidates, weights)
    operations += [identity_operation(rng) for _ in range(40)]
    # It starts a process for each command, so only some sequences use it.
    return operations + [("rabbitmqadmin", command) for command in COMMANDS] * (rng.random() < 0.2)


def request(port, method, path, body=None):
    with closing(http.client.HTTPConnection(HOST, port, timeout=60)) as connection:
        connection.request(method, f"/api/{path}", None if body is None else json.dumps(body), HEADERS)
        response = connection.getresponse()
        answer = json.loads(response.read() or "null")
    if response.status >= 400:
        return response.status
    if "bindings" in path and isinstance(answer, list):
        answer.sort(key=lambda binding: json.dumps(binding, sort_keys=True))
    return response.status, answer, response.getheader("Location")


def run(port, name, operations):
    with tempfile.TemporaryDirectory() as directory:
        for method, path, *body in operations:
            if method == "rabbitmqadmin":
                command = [sys.executable, RABBITMQADMIN, "-H", HOST, "-P", str(port), "-V", name]
                command += path.replace("@", name).split()
                done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False, timeout=120)
                yield done.returncode, done.stdout
            else:
                yield request(port, method, path.replace("@", name), *body)
