"""STOMP 1.2 against RabbitMQ: destinations, headers, acknowledgement modes, transactions and ERROR frames."""

import select
import socket
from contextlib import contextmanager

import rabbitmq
from runner import HOST

HEADERS = [
    ["content-type:text/plain", "correlation-id:7"],
    ["persistent:true", "priority:3"],
    ["amqp-message-id:m1", "type:order", "app-id:shop", "timestamp:1700000000"],
    ["own:first", "own:second"],
    ["escaped:a\\cb\\nc", "empty:"],
    ["reply-to:/queue/answers", "user-id:guest"],
    ["expiration:600000", "redelivered:true"],
]
# Each has its own queue, or shares one at its own priority, so that dispatch is deterministic.
SUBSCRIPTIONS = [
    ["destination:/queue/@a"],
    ["destination:/queue/@b", "auto-delete:True"],
    ["destination:/topic/@t.*"],
    ["destination:/topic/@t.#.y"],
    ["destination:/topic/@t.#", "x-queue-name:@shared"],
    ["destination:/topic/@t.x", "durable:True", "auto-delete:False"],
    ["destination:/exchange/amq.direct/@k"],
]
TARGETS = [
    *SUBSCRIPTIONS[:2],
    SUBSCRIPTIONS[-1],
    *([f"destination:/topic/@{key}"] for key in ["t", "t.x", "t.y", "t.x.y"]),
]
MISTAKES = [
    ["SEND"],
    ["SEND", "destination:/nowhere/a"],
    ["SEND", "destination:/queue/"],
    ["SEND", "destination:/queue/amq.own"],
    ["SEND", "destination:/exchange/missing/k"],
    ["SEND", "destination:/temp-queue/a"],
    ["SEND", "destination:/queue/@a", "message-id:1"],
    ["SEND", "destination:/topic/@t", "expiration:soon"],
    ["SEND", "destination:/queue/@a", "transaction:missing"],
    ["SUBSCRIBE", "id:/temp-queue/a", "destination:/queue/@a"],
    ["SUBSCRIBE", "id:x", "destination:/amq/queue/missing"],
    ["SUBSCRIBE", "id:x", "destination:/exchange/missing/k"],
    ["SUBSCRIBE", "id:x", "destination:/queue/@a", "ack:never"],
    ["UNSUBSCRIBE", "id:missing"],
    ["ACK"],
    ["ACK", "id:test"],
    ["NACK", "id:9.9"],
    ["BEGIN"],
    ["COMMIT", "transaction:missing"],
    ["ABORT", "transaction:missing"],
    ["UNKNOWN"],
]
# Identifiers, and headers that only one of the brokers adds.
IGNORED = {"message-id", "ack", "content-length", "receipt", "transaction", "x-delivery-count"}


@contextmanager
def start_peer(directory):
    with rabbitmq.start(directory) as (_, port, _):
        yield port


def generate(rng):
    operations = []
    for number in range(60):
        slot, mode = rng.randrange(4), rng.choice(["auto", "client", "client-individual"])
        answer = rng.choice([["ACK"], ["ACK"], ["NACK"], ["NACK", "requeue:False"], ["NACK", "requeue:true"]])
        ending = rng.choice([None, None, None, "COMMIT", "ABORT"])
        choices = [
            (10, ("send", rng.choice(TARGETS) + rng.choice(HEADERS), str(number), ending)),
            (5, ("subscribe", slot, [*rng.choice(SUBSCRIPTIONS), f"ack:{mode}", f"prefetch-count:{rng.randrange(3)}"])),
            (8, ("settle", slot, answer, rng.randrange(4), ending)),
            (2, ("leave", slot, rng.random() < 0.5)),
            (2, ("mistake", *rng.choice(MISTAKES))),
        ]
        weights, candidates = zip(*choices, strict=True)
        operations += rng.choices(candidates, weights)
    return operations


class Connection:
    def __init__(self, port, name):
        self.socket = socket.create_connection((HOST, port), 30)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.name, self.buffer, self.messages, self.unsettled, self.replies = name, b"", [], [], []
        self.ask("CONNECT", "accept-version:1.2", "host:/", "login:guest", "passcode:guest")

    def write(self, *lines, body=""):
        lines = [line if "@@" in line else line.replace("@", self.name) for line in lines]
        self.socket.sendall("\n".join([*lines, "", body + "\0"]).encode())

    def read(self):
        data = self.socket.recv(1 << 16)
        if not data:
            raise ConnectionError(f"closed after {self.replies}")
        *frames, self.buffer = (self.buffer + data).split(b"\0")
        for frame in frames:
            head, body = frame.decode().lstrip("\n").split("\n\n", 1)
            command, *lines = head.split("\n")
            if command != "MESSAGE":
                self.replies.append(command)
                continue
            headers = dict(line.split(":", 1) for line in reversed(lines))
            shown = {key: value for key, value in headers.items() if key not in IGNORED and not key.startswith("AMQP-")}
            self.messages.append((body, shown, sum(line.startswith("own:") for line in lines)))
            self.unsettled += [headers["ack"]] if "ack" in headers else []

    def ask(self, *lines, body="", ending=None):
        """Sends a frame, in a transaction if it has an `ending`, and returns the command of the reply."""
        if ending:
            self.write("BEGIN", "transaction:t")
            self.write(*lines, "transaction:t", body=body)
            return self.ask(ending, "transaction:t")
        self.write(*lines, "receipt:r", body=body)
        while not self.replies:
            self.read()
        return self.replies.pop(0)


class Client:
    def __init__(self, port, name):
        self.port, self.name, self.slots, self.is_cumulative = port, name, {}, {}

    def perform(self, verb, *arguments):
        for connection in self.slots.values():
            connection.messages = []
        return getattr(self, verb)(*arguments)

    def observe(self):
        for connection in self.slots.values():
            while select.select([connection.socket], [], [], 0)[0]:
                connection.read()
        return {slot: of.messages + of.replies for slot, of in self.slots.items()}

    def send(self, headers, body, ending):
        # RabbitMQ declares a queue only once for each connection.
        connection = Connection(self.port, self.name)
        with connection.socket:
            return connection.ask("SEND", *headers, body=body, ending=ending), connection.ask("DISCONNECT")

    def mistake(self, *lines):
        connection = Connection(self.port, self.name)
        with connection.socket:
            return connection.ask(*lines)

    def subscribe(self, slot, headers):
        if slot in self.slots:
            return None
        self.slots[slot], self.is_cumulative[slot] = Connection(self.port, self.name), "ack:client" in headers
        return self.slots[slot].ask("SUBSCRIBE", f"id:{slot}", f"x-priority:{slot}", *headers)

    def settle(self, slot, answer, index, ending):
        held = self.slots[slot].unsettled if slot in self.slots else []
        if not held:
            return None
        index %= len(held)
        header = f"id:{held[index]}"
        if ending != "ABORT":
            del held[0 if self.is_cumulative[slot] else index : index + 1]
        return self.slots[slot].ask(*answer, header, ending=ending)

    def leave(self, slot, unsubscribes):
        if slot not in self.slots:
            return None
        connection = self.slots.pop(slot)
        with connection.socket:
            return unsubscribes and connection.ask("UNSUBSCRIBE", f"id:{slot}"), connection.ask("DISCONNECT")


def run(port, name, operations):
    client = Client(port, name + "-")
    try:
        yield from rabbitmq.lockstep(name, port, operations, client.perform, client.observe)
    finally:
        for connection in client.slots.values():
            connection.socket.close()
