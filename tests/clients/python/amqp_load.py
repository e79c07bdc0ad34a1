"""Publishes to a queue and reads it with pika, whatever happens to the nodes; see ../README.md."""

import importlib.metadata
import json
import sys
import threading
import time

import pika
from pika.exceptions import AMQPError, NackError

from checks import expect, expect_equal

URLS = sys.argv[1].split(",")
COUNT = int(sys.argv[2])
# So urgent messages may be; 0: all are alike.
MAX_PRIORITY = int(sys.argv[3])
QUEUE = "py.load"
PAUSE_S = 0.1


class Client(threading.Thread):
    """Has a connection to one of the nodes, and takes the next one when it is lost."""

    def __init__(self, first):
        super().__init__(daemon=True)
        self.at = first

    def run(self):
        while not self.is_done():
            try:
                with pika.BlockingConnection(pika.URLParameters(URLS[self.at % len(URLS)])) as connection:
                    channel = connection.channel()
                    channel.queue_declare(QUEUE, durable=True, arguments={"x-max-priority": MAX_PRIORITY})
                    self.work(channel)
            except (AMQPError, OSError):
                self.at += 1
                time.sleep(PAUSE_S)


class Publisher(Client):
    sent, tries = 0, 0

    def is_done(self):
        return self.sent == COUNT

    def work(self, channel):
        channel.confirm_delivery()
        while not self.is_done():
            self.tries += 1
            try:
                about = pika.BasicProperties(priority=self.sent % (MAX_PRIORITY + 1))
                channel.basic_publish("", QUEUE, str(self.sent), about, mandatory=True)
                self.sent += 1
            except NackError:
                time.sleep(PAUSE_S)


class Reader(Client):
    def __init__(self, first):
        super().__init__(first)
        self.seen, self.again, self.is_half_way = set(), 0, False

    def is_done(self):
        return len(self.seen) == COUNT

    def work(self, channel):
        channel.basic_qos(prefetch_count=10)
        for method, _, body in channel.consume(QUEUE, inactivity_timeout=1):
            if method is None:
                continue
            number = int(body)
            if number in self.seen and not method.redelivered:
                self.again += 1
            self.seen.add(number)
            channel.basic_ack(method.delivery_tag)
            if len(self.seen) == COUNT // 2 and not self.is_half_way:
                self.is_half_way = True
                print("half", flush=True)
            if self.is_done():
                return


def load():
    publisher, reader = Publisher(0), Reader(1)
    publisher.start()
    reader.start()
    for client in [publisher, reader]:
        client.join(60)
        expect(not client.is_alive(), f"{publisher.sent} of {COUNT} were sent and {len(reader.seen)} came")
    expect_equal(reader.seen, set(range(COUNT)), "messages")
    # What has no answer is sent again, and may be there twice.
    expect(reader.again <= publisher.tries - COUNT, f"{reader.again} came twice")


if __name__ == "__main__":
    passed, failed = [], {}
    try:
        load()
        passed.append("load")
    except Exception as problem:  # every failure belongs in the report
        failed["load"] = repr(problem)
    print(json.dumps({"client": f"pika {importlib.metadata.version('pika')}", "passed": passed, "failed": failed}))
    sys.exit(1 if failed else 0)
